"""Multipart upload operations: applies bucket settings and quotas, then calls node.services.objects.multipart."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial

from node.base.errors import CodedError, NoSuchUpload, PreconditionFailed
from node.base.model.conditions import build_write_condition, check_copy_preconditions
from node.base.model.listings import (
    FIRST_PAGE,
    CompletedPart,
    ListRequest,
    PartInfo,
    PartListing,
    UploadInfo,
    UploadListing,
)
from node.base.model.objects import NO_CONDITIONS, Body, ByteRange, Conditions, NewObjectMetadata
from node.base.model.versions import VERSIONING, client_visible_id
from node.base.protocol import epoch as ep
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SetView
from node.cluster.shards.upload_bodies import DigestReusingBody
from node.services.buckets.quota import QuotaEnforcer
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale
from node.services.objects.multipart import MultipartUploader
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.upload_records import UploadRecords
from node.services.objects.use_cases.base import StoreOperations
from node.services.objects.version_reader import resolve_range


@dataclass(kw_only=True, eq=False, repr=False)
class MultipartOperations(StoreOperations):
    buckets: BucketRegistry
    quotas: QuotaEnforcer
    commits: ObjectCommitter
    multipart: MultipartUploader
    uploads: UploadRecords

    async def create_upload(
        self, bucket: str, key: str, new: NewObjectMetadata, *, deadline: float
    ) -> UploadInfo:
        info = await self.buckets.get(bucket, deadline=deadline)
        return await self.multipart.create(info, key, new, deadline=deadline)

    async def upload_part(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        body: Body,
        *,
        customer_key: bytes = b"",
        deadline: float,
    ) -> PartInfo:
        info = await self.buckets.get(bucket, deadline=deadline)
        await self.quotas.admit_write(info, body.size, objects=0, deadline=deadline)
        return await self.multipart.upload_part(
            bucket, key, upload_id, number, body, customer_key, deadline=deadline
        )

    async def copy_part(
        self,
        source_bucket: str,
        source_key: str,
        byte_range: ByteRange | None,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        *,
        customer_key: bytes = b"",
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        check_source: Callable[[Record], Awaitable[None]] | None = None,
        deadline: float,
    ) -> PartInfo:
        async def check(source: Record) -> None:
            if check_source is not None:
                await check_source(source)
            check_copy_preconditions(source, source_conditions)
            if byte_range is not None and (
                byte_range.last is None or byte_range.last >= source.size
            ):
                raise CodedError(
                    "InvalidArgument",
                    f"Range specified is not valid for source object of size: {source.size}",
                )

        found = await self._find_copy_source(
            source_bucket, source_key, source_version, check, deadline
        )
        source = found.record
        assert source is not None
        await check(source)
        start, end = resolve_range(source, byte_range, None)
        reading = await self.reader.open(found, start, end, source_customer_key, deadline=deadline)
        try:
            body = DigestReusingBody(reading)
            part = await self.upload_part(
                bucket, key, upload_id, number, body, customer_key=customer_key, deadline=deadline
            )
        finally:
            await reading.close()
        return replace(part, source_version=client_visible_id(source) if source.version_id else "")

    async def complete_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        parts: tuple[CompletedPart, ...],
        *,
        checksums: dict[str, str],
        kind: str = "",
        size: int | None = None,
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        """Assembles the object. Validates `checksums`, their `kind` (COMPOSITE or FULL_OBJECT) and `size`, if given."""
        await self._prefetch_if_conditional_write(bucket, key, conditions, deadline)
        info = await self.buckets.get(bucket, deadline=deadline)
        wanted = build_write_condition(conditions)

        def once(existing: Record | None) -> None:
            """Prevents a repeated request from creating a second version."""
            if existing is not None and existing.system.get("upload_id") == upload_id:
                raise PreconditionFailed()
            if wanted is not None:
                wanted(existing)

        async def write(
            view: SetView, make: Callable[[bytes, bytes], Record], deadline: float
        ) -> Record:
            counts = make(ep.ZERO, ep.ZERO).size  # parts count towards the quota from now on
            await self.quotas.admit_write(info, counts, deadline=deadline)
            # Another request may complete or abort the upload first. Both write or fence the key.
            is_open = partial(self.uploads.find_upload, bucket, key, upload_id, deadline)
            condition = once if VERSIONING in info.settings else wanted
            written = await self.commits.commit(
                view, info, key, make, condition=condition, confirm=is_open, deadline=deadline
            )
            assert written is not None
            return written

        return await self.multipart.complete(
            info,
            key,
            upload_id,
            parts,
            checksums,
            write,
            kind=kind,
            size=size,
            customer_key=customer_key,
            deadline=deadline,
        )

    async def abort_upload(self, bucket: str, key: str, upload_id: str, *, deadline: float) -> None:
        """Raises NoSuchUpload if the upload is not open, or a concurrent request has completed it."""
        info = await self.buckets.get(bucket, deadline=deadline)
        await self.uploads.find_upload(bucket, key, upload_id, deadline)
        stop_completions = partial(self.multipart.stop_completions, key=key, deadline=deadline)
        # Before the parts are deleted, or only some drives could accept a completion in progress.
        async with self.uploads.deleting_upload(bucket, key, upload_id, deadline):
            current = await retry_if_bucket_stale(
                self.buckets, info, stop_completions, deadline=deadline
            )
        if current is not None and current.system.get("upload_id") == upload_id:
            raise NoSuchUpload(upload=upload_id)

    async def list_parts(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        *,
        after: int = 0,
        limit: int = 1000,
        deadline: float,
    ) -> PartListing:
        await self.buckets.get(bucket, deadline=deadline)
        return await self.uploads.list_parts(
            bucket, key, upload_id, after=after, limit=limit, deadline=deadline
        )

    async def list_uploads(
        self, bucket: str, request: ListRequest = FIRST_PAGE, *, deadline: float
    ) -> UploadListing:
        await self.buckets.get(bucket, deadline=deadline)
        return await self.uploads.list_uploads(bucket, request, deadline=deadline)
