"""Completes or discards in-doubt writes (those with an unknown outcome) in the background.

A commit leaves an in-doubt row on each drive, which the commit notification removes. A row older than
RESOLVE_AFTER_S means that the coordinator failed or its notification was lost. The key is then looked up as by a
read, which resolves it (node.cluster.quorum.lookup), and the drives are notified. The rows are on the drives, so a
restarted node finds its own old writes too. Pausing repair does not pause this job, because an in-doubt write may
make its key unreadable.

The nodes of a set are ranked by a hash of the key, and each waits a little longer than the one before. The first may
not have the row, and the resolution is cheap, so the delay is short.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from dataclasses import dataclass

from node.base.errors import HoldfastError
from node.base.limits import REPAIR_CONCURRENCY, REPAIR_DEADLINE_S, RESOLVE_AFTER_S
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.metrics.repair import RepairMetrics
from node.services.jobs.job import JobHandle
from node.services.repair.key_repair import KeyRepairer
from node.services.repair.queue.groups import FAILURE_WAIT_FACTOR, MAX_RETRY_WAIT_S
from node.services.repair.work_assignment import ask_local_slots, measure_age_s, rendezvous_rank

RESOLVE_DEADLINE_S = 10.0  # per key
RESOLVE_RUN_S = 30.0
RESOLVE_PAGE_KEYS = 256
RESOLVE_TAKEOVER_S = 1.0  # for each node that ranks before this one


@dataclass(slots=True)
class _SlotPass:
    """The state of the pass over one slot's in-doubt writes, which continues from run to run."""

    online: frozenset[int]  # a change ends the backoff
    after: bytes = b""
    retry_at: float = 0.0  # monotonic
    takes_all: bool = False  # in every other pass over a long list, also the keys of other nodes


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
        job: JobHandle,
        observer: RepairMetrics,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._repairer = repairer
        self._job = job
        self._observer = observer
        self._passes: dict[bytes, _SlotPass] = {}
        self.status = ResolverStatus()

    async def run_once(self) -> None:
        until = self._clock.monotonic() + RESOLVE_RUN_S
        replies = await ask_local_slots(self._cluster, self._drives, drive_ops.ReadBacklog())
        found = [
            (view, local, reply)
            for view, local, reply in replies
            if isinstance(reply, drive_ops.BacklogSummary) and reply.in_doubt_keys
        ]
        ages_s = (measure_age_s(self._clock, each.oldest_in_doubt_s) for _, _, each in found)
        by_drive: Counter[bytes] = Counter()
        for _, local, summary in found:
            by_drive[local.drive_id] += summary.in_doubt_keys
        self.status.undecided = max(by_drive.values(), default=0)
        self.status.oldest_s = max(ages_s, default=0.0)
        self._observer.set_in_doubt_writes(self.status.undecided, self.status.oldest_s)
        progress = self._job.track()
        progress.total = progress.done + self.status.undecided
        if self.status.oldest_s < self._cluster.backpressure.extend(RESOLVE_AFTER_S):
            progress.finish()  # every write is in doubt while it commits
        known, self._passes = self._passes, {}
        # By set, because a moving key can be in doubt in two of them.
        seen: defaultdict[int, set[tuple[bytes, bytes]]] = defaultdict(set)
        for at, (view, local, summary) in enumerate(found):
            online = self._cluster.online_slots(view)
            state = self._passes[local.slot_id] = known.get(local.slot_id) or _SlotPass(online)
            if online != state.online:
                state.online, state.retry_at = online, 0.0
            if len(online) >= view.read_quorum:
                now = self._clock.monotonic()
                share_until = now + (until - now) / (len(found) - at)
                is_long = summary.in_doubt_keys > RESOLVE_PAGE_KEYS
                await self._continue_pass(
                    view, local.slot_id, seen[view.index], share_until, is_long=is_long
                )
            else:
                progress.blocked = f"erasure set {view.index} has no read quorum"

    async def _continue_pass(
        self,
        view: SetView,
        slot_id: bytes,
        seen: set[tuple[bytes, bytes]],
        until: float,
        *,
        is_long: bool,
    ) -> None:
        """Resolves a slot's writes up to the end of the pass, `until`, or a page that mostly fails."""
        state = self._passes[slot_id]
        while state.retry_at <= (began := self._clock.monotonic()) < until:
            op = drive_ops.ListPending(state.after, RESOLVE_PAGE_KEYS)
            try:
                page = await self._drives.request_decoded_reply(
                    slot_id, op, deadline=began + REPAIR_DEADLINE_S
                )
            except HoldfastError:
                return  # the page is read again in the next run
            assert isinstance(page, drive_ops.PendingPage)
            unseen = [entry for entry in page.entries if (entry.key, entry.epoch) not in seen]
            due = self._select_due(view, unseen, only_own=is_long and not state.takes_all)
            seen.update((entry.key, entry.epoch) for entry in due)
            state.after = page.entries[-1].key if page.more else b""
            failed = await self._resolve_all(view, due, until + RESOLVE_DEADLINE_S)
            if is_long and 2 * failed > len(due):
                now = self._clock.monotonic()
                state.retry_at = now + min(FAILURE_WAIT_FACTOR * (now - began), MAX_RETRY_WAIT_S)
            if not state.after:
                state.takes_all = is_long and not state.takes_all
                return

    def _select_due(
        self, view: SetView, entries: list[drive_ops.PendingEntry], *, only_own: bool
    ) -> list[drive_ops.PendingEntry]:
        after_s = self._cluster.backpressure.extend(RESOLVE_AFTER_S)
        nodes = [member.node for member in self._cluster.online_members(view)]
        due = []
        for entry in entries:
            overdue_s = measure_age_s(self._clock, entry.since_s) - after_s
            if overdue_s >= 0:  # otherwise its coordinator is still working, as it usually is
                rank = rendezvous_rank(entry.key, self._cluster.me, nodes)
                if not rank or (not only_own and overdue_s >= rank * RESOLVE_TAKEOVER_S):
                    due.append(entry)
        return due

    async def _resolve_all(
        self, view: SetView, entries: list[drive_ops.PendingEntry], until: float
    ) -> int:
        """Resolves the entries that can start by `until`, and returns how many failed."""
        remaining, before = iter(entries), self.status.failed

        async def resolve_remaining() -> None:
            while self._clock.monotonic() < until and (entry := next(remaining, None)):
                try:
                    await self._resolve_entry(view, entry)
                except HoldfastError as error:
                    # The row stays for the next pass, and the age metric reveals it.
                    self.status.failed += 1
                    self.status.last_error = f"{type(error).__name__}: {error}"
                    self._job.track().blocked = str(error)
                    self._observer.count_failed_in_doubt_resolution()

        workers = range(min(REPAIR_CONCURRENCY, len(entries)))
        await asyncio.gather(*(resolve_remaining() for _ in workers))
        return self.status.failed - before

    async def _resolve_entry(self, view: SetView, entry: drive_ops.PendingEntry) -> None:
        deadline = self._clock.monotonic() + RESOLVE_DEADLINE_S
        found = await self._repairer.resolve_in_doubt(view, entry.key, deadline=deadline)
        self.status.settled += 1
        progress = self._job.track()
        progress.add(1)
        progress.blocked = ""
        if found.record is not None and found.record.epoch == entry.epoch:
            self._observer.count_in_doubt_resolution("forward")
        elif found.record is not None and found.record.epoch > entry.epoch:
            self._observer.count_in_doubt_resolution("superseded")
        else:
            self._observer.count_in_doubt_resolution("back")
