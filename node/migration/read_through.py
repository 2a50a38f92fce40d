"""Serves reads of a migrating bucket by fetching versions that are not copied yet from the source on demand.

Every request goes to this cluster first, so other buckets and copied objects cost nothing extra. If the key or
version is missing, it is copied from the source and the request is retried; a large one is streamed from the source
meanwhile. Clients' writes and deletes are immediate and final: a delete is recorded if the version could be copied
again. Listings merge both sides until everything is copied (node.migration.merged_listing).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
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
from node.migration.job import MIGRATION, Job
from node.migration.job_store import JobStore
from node.migration.key_diff import version_suffixes
from node.migration.merged_listing import ListRequest, MergedListing
from node.migration.source_metadata import preserved_headers
from node.model.buckets import NO_SETTINGS
from node.model.conditions import check_read
from node.model.listings import Listing, VersionListing
from node.model.objects import (
    NO_CONDITIONS,
    ByteRange,
    Conditions,
    DeleteResult,
    Deletion,
    ObjectReader,
    Subresource,
)
from node.model.protection import Protection
from node.model.versions import NULL, VERSIONING
from node.objects.reader import resolve_range
from node.objects.store import ObjectStore
from node.protocol import record as records
from node.protocol.record import Part, Record
from node.quorum.lookup import LookupResult

# Larger objects are streamed from the source while they are copied.
STREAM_ABOVE_BYTES = 16 * MIB
T = TypeVar("T")
StreamFromSource = Callable[[FetchRequest], Awaitable[T]]


class ReadThrough(ObjectStore):
    """The object store that clients use: it falls back to the source for buckets that are being migrated."""

    def __init__(
        self, local: ObjectStore, job_store: JobStore, importer: Importer, fetcher: Fetcher
    ) -> None:
        super().__init__(local.deps, local.access_log)
        self._local = local
        self._job_store = job_store
        self._importer = importer
        self._fetcher = fetcher
        self._listing = MergedListing(local, job_store, importer, fetcher)

    async def _migrates(self, bucket: str, deadline: float) -> bool:
        info = self.deps.buckets.unchanged(bucket)
        if info is None:
            try:
                info = await self.deps.buckets.get(bucket, deadline=deadline)
            except NoSuchBucket:
                return False
        return MIGRATION in info.settings

    async def _has_versions(self, bucket: str, deadline: float) -> bool:
        info = await self.deps.buckets.get(bucket, deadline=deadline)
        return VERSIONING in info.settings

    async def _fetch_for_conditions(
        self, bucket: str, key: str, conditions: Conditions, deadline: float
    ) -> None:
        """Copies the current version, because conditions also apply to one that exists only at the source."""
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
            return await self._local.head(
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
    ) -> Coroutine[None, None, ObjectReader]:
        attempt = partial(
            self._local.get,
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
        job = await self._copying_job(bucket, deadline)
        if job is not None and limit > 0:
            request = ListRequest(prefix, delimiter, limit, deadline)
            return await self._listing.objects(job, request, after)
        return await self._local.list_objects(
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
        job = await self._copying_job(bucket, deadline)
        if job is not None and limit > 0:
            request = ListRequest(prefix, delimiter, limit, deadline)
            return await self._listing.versions(job, request, after, after_version)
        return await self._local.list_versions(
            bucket,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            after_version=after_version,
            limit=limit,
            deadline=deadline,
        )

    async def _copying_job(self, bucket: str, deadline: float) -> Job | None:
        """Returns the bucket's migration unless it is fully copied."""
        if not await self._migrates(bucket, deadline):
            return None
        job = await self._fetcher.job(bucket, deadline=deadline)
        return None if job is None or job.whole else job

    # ---- writing and deleting -------------------------------------------------------------------
    async def _find_copy_source(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> LookupResult:
        find = partial(super()._find_copy_source, bucket, key, version, deadline)
        return await self._with_fetch(bucket, key, version, find, deadline)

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
            return self._local.protect(
                bucket, key, change, aspect=aspect, version=version, deadline=deadline
            )

        return await self._with_fetch(bucket, key, version, protect, deadline)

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
            lambda: self._local.revise(bucket, key, own, version=version, deadline=deadline),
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
            return await self._local.delete(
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
        existing = await self._local.version(bucket, key, version, deadline=deadline)
        if existing is not None:
            for mark in version_suffixes(existing):
                await self._job_store.note_deleted(bucket, key, mark, deadline=deadline)
        return await delete()

    async def delete_all(
        self, bucket: str, deletions: Sequence[Deletion], *, deadline: float
    ) -> list[DeleteResult]:
        if not await self._migrates(bucket, deadline):
            return await self._local.delete_all(bucket, deletions, deadline=deadline)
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
