"""A background job that deletes the leftover records of finished uploads, which would keep shard files allocated.

CompleteMultipartUpload, AbortMultipartUpload and DeleteBucket respond before they clean up, so a power failure can
leave records behind. The first online node scans all uploads every UPLOAD_SWEEP_S and cleans up in three cases:

    the object stores this upload id      the upload was completed
    the bucket does not exist             the bucket was deleted
    parts exist without an upload         the upload was aborted, or its record was deleted first

The ids that have parts are collected before the uploads are scanned. A part is written only to an existing upload,
so a collected id that the scan does not find has ended permanently.
"""

from __future__ import annotations

from node.buckets.listing import KeyLister
from node.buckets.registry import BucketRegistry
from node.errors import HoldfastError, NoSuchBucket
from node.objects.upload_records import (
    PART_PREFIX,
    UPLOAD_PREFIX,
    UploadRecords,
    parse_upload_record_name,
)
from node.protocol import record as records
from node.protocol.record import RecordKind
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster
from node.quorum.lookup import QuorumLookup

_PAGE = 1000


class UploadCleanupJob:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        lister: KeyLister,
        buckets: BucketRegistry,
        uploads: UploadRecords,
    ) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._lister = lister
        self._buckets = buckets
        self._records = uploads
        self._parts_after = b""  # cursor of the scan of parts
        self._after = b""  # cursor of the scan of uploads, if a run timed out
        self._orphans: set[str] = set()  # ids with parts that the scan has not found yet

    async def run_once(self, *, deadline: float) -> int:
        """Returns the number of uploads cleaned up. After Unavailable, the next run resumes at the cursor."""
        if not self._cluster.is_leader():
            self._after = b""
            return 0
        if not self._after:
            self._orphans = await self._next_upload_ids_with_parts(deadline)
        cleared = 0
        problem: HoldfastError | None = None
        end: bytes | None = self._after
        while end is not None:
            found, end = await self._lister.list_entries(
                SYSTEM_BUCKET,
                prefix=UPLOAD_PREFIX.encode(),
                after=end,
                limit=_PAGE,
                deadline=deadline,
            )
            for entry in found:
                bucket = entry.key.decode().removeprefix(UPLOAD_PREFIX).partition("/")[0]
                key, upload_id = parse_upload_record_name(bucket, entry.key)
                self._orphans.discard(upload_id)
                try:
                    if await self._is_upload_finished(bucket, key, upload_id, deadline):
                        view = self._cluster.set_for_key(bucket, key)
                        await self._records.delete_parts_then_upload(view, bucket, key, upload_id)
                        cleared += 1
                except HoldfastError as error:  # one key must not block the others
                    if self._cluster.clock.monotonic() >= deadline:
                        raise
                    problem = error
            self._after = end or b""
        while self._orphans:
            upload_id = self._orphans.pop()
            for view in self._cluster.views:
                await self._records.delete_parts(view, None, upload_id)
            cleared += 1
        if problem is not None:
            raise problem
        return cleared

    async def _next_upload_ids_with_parts(self, deadline: float) -> set[str]:
        found, end = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=PART_PREFIX.encode(),
            delimiter=b"/",
            after=self._parts_after,
            limit=_PAGE,
            deadline=deadline,
        )
        self._parts_after = end or b""
        return {entry.key.decode().removeprefix(PART_PREFIX).rstrip("/") for entry in found}

    async def _is_upload_finished(
        self, bucket: str, key: str, upload_id: str, deadline: float
    ) -> bool:
        view = self._cluster.set_for_key(bucket, key)
        name, former = records.catalog_key(bucket, key), view.previous_set_for_key(bucket, key)
        found = await self._lookup.find_in_current_or_previous_set(
            view, name, former, deadline=deadline
        )
        record = found.record
        if record is not None and record.kind == RecordKind.OBJECT:
            return record.system.get("upload_id") == upload_id
        try:
            await self._buckets.get(bucket, deadline=deadline)
        except NoSuchBucket:
            return True
        return False
