"""Divides the scan of a rebuild into key ranges, and records their results for each replacement drive.

The scan starts at the lowest cursor of the drives, and a range goes only to the drives whose cursor is before its end.
A drive that was replaced later than the others therefore catches up alone, and then all continue together.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence

import msgspec

from node.base.errors import QuorumLost
from node.base.limits import MIB, REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.jobs.job import JobHandle
from node.services.repair.rebuild import ranges as rebuild_ranges
from node.services.repair.rebuild.progress import RebuildProgress
from node.services.repair.rebuild.ranges import RangeRequest

RANGE_KEYS = 1024
RANGE_SHARD_BYTES = 8 * MIB  # of shard files per drive, unless one object has more
MAX_RANGES = 16  # that write to one drive concurrently


class RebuildScan:
    """One round of the scan, as a RangeSource. It ends early once `is_outdated` or a drive has too many failures."""

    def __init__(
        self,
        cluster: Cluster,
        view: SetView,
        adopted: Collection[int],
        drives: Sequence[RebuildProgress],
        save_checkpoint: Callable[[RebuildProgress], Awaitable[None]],
        *,
        is_outdated: Callable[[], bool],
    ) -> None:
        self._cluster = cluster
        self._view = view
        self._adopted = tuple(sorted(adopted))
        self._drives = {drive.slot: drive for drive in drives}
        self._save_checkpoint = save_checkpoint
        self._is_outdated = is_outdated
        self._range_ends: deque[bytes] = deque()
        self._stopped_at: bytes | None = None

    async def run(self, job: JobHandle, until: float, scans_per_drive: int) -> None:
        limit = max(MAX_RANGES // scans_per_drive, 1)
        cursor = min(drive.after for drive in self._drives.values())
        # A node whose drives are all new has no shards to read, and enough to do with storing them.
        rebuilding = self._cluster.rebuilding_slots(self._view)
        nodes = [member.node for member in self._view.members if set(member.slots) - rebuilding]
        if not await job.run_ranges(self, cursor, until=until, nodes=nodes, max_ranges=limit):
            return
        if self._stopped_at is not None:
            await self.save_cursor(self._stopped_at)
            return
        for drive in self._drives.values():
            drive.ended = True
        for drive in self._drives.values():
            await self._save_checkpoint(drive)

    async def plan_range(self, cursor: bytes) -> tuple[bytes, bytes | None]:
        drives = self._drives.values()
        end, targets = b"", []
        if self._is_outdated() or not all(drive.can_scan for drive in drives):
            self._stopped_at = cursor  # an empty last range lets the running ones finish
        else:
            if not self._range_ends:
                self._range_ends.extend(_divide_into_ranges(await self._list_entries(cursor)))
            end = self._range_ends.popleft()
            targets = [drive.slot for drive in drives if not end or drive.after < end]
        request = RangeRequest(self._view.slot_ids, self._adopted, tuple(targets), cursor, end)
        return rebuild_ranges.encode(request), end or None

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        asked, done = rebuild_ranges.decode_request(request), rebuild_ranges.decode_result(result)
        for slot in asked.targets:
            drive = self._drives[slot]
            drive.floor = max(drive.floor, done.floor)
            drive.add(done.keys, done.size_bytes)
        for key, slot, reason in done.failures:
            self._drives[slot].failed_keys[key] = reason
        if done.resume_after is None:
            return None
        return rebuild_ranges.encode(msgspec.structs.replace(asked, after=done.resume_after))

    async def save_cursor(self, cursor: bytes) -> None:
        behind = [drive for drive in self._drives.values() if drive.after < cursor]
        for drive in behind:
            drive.after = cursor
        for drive in behind:
            await self._save_checkpoint(drive)

    async def _list_entries(self, after: bytes) -> drive_ops.CatalogPage:
        """Returns one drive's next keys. Any that it has missed only make the ranges uneven."""
        cluster, view = self._cluster, self._view
        usable = cluster.online_slots(view) - cluster.rebuilding_slots(view) - self._drives.keys()
        avoided = cluster.slots_avoided_for_reads(view)
        nearest = [slot for member in cluster.members_by_preference(view) for slot in member.slots]
        for slot in sorted(nearest, key=lambda slot: (slot not in usable, slot in avoided)):
            ops = {slot: (drive_ops.ListEntries(after, RANGE_KEYS),)}
            deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
            for (page,) in (await run_ops_on_slots(cluster, view, ops, deadline=deadline)).values():
                if isinstance(page, drive_ops.CatalogPage):
                    return page
        raise QuorumLost("no quorum for the rebuild: no drive responded")


def _divide_into_ranges(page: drive_ops.CatalogPage) -> list[bytes]:
    """Returns the last key of each range, or no bytes for the end of the catalog. Large objects shorten a range."""
    ends, shard_bytes = [], 0
    for entry in page.entries[:-1]:
        if entry.data:
            shard_bytes += sum(size for _, size in entry.data)
            if shard_bytes >= RANGE_SHARD_BYTES:
                ends.append(entry.key)
                shard_bytes = 0
    return [*ends, page.entries[-1].key if page.more else b""]
