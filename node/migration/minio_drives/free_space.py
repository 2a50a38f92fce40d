"""Admits copies only while they fit on the file systems that they share with their originals."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import AsyncIterator, Sequence

from node.base.config.drive_reserve import DriveReserve
from node.base.errors import CodedError, HoldfastError, TargetDown
from node.base.limits import MIB
from node.cluster.quorum.cluster import Cluster
from node.migration.job import MigrationJob
from node.migration.minio_drives.drives import MinioDrives
from node.runtime.system.shared_space import identify_spaces

CLIENT_FRACTION = (
    0.05  # of each file system; only one copy at a time, which frees as much, may use it
)
MAKE_ROOM = "free some space, or move to a larger disk with `holdfast drive add NEW` and `holdfast drive remove OLD`"
_MEASURE_EVERY_S = 1.0


class FreeSpace:
    """Counts in bytes of objects, without their parity."""

    def __init__(self, cluster: Cluster, drives: MinioDrives, reserve: DriveReserve) -> None:
        self._cluster = cluster
        self._drives = drives
        self._reserve = reserve
        self._measured_at = float("-inf")
        self._free = self._client_bytes = self._in_progress = 0
        self._finished = asyncio.Event()

    @contextlib.asynccontextmanager
    async def reserve(self, job: MigrationJob, size: int) -> AsyncIterator[None]:
        """Waits for other copies if that may help; each has its own timeouts. Raises if there is no room."""

        def room() -> int:
            is_alone = job.deletes_originals and not self._in_progress
            return self._free - (0 if is_alone else self._client_bytes)

        is_outdated = self._cluster.clock.monotonic() > self._measured_at + _MEASURE_EVERY_S
        while size and (is_outdated or size > room()):
            finished, was_busy, is_outdated = self._finished, bool(self._in_progress), False
            await self._measure()
            if size > room() and not (was_busy or self._in_progress):
                raise _no_room_error(job, size, max(room(), 0))
            if size > room():
                await finished.wait()
        self._free -= size
        self._in_progress += size
        try:
            yield
        finally:
            self._in_progress -= size
            self._finished.set()
            self._finished = asyncio.Event()

    async def measure_room_for_reclaim(self) -> int:
        """Returns the size of the largest object that a reclaim can copy now."""
        await self._measure()
        return max(self._free + self._in_progress, 0)

    async def _measure(self) -> None:
        views = self._cluster.views
        paths = [slot.path for view in views for slot in view.slots]
        free, clients = await self._drives.run_unchecked(lambda: self._measure_smallest(paths))
        data_shards = sum(view.geometry.k for view in views)
        self._free, self._client_bytes = (
            free * data_shards - self._in_progress,
            clients * data_shards,
        )
        self._measured_at = self._cluster.clock.monotonic()

    def _measure_smallest(self, paths: Sequence[str]) -> tuple[int, int]:
        """Returns the room for one shard of each object, and the clients' part of it, on the fullest file system."""
        found, shards = [], Counter[str]()
        spaces = identify_spaces(paths)
        for path in paths:
            with contextlib.suppress(OSError):  # an offline drive gets no shards
                device = spaces[path] or str(os.stat(path).st_dev)
                found.append((device, os.statvfs(path)))
                shards[device] += 1
        rooms = []
        for device, usage in found:
            total, free = usage.f_blocks * usage.f_frsize, usage.f_bavail * usage.f_frsize
            free -= self._reserve.reserved_bytes(total)
            rooms.append((free // shards[device], int(total * CLIENT_FRACTION) // shards[device]))
        return min(rooms, default=(0, 0))


def _no_room_error(job: MigrationJob, needed: int, free: int) -> HoldfastError:
    """While originals are being deleted, one large object must not stop the others."""
    sizes = f"{-(-needed // MIB):,} MiB are needed, and {free // MIB:,} MiB can be spared"
    if job.deletes_originals:
        return CodedError("InvalidRequest", f"there is no room for its copy ({sizes}): {MAKE_ROOM}")
    return TargetDown(
        f"there is no room for a second copy of the data ({sizes}): {MAKE_ROOM}. Otherwise run `holdfast "
        "migrate reclaim --all`, which deletes each original after verifying its copy"
    )
