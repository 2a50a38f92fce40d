"""Multipart upload operations: applies bucket settings and quotas, then calls node.objects.multipart."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from node.buckets.quota import Quotas
from node.buckets.registry import BucketRegistry
from node.errors import CodedError, PreconditionFailed
from node.model.conditions import check_copy_source, write_condition
from node.model.listings import CompletedPart, PartInfo, UploadInfo
from node.model.objects import NO_CONDITIONS, Body, ByteRange, Conditions, NewObject
from node.model.versions import VERSIONING, client_visible_id
from node.objects.commits import ObjectCommitter
from node.objects.multipart import Multipart
from node.objects.reader import Reader, resolve_range
from node.objects.upload_records import UploadRecords
from node.protocol import epoch as ep
from node.protocol.record import Record
from node.quorum.erasure_sets import SetView
from node.shards.upload_bodies import CopySourceBody


@dataclass(frozen=True, slots=True)
class MultipartOperations:
    buckets: BucketRegistry
    multipart: Multipart
    uploads: UploadRecords
    commits: ObjectCommitter
    reader: Reader
    quotas: Quotas

    async def create_upload(
        self, bucket: str, key: str, new: NewObject, *, deadline: float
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
        await self.quotas.admit(info, body.size, objects=0, deadline=deadline)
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
        deadline: float,
    ) -> PartInfo:
        found = await self.reader.find(
            source_bucket, source_key, source_version, inline=True, deadline=deadline
        )
        source = found.record
        assert source is not None
        check_copy_source(source, source_conditions)
        if byte_range is not None and (byte_range.last is None or byte_range.last >= source.size):
            raise CodedError(
                "InvalidArgument",
                f"Range specified is not valid for source object of size: {source.size}",
            )
        start, end = resolve_range(source, byte_range, None)
        reading = await self.reader.open(found, start, end, source_customer_key, deadline=deadline)
        try:
            part = await self.upload_part(
                bucket,
                key,
                upload_id,
                number,
                CopySourceBody(reading),
                customer_key=customer_key,
                deadline=deadline,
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
        info = await self.buckets.get(bucket, deadline=deadline)
        wanted = write_condition(conditions)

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
            await self.quotas.admit(info, counts, deadline=deadline)
            written = await self.commits.commit(
                view,
                info,
                key,
                make,
                condition=once if VERSIONING in info.settings else wanted,
                deadline=deadline,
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
