"""Serves reads of a migrating bucket by fetching versions that are not copied yet from the source on demand.

Every request goes to this cluster first, so other buckets and copied objects cost nothing extra. If the key or
version is missing, it is copied from the source and the request is retried; a large one is streamed from the source
meanwhile. Clients' writes and deletes are immediate and final: a delete is recorded if the version could be copied
again. Listings merge both sides until everything is copied (node.migration.merged_listing).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from node.buckets.encryption import check_customer_key
from node.errors import (
    CodedError,
    Deleted,
    HoldfastError,
    NoSuchBucket,
    NoSuchKey,
    NoSuchVersion,
    Unavailable,
)
from node.limits import MIB, MIGRATION_CONCURRENCY
from node.migration.fetcher import Fetcher, FetchRequest
from node.migration.importer import Importer, mark_client_modified
from node.migration.job import MIGRATION
from node.migration.job_store import JobStore
from node.migration.key_diff import version_suffixes
from node.migration.merged_listing import MergedListing
from node.migration.source_metadata import preserved_headers
from node.model.buckets import NO_SETTINGS, BucketInfo
from node.model.conditions import check_read
from node.model.encryption import Encryption
from node.model.listings import CompletedPart, Listing, PartInfo, VersionListing
from node.model.objects import (
    NO_CONDITIONS,
    Body,
    ByteRange,
    Conditions,
    DeleteResult,
    Deletion,
    NewObject,
    ObjectReader,
    Subresource,
)
from node.model.protection import Protection
from node.model.versions import NULL, VERSIONING
from node.objects.reader import resolve_range
from node.objects.store import ObjectStore
from node.protocol import record as records
from node.protocol.record import Part, Record

# Larger objects are streamed from the source while they are copied.
STREAM_ABOVE_BYTES = 16 * MIB
T = TypeVar("T")
StreamFromSource = Callable[[FetchRequest], Awaitable[T]]


class ReadThrough(ObjectStore):
    """The object store that clients use. It overrides the operations that a migration affects."""

    def __init__(
        self, local: ObjectStore, job_store: JobStore, importer: Importer, fetcher: Fetcher
    ) -> None:
        super().__init__(local.cases)
        self._job_store = job_store
        self._importer = importer
        self._fetcher = fetcher
        self._listing = MergedListing(
            local, self._buckets, job_store, importer, fetcher, self._migrates
        )

    async def _migrates(self, bucket: str, deadline: float) -> bool:
        info = self._buckets.unchanged(bucket)
        if info is None:
            try:
                info = await self._buckets.get(bucket, deadline=deadline)
            except NoSuchBucket:
                return False
        return MIGRATION in info.settings

    async def _has_versions(self, bucket: str, deadline: float) -> bool:
        info = await self._buckets.get(bucket, deadline=deadline)
        return VERSIONING in info.settings

    async def _fetch_for_conditions(
        self, bucket: str, key: str, conditions: Conditions, deadline: float
    ) -> None:
        if conditions and await self._migrates(bucket, deadline):
            wanted = await self._fetcher.missing(bucket, key, "", deadline=deadline)
            if wanted is not None:
                await self._fetcher.fetch(bucket, wanted, deadline=deadline)

    async def _with_fetch(
        self,
        bucket: str,
        key: str,
        version: str,
        attempt: Callable[[], Awaitable[T]],
        deadline: float,
        stream: StreamFromSource[T] | None = None,
    ) -> T:
        """Calls `attempt`, and again after fetching a missing version. `stream` serves a large one from the source."""
        try:
            return await attempt()
        except (NoSuchKey, NoSuchVersion) as error:
            if not await self._migrates(bucket, deadline):
                raise
            is_deleted = isinstance(error, Deleted)
        if not is_deleted and (
            wanted := await self._fetcher.missing(bucket, key, version, deadline=deadline)
        ):
            if stream is not None and wanted.one.size > STREAM_ABOVE_BYTES:
                return await stream(wanted)
            await self._fetcher.fetch(bucket, wanted, deadline=deadline)
            with suppress(NoSuchKey, NoSuchVersion):
                return await attempt()
            if await self._fetcher.missing(bucket, key, version, deadline=deadline):
                raise Unavailable(f"{key} changed at the source while it was being copied")
        try:
            return await attempt()
        except Deleted:
            if await self._has_versions(bucket, deadline):
                raise
            raise NoSuchKey(key=key) from None  # see Importer.hide

    def _as_copied(self, wanted: FetchRequest, existing: Record) -> Record:
        """Returns a version at the source as clients will see its copy."""
        system = existing.system | self._importer.identity(wanted.one)
        return records.replace(existing, headers=preserved_headers(existing), system=system)

    # ---- reading --------------------------------------------------------------------------------
    async def head(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        async def attempt() -> Record:
            return await self.cases.reads.head(
                bucket, key, version=version, conditions=conditions, deadline=deadline
            )

        async def stream(wanted: FetchRequest) -> Record:
            record = self._as_copied(wanted, await wanted.source.describe(wanted.one))
            check_read(record, conditions)
            return record

        return await self._with_fetch(bucket, key, version, attempt, deadline, stream)

    def get(
        self,
        bucket: str,
        key: str,
        *,
        byte_range: ByteRange | None = None,
        part_number: int | None = None,
        version: str = "",
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Awaitable[ObjectReader]:
        attempt = partial(
            self.cases.reads.get,
            bucket,
            key,
            byte_range=byte_range,
            part_number=part_number,
            version=version,
            customer_key=customer_key,
            conditions=conditions,
            deadline=deadline,
        )

        async def stream(wanted: FetchRequest) -> ObjectReader:
            self._fetcher.begin(bucket, wanted)
            reading = await wanted.source.open(wanted.one)
            reading.record = self._as_copied(wanted, reading.record)
            check_read(reading.record, conditions)
            check_customer_key(reading.record, customer_key)
            if part_number is not None:
                parts = await wanted.source.parts(wanted.one) or (Part(1, wanted.one.size, b"", 1),)
                reading.record = records.replace(reading.record, parts=parts)
            return reading.part(*resolve_range(reading.record, byte_range, part_number))

        return self._with_fetch(bucket, key, version, attempt, deadline, stream)

    async def list_objects(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> Listing:
        return await self._listing.objects(
            bucket, prefix=prefix, delimiter=delimiter, after=after, limit=limit, deadline=deadline
        )

    async def list_versions(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        after_version: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> VersionListing:
        return await self._listing.versions(
            bucket,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            after_version=after_version,
            limit=limit,
            deadline=deadline,
        )

    # ---- writing --------------------------------------------------------------------------------
    def put(
        self,
        bucket: str,
        key: str,
        body: Body,
        new: NewObject,
        *,
        known: BucketInfo | None = None,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Awaitable[Record]:
        """Stores an object. Conditions also apply to a version that exists only at the source."""
        if conditions is NO_CONDITIONS:
            return self.cases.writes.put(bucket, key, body, new, known=known, deadline=deadline)
        return self._put_if(bucket, key, body, new, known, conditions, deadline)

    async def _put_if(
        self,
        bucket: str,
        key: str,
        body: Body,
        new: NewObject,
        known: BucketInfo | None,
        conditions: Conditions,
        deadline: float,
    ) -> Record:
        await self._fetch_for_conditions(bucket, key, conditions, deadline)
        return await self.cases.writes.put(
            bucket, key, body, new, known=known, conditions=conditions, deadline=deadline
        )

    async def copy(
        self,
        source_bucket: str,
        source_key: str,
        bucket: str,
        key: str,
        describe: Callable[[Record], Awaitable[NewObject]] | None = None,
        *,
        encryption: Encryption | None = None,
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        await self._fetch_for_conditions(bucket, key, conditions, deadline)

        def copy() -> Awaitable[Record]:
            return self.cases.writes.copy(
                source_bucket,
                source_key,
                bucket,
                key,
                describe,
                encryption=encryption,
                source_version=source_version,
                source_customer_key=source_customer_key,
                source_conditions=source_conditions,
                conditions=conditions,
                deadline=deadline,
            )

        return await self._with_fetch(source_bucket, source_key, source_version, copy, deadline)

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
        def copy() -> Awaitable[PartInfo]:
            return self.cases.uploads.copy_part(
                source_bucket,
                source_key,
                byte_range,
                bucket,
                key,
                upload_id,
                number,
                customer_key=customer_key,
                source_version=source_version,
                source_customer_key=source_customer_key,
                source_conditions=source_conditions,
                deadline=deadline,
            )

        return await self._with_fetch(source_bucket, source_key, source_version, copy, deadline)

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
        await self._fetch_for_conditions(bucket, key, conditions, deadline)
        return await self.cases.uploads.complete_upload(
            bucket,
            key,
            upload_id,
            parts,
            checksums=checksums,
            kind=kind,
            size=size,
            customer_key=customer_key,
            conditions=conditions,
            deadline=deadline,
        )

    async def protect(
        self,
        bucket: str,
        key: str,
        change: Callable[[Protection], Protection],
        *,
        aspect: Subresource,
        version: str = "",
        deadline: float,
    ) -> Protection:
        def protect() -> Awaitable[Protection]:
            return self.cases.revisions.protect(
                bucket, key, change, aspect=aspect, version=version, deadline=deadline
            )

        return await self._with_fetch(bucket, key, version, protect, deadline)

    # ---- revising and deleting ------------------------------------------------------------------
    async def revise(
        self,
        bucket: str,
        key: str,
        change: Callable[[Record], Record],
        *,
        version: str = "",
        deadline: float,
    ) -> Record:
        """Marks the record as changed by a client, so that later changes at the source do not overwrite it."""

        def changed(existing: Record) -> Record:
            record = change(existing)
            return records.replace(record, system=mark_client_modified(record.system))

        own = changed if await self._migrates(bucket, deadline) else change
        return await self._with_fetch(
            bucket,
            key,
            version,
            lambda: self.cases.revisions.revise(
                bucket, key, own, version=version, deadline=deadline
            ),
            deadline,
        )

    async def delete(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        bypass_governance: bool = False,
        system: Mapping[str, str] = NO_SETTINGS,
        deadline: float,
    ) -> Record | None:
        async def delete() -> Record | None:
            return await self.cases.deletes.delete(
                bucket,
                key,
                version=version,
                conditions=conditions,
                bypass_governance=bypass_governance,
                system=system,
                deadline=deadline,
            )

        if not await self._migrates(bucket, deadline):
            return await delete()
        await self._fetch_for_conditions(bucket, key, conditions, deadline)
        if not await self._has_versions(bucket, deadline):
            if version not in ("", NULL):  # no such version exists, and the key must stay
                return await delete()
            return await self._importer.hide(bucket, key, conditions=conditions, deadline=deadline)
        if not version:
            return await delete()
        wanted = await self._fetcher.missing(bucket, key, version, deleting=True, deadline=deadline)
        if wanted is not None:  # it may be locked, which only its copy can show
            await self._fetcher.fetch(bucket, wanted, deadline=deadline)
        existing = await self.cases.reads.version(bucket, key, version, deadline=deadline)
        if existing is not None:
            for mark in version_suffixes(existing):
                await self._job_store.note_deleted(bucket, key, mark, deadline=deadline)
        return await delete()

    async def delete_all(
        self, bucket: str, deletions: Sequence[Deletion], *, deadline: float
    ) -> list[DeleteResult]:
        if not await self._migrates(bucket, deadline):
            return await self.cases.deletes.delete_all(bucket, deletions, deadline=deadline)
        permits = asyncio.Semaphore(MIGRATION_CONCURRENCY)

        async def delete(one: Deletion) -> DeleteResult:
            async with permits:
                try:
                    return await self.delete(
                        bucket,
                        one.key,
                        version=one.version,
                        conditions=one.conditions,
                        bypass_governance=one.bypass_governance,
                        deadline=deadline,
                    )
                except HoldfastError as error:
                    return error

        return list(await asyncio.gather(*map(delete, deletions)))

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        if await self._migrates(bucket, deadline):
            raise CodedError(
                "OperationAborted",
                f"The bucket is being migrated. Run `holdfast migrate finish {bucket}` first.",
            )
        await super().delete_bucket(bucket, deadline=deadline)
