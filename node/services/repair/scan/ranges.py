"""Scans one key range of an erasure set for degraded objects. Any process of any node can do so.

Keys that appear degraded are counted again at the end of their range, because most were being written, so a cluster
under load can still be found healthy.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, get_origin

import msgspec

from node.base.errors import QuorumLost
from node.base.limits import REDUNDANCY_SCAN_PAGE, REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol.epoch import ZERO
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.jobs.job import JobHandle
from node.services.repair.scan.report import SetRedundancy
from node.services.repair.shard_count import CountedKey, ShardCounter

RECHECK_DELAY_S = 2.0  # from the start of a range, so that writes in flight finish
MAX_RECHECKED_KEYS = 20_000  # per range
MAX_RANGE_PAGES = 16  # for one call; a range is longer if the drive that bounded it lacks keys

Admit = Callable[[], contextlib.AbstractAsyncContextManager[None]]


class ScanRange(msgspec.Struct, array_like=True, frozen=True):
    """The keys of a set after `after`, up to `end` (inclusive) or the last one."""

    set_index: int
    after: bytes
    end: bytes | None


class RangeCounts(msgspec.Struct, array_like=True, frozen=True):
    """The counts of the keys after `after`, up to `last_key` or the end of the range."""

    after: bytes
    last_key: bytes | None
    counts: SetRedundancy


def decode_counter(kind: type, value: Any) -> Counter[int]:
    """Lets msgspec decode the histograms of SetRedundancy."""
    if get_origin(kind) is not Counter:
        raise NotImplementedError(kind)
    return Counter(msgspec.convert(value, dict[int, int]))


decode_range = msgspec.msgpack.Decoder(ScanRange).decode
decode_counts = msgspec.msgpack.Decoder(RangeCounts, dec_hook=decode_counter).decode


class RangeScanner:
    """Handles the ranges of the job "scan"."""

    def __init__(self, cluster: Cluster, job: JobHandle) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._counter = ShardCounter(cluster)
        self._job = job

    async def scan_and_enqueue(self, payload: bytes) -> bytes:
        """Scans a ScanRange and queues the repair of its degraded keys. Returns RangeCounts.

        Returns no bytes if the set's pool was drained since the scan began.
        """
        request = decode_range(payload)
        view = next((v for v in self._cluster.views if v.index == request.set_index), None)
        if view is None:
            return b""
        pages = iter(range(MAX_RANGE_PAGES - 1, -1, -1))
        found = await self.scan_range(
            view, request, self._job.step, lambda: next(pages) > 0 and not self._job.paused
        )
        await self._enqueue_repairs(view, found.counts.degraded)
        return msgspec.msgpack.encode(found)

    async def scan_range(
        self, view: SetView, request: ScanRange, admit: Admit, may_continue: Callable[[], bool]
    ) -> RangeCounts:
        """Scans at least one page, and more while `may_continue`. Raises QuorumLost."""
        counts, settled_at = SetRedundancy.for_set(view), self._clock.monotonic() + RECHECK_DELAY_S
        suspects: list[CountedKey] = []
        after: bytes | None = request.after
        while after is not None:
            view = self._cluster.latest_set_view(view)
            async with admit():
                page = await self._counter.count_page(view, after, request.end)
                counts.add_unresponsive_slots(view, page.unresponsive)
                room = MAX_RECHECKED_KEYS - len(suspects)
                suspects += self._count_and_select_suspects(view, page.keys, counts, room)
            after = page.last_key
            if not may_continue():
                break
        # More than a page of suspects is not explained by writes in flight.
        if 0 < len(suspects) <= REDUNDANCY_SCAN_PAGE:
            recounted = await self._recount_keys(view, suspects, admit)
            suspects = self._count_and_select_suspects(view, recounted, counts, len(recounted))
            if suspects:
                await self._clock.sleep(max(settled_at - self._clock.monotonic(), 0.0))
        for counted in await self._recount_keys(view, suspects, admit):
            counts.add_key(view, counted)
        return RangeCounts(request.after, after, counts)

    async def recheck_degraded_keys(self, view: SetView, counts: SetRedundancy) -> None:
        """Counts the keys in `counts.degraded` again, corrects `counts`, and queues those that are still degraded."""
        recounted = await self._recount_keys(view, counts.degraded, self._job.step)
        if any(counted.unresponsive for counted in recounted):
            raise QuorumLost(f"a drive of erasure set {view.index} did not respond")
        before, counts.degraded = counts.degraded, []
        for counted in before:
            counts.change_counts(view, counted, -1)
        for counted in recounted:
            counts.add_key(view, counted)
        await self._enqueue_repairs(view, counts.degraded)

    def _count_and_select_suspects(
        self, view: SetView, keys: Sequence[CountedKey], counts: SetRedundancy, limit: int
    ) -> list[CountedKey]:
        """Returns up to `limit` keys whose count may change on a second look, and adds the others to `counts`."""
        online = self._cluster.online_slots(view)
        suspects: list[CountedKey] = []
        for counted in keys:
            is_suspect = counted.find_missing_slots(view.n) or counted.unresponsive & online
            if is_suspect and len(suspects) < limit:
                suspects.append(counted)
            else:
                counts.add_key(view, counted)
        return suspects

    async def _recount_keys(
        self, view: SetView, keys: Sequence[CountedKey], admit: Admit
    ) -> list[CountedKey]:
        found: list[CountedKey] = []
        for at in range(0, len(keys), REDUNDANCY_SCAN_PAGE):
            async with admit():
                found += await self._counter.recount_keys(
                    view, keys[at : at + REDUNDANCY_SCAN_PAGE]
                )
        return found

    async def _enqueue_repairs(self, view: SetView, degraded: Sequence[CountedKey]) -> None:
        for at in range(0, len(degraded), REDUNDANCY_SCAN_PAGE):
            wanted: dict[int, list[drive_ops.DriveOp]] = {}
            for counted in degraded[at : at + REDUNDANCY_SCAN_PAGE]:
                missed = tuple(sorted(counted.find_missing_slots(view.n)))
                entry = drive_ops.EnqueueRepair(counted.key, counted.epoch or ZERO, missed)
                # An entry without holders cannot be repaired, but it records the loss.
                for slot in counted.holders or missed:
                    wanted.setdefault(slot, []).append(entry)
            async with self._job.step():
                deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
                await run_ops_on_slots(self._cluster, view, wanted, deadline=deadline)
