"""Completes or discards in-doubt writes (those with an unknown outcome) in the background.

A commit leaves an in-doubt row on each drive, which the commit notification removes. A row older than
RESOLVE_AFTER_S means that the coordinator failed or its notification was lost. The key is then looked up as by a
read, which resolves it (node.quorum.lookup), and the drives are notified. The rows are on the drives, so a
restarted node finds its own old writes too. Pausing repair does not pause this job, because an in-doubt write may
make its key unreadable.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from node.drives.dispatcher import DriveDispatcher
from node.errors import HoldfastError
from node.limits import REPAIR_CONCURRENCY, RESOLVE_AFTER_S
from node.observe.metrics.repair import RepairMetrics
from node.protocol import drive_ops
from node.quorum.erasure_sets import Cluster, SetView
from node.repair.key_repair import KeyRepairer
from node.repair.work_assignment import DriveQueueReader, QueuePage

RESOLVE_DEADLINE_S = 10.0  # per key


@dataclass(slots=True, kw_only=True)
class ResolverStatus:
    """The highest number of in-doubt writes on one of this node's drives, and the age of the oldest."""

    undecided: int = 0
    oldest_s: float = 0.0
    settled: int = 0
    failed: int = 0
    last_error: str = ""


class InDoubtResolver:
    """Resolves this node's share of the in-doubt writes."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        repairer: KeyRepairer,
        observer: RepairMetrics,
    ) -> None:
        self._clock = cluster.clock
        self._backpressure = cluster.backpressure
        self._pending = DriveQueueReader(cluster, dispatcher, writes=True)
        self._repairer = repairer
        self._observer = observer
        self.status = ResolverStatus()

    async def run_once(self) -> None:
        depth, oldest_s = 0, 0.0
        seen: set[tuple[bytes, bytes]] = set()
        for first in await self._pending.read_first_pages():
            page = first
            while True:
                depth = max(depth, page.depth)
                oldest_s = max([oldest_s, *map(self._pending.age_s, page.entries)])
                due = [
                    e
                    for e in page.entries
                    if (e.key, e.epoch) not in seen and self._is_due(page, e)
                ]
                seen.update((entry.key, entry.epoch) for entry in due)
                if due:
                    await self._resolve_all(page.view, due)
                following = await self._pending.read_next_page(page)
                if following is None:
                    break
                page = following
        self.status.undecided, self.status.oldest_s = depth, oldest_s if depth else 0.0
        self._observer.set_in_doubt_writes(depth, self.status.oldest_s)

    def _is_due(self, page: QueuePage, entry: drive_ops.PendingEntry) -> bool:
        after_s = self._backpressure.extend(RESOLVE_AFTER_S)
        if self._pending.age_s(entry) < after_s:
            return False  # the usual case: its coordinator is still working
        return self._pending.is_due(page, entry, after_s)

    async def _resolve_all(self, view: SetView, entries: list[drive_ops.PendingEntry]) -> None:
        limit = asyncio.Semaphore(REPAIR_CONCURRENCY)

        async def one(entry: drive_ops.PendingEntry) -> None:
            async with limit:
                try:
                    await self._resolve_entry(view, entry)
                except HoldfastError as error:
                    # The row stays for the next round, and the age metric reveals it.
                    self.status.failed += 1
                    self.status.last_error = f"{type(error).__name__}: {error}"
                    self._observer.count_failed_in_doubt_resolution()

        await asyncio.gather(*map(one, entries))

    async def _resolve_entry(self, view: SetView, entry: drive_ops.PendingEntry) -> None:
        deadline = self._clock.monotonic() + RESOLVE_DEADLINE_S
        found = await self._repairer.resolve_in_doubt(view, entry.key, deadline=deadline)
        self.status.settled += 1
        if found.record is not None and found.record.epoch == entry.epoch:
            self._observer.count_in_doubt_resolution("forward")
        elif found.record is not None and found.record.epoch > entry.epoch:
            self._observer.count_in_doubt_resolution("superseded")
        else:
            self._observer.count_in_doubt_resolution("back")
