"""What ended uploads leave behind: the records of parts that keep their shard files alive.

Theory of operation. Complete, Abort and DeleteBucket answer first and clear away afterwards, so a power-off in
between leaves records that nobody will ever ask for. One node at a time (the first of those alive) walks all
uploads, every UPLOAD_SWEEP_S:

    the object says that it came from this upload        Complete was committed: clear all of it away
    the bucket is gone                                   as DeleteBucket would have
    parts without an upload                              it was aborted, or its last record went first

Upload ids that have parts are noted before the uploads are walked. A part is written only to an upload that is
there, so a noted id that the walk does not meet has ended for good.
"""

from __future__ import annotations

from node.buckets.listing import Lister
from node.buckets.registry import BucketRegistry
from node.errors import HoldfastError, NoSuchBucket
from node.objects.upload_records import PART_PREFIX, UPLOAD_PREFIX, UploadRecords, split_upload
from node.protocol import record as records
from node.protocol.record import Kind
from node.quorum.lookup import Lookup
from node.quorum.sets import SYSTEM_BUCKET, Cluster

_PAGE = 1000


class UploadSweep:
    """Clears ended uploads away."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: Lookup,
        lister: Lister,
        buckets: BucketRegistry,
        uploads: UploadRecords,
    ) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._lister = lister
        self._buckets = buckets
        self._records = uploads
        self._parts_after = b""  # the walk over parts goes on here in the next round
        self._after = b""  # the walk over uploads goes on here, where a round had no time left
        self._orphans: set[str] = set()  # noted when it began, and not met yet

    async def round(self, *, deadline: float) -> int:
        """-> how many ended uploads were cleared away. Unavailable: the next round goes on from there."""
        if not self._cluster.is_leader():
            self._after = b""
            return 0
        if not self._after:
            self._orphans = await self._with_parts(deadline)
        cleared = 0
        problem: HoldfastError | None = None
        end: bytes | None = self._after
        while end is not None:
            found, end = await self._lister.entries(
                SYSTEM_BUCKET,
                prefix=UPLOAD_PREFIX.encode(),
                after=end,
                limit=_PAGE,
                deadline=deadline,
            )
            for entry in found:
                bucket = entry.key.decode().removeprefix(UPLOAD_PREFIX).partition("/")[0]
                key, upload_id = split_upload(bucket, entry.key)
                self._orphans.discard(upload_id)
                try:
                    if await self._has_ended(bucket, key, upload_id, deadline):
                        view = self._cluster.view(bucket, key)
                        await self._records.clean_up(view, bucket, key, upload_id)
                        cleared += 1
                except HoldfastError as error:  # of one key, which must not keep the others
                    if self._cluster.clock.monotonic() >= deadline:
                        raise
                    problem = error
            self._after = end or b""
        while self._orphans:
            upload_id = self._orphans.pop()
            for view in self._cluster.views:
                await self._records.clean_up_parts(view, None, upload_id)
            cleared += 1
        if problem is not None:
            raise problem
        return cleared

    async def _with_parts(self, deadline: float) -> set[str]:
        """Ids of uploads that have parts, a page of them."""
        found, end = await self._lister.entries(
            SYSTEM_BUCKET,
            prefix=PART_PREFIX.encode(),
            delimiter=b"/",
            after=self._parts_after,
            limit=_PAGE,
            deadline=deadline,
        )
        self._parts_after = end or b""
        return {entry.key.decode().removeprefix(PART_PREFIX).rstrip("/") for entry in found}

    async def _has_ended(self, bucket: str, key: str, upload_id: str, deadline: float) -> bool:
        view = self._cluster.view(bucket, key)
        found = await self._lookup.locate(
            view,
            records.catalog_key(bucket, key),
            view.previous_placement(bucket, key),
            deadline=deadline,
        )
        record = found.record
        if record is not None and record.kind == Kind.OBJECT:
            return record.system.get("upload_id") == upload_id
        try:
            await self._buckets.get(bucket, deadline=deadline)
        except NoSuchBucket:
            return True
        return False
