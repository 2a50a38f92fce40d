"""Serves reads of a migrating bucket by fetching versions that are not copied yet from the source on demand.

Every request goes to this cluster first, so other buckets and copied objects cost nothing extra. If the data of a read
is missing, it is copied from the source and the request is retried; a large object is streamed from the source
meanwhile. While a migration that was started paused has not been resumed, and during a takeover, reads are served from
the source and copy nothing. A request that changes or tests a missing version gives it a placeholder
(node.migration.stand_ins). Clients' writes and deletes are immediate and final (node.migration.client_deletes).
Listings merge both sides until everything is copied (node.migration.merged_listing).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial

from node.base.errors import (
    BucketNotEmpty,
    ClientError,
    CodedError,
    DataAtSource,
    InvalidPartNumber,
    IsDeleteMarker,
    LatestIsDeleteMarker,
    NoSuchBucket,
    NoSuchKey,
    NoSuchVersion,
    Unavailable,
)
from node.base.limits import MIB, MIGRATION_DEADLINE_S
from node.base.model.buckets import MIGRATION, NO_SETTINGS
from node.base.model.conditions import check_read_preconditions
from node.base.model.listings import FIRST_PAGE, ListRequest, ObjectListing, VersionListing
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import (
    NO_CONDITIONS,
    ByteRange,
    Conditions,
    DeleteRequest,
    DeleteResult,
    ObjectReader,
    Subresource,
)
from node.base.model.replication_conflicts import IncomingChange
from node.base.model.versions import AT_SOURCE, NULL
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record
from node.cluster.quorum.lookup import LookupResult
from node.migration.cleanup import MigrationCleanup
from node.migration.client_deletes import ClientDeleter
from node.migration.copy_annotations import annotations_after_copy, mark_client_modified
from node.migration.importer import VersionImporter
from node.migration.job import MigrationJob, mark_ending
from node.migration.job_store import JobStore
from node.migration.merged_listing import MergedListing
from node.migration.minio_drives.drive_source import UnreadableOriginal
from node.migration.on_demand_copy import OnDemandCopier, OnDemandCopyPlan
from node.migration.source import SourceChanged
from node.migration.source_metadata import headers_for_copy
from node.migration.source_versions import SourceVersion
from node.migration.stand_ins import is_blocking_marker, is_placeholder
from node.services.encryption import check_customer_key
from node.services.objects.store import ObjectStore
from node.services.objects.use_cases.base import SourceCheck
from node.services.objects.version_reader import resolve_range

# Larger objects are streamed from the source while they are copied.
STREAM_ABOVE_BYTES = 16 * MIB
_SOURCE_READ_ATTEMPTS = 5  # each failed one means that a client has changed the key at the source
type StreamFromSource[T] = Callable[[OnDemandCopyPlan], Awaitable[T]]


class _Needs(Enum):
    """What a request needs of a version."""

    DATA = auto()
    DESCRIPTION = auto()  # which the source can give
    RECORD = auto()  # here, to change it


class ReadThroughStore(ObjectStore):
    """The object store that clients use: it falls back to the source for buckets that are being migrated."""

    def __init__(
        self,
        local: ObjectStore,
        job_store: JobStore,
        importer: VersionImporter,
        fetcher: OnDemandCopier,
        cleanup: MigrationCleanup,
    ) -> None:
        super().__init__(**local.components_for(ObjectStore))
        self._local = local
        self._job_store = job_store
        self._importer = importer
        self._cleanup = cleanup
        self._fetcher = fetcher
        self._listing = MergedListing(local, job_store, importer, fetcher)
        self._deleter = ClientDeleter(local, job_store, importer, fetcher)

    async def _is_migrating(self, bucket: str, deadline: float) -> bool:
        info = self.buckets.cache.get_cached_unless_invalidated(bucket)
        if info is None:
            try:
                info = await self.buckets.get(bucket, deadline=deadline)
            except NoSuchBucket:
                return False
        return MIGRATION in info.settings

    async def _prefetch_if_conditional_write(
        self, bucket: str, key: str, conditions: Conditions, deadline: float
    ) -> None:
        """Conditions also apply to a current version that exists only at the source."""
        if conditions and await self._is_migrating(bucket, deadline):
            await self._fetcher.ensure_record(bucket, key, "", deadline=deadline)

    async def _run_with_source_fallback[T](
        self,
        bucket: str,
        key: str,
        version: str,
        attempt: Callable[[], Awaitable[T]],
        deadline: float,
        stream: StreamFromSource[T] | None = None,
        needs: _Needs = _Needs.DATA,
    ) -> T:
        """Calls `attempt`, and again after fetching what it `needs`. `stream` serves a version from the source."""
        try:
            return await attempt()
        except LatestIsDeleteMarker, IsDeleteMarker:
            await self._raise_if_blocking_marker(bucket, key, version, deadline)
            raise
        except NoSuchKey, NoSuchVersion, DataAtSource:
            if not await self._is_migrating(bucket, deadline):
                raise
        if needs is _Needs.RECORD:
            await self._fetcher.ensure_record(bucket, key, version, deadline=deadline)
            return await attempt()
        for _attempt in range(_SOURCE_READ_ATTEMPTS):
            plan = await self._fetcher.plan_copy_if_missing(bucket, key, version, deadline=deadline)
            if plan is None:
                return await attempt()
            is_small_read = needs is _Needs.DATA and plan.version.size <= STREAM_ABOVE_BYTES
            if stream is None or (is_small_read and not plan.reads_source):
                await self._fetcher.copy_and_wait(bucket, plan, deadline=deadline)
                with suppress(NoSuchKey, NoSuchVersion, DataAtSource):
                    return await attempt()
                continue
            _raise_if_delete_marker(plan, version)
            try:
                with suppress(SourceChanged):
                    return await stream(plan)
            except UnreadableOriginal:
                # It may just have been reclaimed.
                with suppress(NoSuchKey, NoSuchVersion, DataAtSource):
                    return await attempt()
                raise
        raise Unavailable(f"{key} keeps changing at the source")

    async def _raise_if_blocking_marker(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> None:
        """Raises what a read would raise without the marker."""
        if version in ("", NULL) and await self._is_migrating(bucket, deadline):
            found = await self._local.find_version(bucket, key, version, deadline=deadline)
            if is_blocking_marker(found):
                raise NoSuchVersion(key=key, VersionId=version) if version else NoSuchKey(key=key)

    def _record_as_if_copied(self, plan: OnDemandCopyPlan, existing: Record) -> Record:
        system = existing.system | self._importer.build_copy_origin_metadata(plan.version)
        record = records.replace(existing, headers=headers_for_copy(existing), system=system)
        if (own := plan.placeholder) is None:
            return record
        system = annotations_after_copy(system | own.system)
        return records.replace(record, tags=own.tags, owner=own.owner, system=system)

    async def _read_range_of_copy(
        self, bucket: str, version: SourceVersion, start: int, end: int
    ) -> bytes | None:
        try:
            reader = await self._local.get(
                bucket,
                version.key,
                version=NULL if version.is_null_version else version.sort_key,
                byte_range=ByteRange(first=start, last=end - 1),
                deadline=self._local.cluster.clock.monotonic() + MIGRATION_DEADLINE_S,
            )
        except ClientError, DataAtSource:
            return None
        try:
            if (reader.record.etag, reader.record.mtime_ns) != (version.etag, version.mtime_ns):
                return None
            return b"".join([bytes(chunk) async for chunk in reader.chunks()])
        finally:
            await reader.close()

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
            record = await self._local.head(
                bucket, key, version=version, conditions=conditions, deadline=deadline
            )
            if AT_SOURCE in record.system:  # only the source knows its parts and its encryption
                raise DataAtSource()
            return record

        async def stream(plan: OnDemandCopyPlan) -> Record:
            record = self._record_as_if_copied(plan, await plan.source.fetch_metadata(plan.version))
            check_read_preconditions(record, conditions)
            return record

        return await self._run_with_source_fallback(
            bucket, key, version, attempt, deadline, stream, _Needs.DESCRIPTION
        )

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

        async def attempt_part() -> ObjectReader:
            try:
                return await attempt()
            except InvalidPartNumber:  # a placeholder has no parts
                record = await self._local.find_version(bucket, key, version, deadline=deadline)
                if is_placeholder(record):
                    raise DataAtSource() from None
            return await attempt()

        async def stream(plan: OnDemandCopyPlan) -> ObjectReader:
            if not plan.reads_source:
                self._fetcher.start_copy(bucket, plan)
            reading = await plan.source.open(plan.version)
            reading.record = self._record_as_if_copied(plan, reading.record)
            reading.read_copy = partial(self._read_range_of_copy, bucket, plan.version)
            check_read_preconditions(reading.record, conditions)
            check_customer_key(reading.record, customer_key)
            if part_number is not None:
                parts = await plan.source.fetch_parts(plan.version)
                parts = parts or (Part(1, plan.version.size, b"", 1),)
                reading.record = records.replace(reading.record, parts=parts)
            return reading.slice(*resolve_range(reading.record, byte_range, part_number))

        read = attempt if part_number is None else attempt_part
        return self._run_with_source_fallback(bucket, key, version, read, deadline, stream)

    async def list_objects(
        self, bucket: str, request: ListRequest = FIRST_PAGE, *, deadline: float
    ) -> ObjectListing:
        if job := await self._get_job_for_listing(bucket, request, deadline):
            return await self._listing.list_objects(job, request, deadline)
        return await self._local.list_objects(bucket, request, deadline=deadline)

    async def list_versions(
        self, bucket: str, request: ListRequest = FIRST_PAGE, *, deadline: float
    ) -> VersionListing:
        if job := await self._get_job_for_listing(bucket, request, deadline):
            return await self._listing.list_versions(job, request, deadline)
        return await self._local.list_versions(bucket, request, deadline=deadline)

    async def _get_job_for_listing(
        self, bucket: str, request: ListRequest, deadline: float
    ) -> MigrationJob | None:
        if request.limit <= 0 or not await self._is_migrating(bucket, deadline):
            return None
        return await self._fetcher.get_job(bucket, deadline=deadline)

    # ---- writing and deleting -------------------------------------------------------------------
    async def _find_copy_source(
        self, bucket: str, key: str, version: str, check: SourceCheck, deadline: float
    ) -> LookupResult:
        async def find() -> LookupResult:
            found = await self.reader.find(bucket, key, version, inline=True, deadline=deadline)
            if is_placeholder(found.record):
                raise DataAtSource()
            return found

        if await self._is_migrating(bucket, deadline):
            await check(await self.head(bucket, key, version=version, deadline=deadline))
        return await self._run_with_source_fallback(bucket, key, version, find, deadline)

    async def update_object_lock_state(
        self,
        bucket: str,
        key: str,
        change: Callable[[ObjectLockState], ObjectLockState],
        *,
        aspect: Subresource,
        version: str = "",
        incoming: IncomingChange | None = None,
        deadline: float,
    ) -> ObjectLockState:
        def protect() -> Awaitable[ObjectLockState]:
            return self._local.update_object_lock_state(
                bucket,
                key,
                change,
                aspect=aspect,
                version=version,
                incoming=incoming,
                deadline=deadline,
            )

        return await self._run_with_source_fallback(
            bucket, key, version, protect, deadline, needs=_Needs.RECORD
        )

    async def update_metadata(
        self,
        bucket: str,
        key: str,
        change: Callable[[Record], Record],
        *,
        version: str = "",
        sets_tags: bool = False,
        incoming: IncomingChange | None = None,
        deadline: float,
    ) -> Record:
        """Marks the record as changed by a client, so that later changes at the source do not overwrite it."""

        def changed(existing: Record) -> Record:
            record = change(existing)
            return records.replace(record, system=mark_client_modified(record.system))

        own = changed if await self._is_migrating(bucket, deadline) else change
        update = partial(
            self._local.update_metadata,
            bucket,
            key,
            own,
            version=version,
            sets_tags=sets_tags,
            incoming=incoming,
            deadline=deadline,
        )
        return await self._run_with_source_fallback(
            bucket, key, version, update, deadline, needs=_Needs.RECORD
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
        if await self._is_migrating(bucket, deadline):
            one = DeleteRequest(
                key=key, version=version, conditions=conditions, bypass_governance=bypass_governance
            )
            return await self._deleter.delete(bucket, one, system, deadline=deadline)
        return await self._local.delete(
            bucket,
            key,
            version=version,
            conditions=conditions,
            bypass_governance=bypass_governance,
            system=system,
            deadline=deadline,
        )

    async def delete_batch(
        self, bucket: str, deletions: Sequence[DeleteRequest], *, deadline: float
    ) -> list[DeleteResult]:
        if await self._is_migrating(bucket, deadline):
            return await self._deleter.delete_batch(bucket, deletions, deadline=deadline)
        return await self._local.delete_batch(bucket, deletions, deadline=deadline)

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        job = await self._job_store.read(bucket, deadline=deadline)
        if job is not None and job.is_takeover:
            await self._end_takeover_if_empty(job, deadline)
            try:
                await super().delete_bucket(bucket, deadline=deadline)
                return
            except CodedError as error:  # the job's own cleanup writes the bucket once more
                if error.code != "OperationAborted":
                    raise
        elif await self._is_migrating(bucket, deadline):  # its source may still get objects
            raise CodedError(
                "OperationAborted",
                f"The bucket is being migrated. Run `holdfast migrate finish {bucket}` first.",
            )
        await super().delete_bucket(bucket, deadline=deadline)

    async def _end_takeover_if_empty(self, job: MigrationJob, deadline: float) -> None:
        """Ends it as `finish --force` does, so MinIO's files stay. No original can appear after the check."""
        bucket = job.bucket
        if not job.ends:
            request = ListRequest(limit=1)
            while True:
                page = await self.list_versions(bucket, request, deadline=deadline)
                if page.versions:
                    raise BucketNotEmpty(bucket=bucket)
                if not page.next_key:
                    break
                request = ListRequest(after=page.next_key, limit=1)
            await self._job_store.update(bucket, mark_ending, deadline=deadline)
        await self._cleanup.release_bucket(bucket, lambda: deadline)


def _raise_if_delete_marker(plan: OnDemandCopyPlan, requested_version: str) -> None:
    """Raises what a read of the marker's copy would raise."""
    found = plan.version
    if found.is_marker:
        if requested_version:
            raise IsDeleteMarker(found.version or NULL)
        raise LatestIsDeleteMarker(found.key, found.version or NULL)
