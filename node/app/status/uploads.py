"""Lists and adds up the incomplete multipart uploads of all buckets.

The drives keep no counters for them, so a count lists them all. Only a status request starts one.
"""

from __future__ import annotations

import asyncio
import contextlib

from node.api.admin import models
from node.base.errors import DeadlineExceeded, HoldfastError
from node.base.limits import STALL_TIMEOUT_S
from node.base.protocol.drive_ops import ListingEntry
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster
from node.services.buckets.listing import KeyLister
from node.services.objects.upload_records import PART_PREFIX, UPLOAD_PREFIX

PAGE_UPLOADS = 100
COUNT_PAGE_RECORDS = 1000
COUNT_TIMEOUT_S = 600.0
COUNT_WAIT_S = 0.3  # a longer count serves later requests
COUNT_PAUSE_FACTOR = 20.0  # times the duration of the last count
MAX_AGE_S = 600.0


class IncompleteUploads:
    def __init__(self, cluster: Cluster, lister: KeyLister) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lister = lister
        self._counting: asyncio.Future[None] | None = None
        self._count_at = 0.0
        self._total: tuple[int, int] | None = None

    @property
    def total(self) -> tuple[int, int] | None:
        """The number and the bytes of the uploads, or None if they were not counted recently."""
        return self._total if self._clock.monotonic() < self._count_at + MAX_AGE_S else None

    async def refresh_total(self) -> None:
        """Starts a count if one is due, and waits a moment for it unless a node is unresponsive."""
        if self._counting is None and self._clock.monotonic() >= self._count_at:
            self._counting = self._cluster.spawn_task(self._count())
            if not any(map(self._cluster.is_unresponsive, self._cluster.non_offline_nodes())):
                await asyncio.wait([self._counting], timeout=COUNT_WAIT_S)

    async def _count(self) -> None:
        began, total = self._clock.monotonic(), None
        until = began + COUNT_TIMEOUT_S
        try:
            with contextlib.suppress(HoldfastError):  # the status shows the total as unknown
                ids = await self._list_upload_ids(until)
                total = len(ids), await self._sum_parts(ids, until)
        finally:
            self._total, self._counting = total, None
            self._count_at = began + COUNT_PAUSE_FACTOR * (self._clock.monotonic() - began)

    async def _list_upload_ids(self, until: float) -> set[bytes]:
        ids: set[bytes] = set()
        cursor: bytes | None = b""
        while cursor is not None:
            entries, cursor = await self._list_records(UPLOAD_PREFIX, cursor, until)
            ids.update(entry.key.rpartition(b"\0")[2] for entry in entries)
        return ids

    async def _sum_parts(self, ids: set[bytes], until: float) -> int:
        """One page covers many uploads. The cursor jumps over the deleted parts of finished ones."""
        size_bytes = 0
        cursor: bytes | None = b""
        for upload_id in sorted(ids):
            first = PART_PREFIX.encode() + upload_id + b"/"
            while cursor is not None and cursor < first + b"\xff":
                parts, cursor = await self._list_records(PART_PREFIX, max(cursor, first), until)
                size_bytes += sum(part.size for part in parts if part.key.split(b"/")[1] in ids)
        return size_bytes

    async def _list_records(
        self, prefix: str, after: bytes, until: float
    ) -> tuple[list[ListingEntry], bytes | None]:
        if (now := self._clock.monotonic()) >= until:
            raise DeadlineExceeded("counting the incomplete uploads timed out")
        return await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=prefix.encode(),
            after=after,
            limit=COUNT_PAGE_RECORDS,
            deadline=now + self._cluster.backpressure.extend(STALL_TIMEOUT_S),
        )

    async def list_page(self, after: bytes, *, deadline: float) -> models.IncompleteUploads:
        """Returns the uploads after a cursor. The page ends early when half of the time has passed."""
        until = (self._clock.monotonic() + deadline) / 2
        prefix, cursor = UPLOAD_PREFIX.encode(), after
        while True:
            entries, end = await self._lister.list_entries(
                SYSTEM_BUCKET, prefix=prefix, after=cursor, limit=PAGE_UPLOADS, deadline=deadline
            )
            if entries or end is None or self._clock.monotonic() >= until:
                break
            cursor = end  # among the records of finished uploads
        uploads = []
        for entry in entries:
            uploads.append(await self._describe(entry.key, entry.mtime_ns, deadline))
            if self._clock.monotonic() >= until:
                end = entry.key
                break
        return models.IncompleteUploads(
            uploads=tuple(uploads), next_after=end.hex() if end else None
        )

    async def _describe(
        self, name: bytes, started_ns: int, deadline: float
    ) -> models.IncompleteUpload:
        path, _, upload_id = name.decode().removeprefix(UPLOAD_PREFIX).rpartition("\0")
        bucket, _, key = path.partition("/")
        prefix = f"{PART_PREFIX}{upload_id}/".encode()
        size_bytes, active_ns = 0, started_ns
        cursor: bytes | None = b""
        while cursor is not None:
            parts, cursor = await self._lister.list_entries(
                SYSTEM_BUCKET, prefix=prefix, after=cursor, limit=1000, deadline=deadline
            )
            size_bytes += sum(part.size for part in parts)
            active_ns = max([active_ns, *(part.mtime_ns for part in parts)])
        return models.IncompleteUpload(
            bucket=bucket,
            key=key,
            upload_id=upload_id,
            size_bytes=size_bytes,
            active_s=active_ns / 1e9,
        )
