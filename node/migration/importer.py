"""Writes source versions into local buckets, keeping their timestamps and order and never replacing client writes.

In a versioned bucket, the id of a version determines its position (node.services.objects.versions). In an unversioned
bucket, a copy is written only if no client has written the key. To detect client deletes too, `delete_and_block_recopy`
leaves a blocking marker, which clients never see. Quotas do not apply to copies.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Required, TypedDict, Unpack
from uuid import UUID

from node.base.config.feature_levels import SOURCE_NAMES
from node.base.errors import CodedError, PreconditionFailed
from node.base.model.buckets import MIGRATION, BucketInfo
from node.base.model.conditions import Condition, Confirm, build_write_condition
from node.base.model.encryption import CONTEXT, KEY_ID, METHOD, SEALS, WRAPPED
from node.base.model.objects import NO_CONDITIONS, Conditions
from node.base.model.replication import ReplicaOrigin, replica_origin_of, with_replica_origin
from node.base.model.versions import (
    NULL,
    ORIGIN,
    SHOWS_SOURCE_ID,
    SOURCE_ID,
    VERSIONING,
    is_foreign_version_id,
    sort_key_of,
    sort_key_suffix,
)
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.coordinator import RecordFactory
from node.migration.job_store import JobStore
from node.migration.source_versions import SourceVersion, version_id_suffix
from node.services.buckets.quota import QuotaEnforcer
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale, with_bucket_generation
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.store import ObjectStore
from node.services.objects.use_cases.deleting import DeleteOperations
from node.services.objects.use_cases.multipart_uploads import MultipartOperations
from node.services.objects.use_cases.writing import WriteOperations
from node.services.objects.version_names import KeyLocation

# Record annotations, in addition to those in node.base.model.versions.
RETURNED = "returned"  # id suffix and time at the source, after a copy back
RETURNED_ID = "returned-id"  # the id of that version
LOST = "lost"  # attributes that could not be kept, one per line
ETAG = "source-etag"  # until the commit: the ETag to store instead of the computed one
_OF_DATA = frozenset(
    {METHOD, WRAPPED, KEY_ID, CONTEXT, SEALS, SOURCE_ID, LOST, "upload_id", "checksum_type"}
)


class SupersededByClient(PreconditionFailed):
    """A client has written or deleted the key in this cluster, so the source's version is not copied."""


@dataclass(frozen=True, slots=True)
class CopyOrigin:
    """The source version that a local version is a copy of."""

    mark: str
    etag: str
    mtime_ns: int


def read_copy_origin(record: Record) -> CopyOrigin | None:
    """Returns None for a version that a client wrote, or whose metadata a client changed."""
    if ORIGIN not in record.system:
        return None
    mark, _, mtime_ns = record.system.get(RETURNED, "").partition(" ")
    if not mark:
        return CopyOrigin(version_id_suffix(record), record.system[ORIGIN], record.mtime_ns)
    return CopyOrigin(mark, record.system[ORIGIN], int(mtime_ns))


def mark_copied_back(record: Record, there: SourceVersion) -> Record:
    """Annotates a version that was copied back, so that it follows changes at the source from now on."""
    note = {
        ORIGIN: there.etag,
        RETURNED: f"{there.id_suffix} {there.mtime_ns}",
        RETURNED_ID: "" if there.is_null_version else there.version,
    }
    return records.replace(record, system={**record.system, **note})


def mark_client_modified(system: Mapping[str, str]) -> dict[str, str]:
    """Returns the annotations after a client's metadata change, which changes at the source must not overwrite."""
    kept = {name: text for name, text in system.items() if name != ORIGIN}
    return {SOURCE_ID: "", **kept} if ORIGIN in system else kept  # the source's id keeps working


def source_version_id(record: Record) -> str:
    """Returns the id that a copy has at the source, or "" for the null version.

    A copy made by release 0.1.0 has only its id suffix, which gives the id if that was a UUID.
    """
    if RETURNED_ID in record.system:
        return record.system[RETURNED_ID]
    mark = record.system.get(RETURNED, "").partition(" ")[0]
    if not mark and (source_id := record.system.get(SOURCE_ID)):
        return source_id
    uuid = UUID(mark or version_id_suffix(record))
    return str(uuid) if uuid.int and record.version_id else ""


def is_copy_by_older_release(record: Record) -> bool:
    """Returns whether a copy was made without encryption, exact parts and checksums. The repair task corrects it."""
    system = record.system
    is_copy = record.kind == RecordKind.OBJECT and ORIGIN in system and RETURNED not in system
    return is_copy and SOURCE_ID not in system


def mark_old_copy_as_checked(record: Record, one: SourceVersion) -> Record:
    """Returns an outdated copy that was found to lack nothing, so that it is not examined again."""
    if not is_copy_by_older_release(record) or record.mtime_ns != one.mtime_ns:
        return record
    source_id = "" if one.is_null_version else one.version
    return records.replace(record, system={**record.system, SOURCE_ID: source_id})


def attributes_lost_in_copy(record: Record) -> tuple[str, ...]:
    return tuple(record.system.get(LOST, "").splitlines())


def _apply_source_etag(record: Record) -> Record:
    """Applies the annotation ETAG. Each part keeps the MD5 of its data."""
    if ETAG not in record.system:
        return record
    system = dict(record.system)
    return records.replace(record, etag=system.pop(ETAG), system=system)


class _CommitOptions(TypedDict, total=False):
    shards: Mapping[int, bytes] | None
    staged: frozenset[int] | None
    condition: Condition | None
    confirm: Confirm | None
    skip_absent: bool
    deadline: Required[float]


class _ImportCommitter(ObjectCommitter):
    """Commits a version that was copied from the source, unless that would replace a client's write."""

    def __init__(self, local: ObjectStore, job_store: JobStore) -> None:
        super().__init__(local.buckets, local.writer, local.versions)
        self._job_store = job_store

    async def commit(
        self,
        view: SetView,
        info: BucketInfo,
        key: str,
        make: RecordFactory,
        **options: Unpack[_CommitOptions],
    ) -> Record | None:
        replica, deadline = replica_origin_of(make(ep.ZERO, ep.ZERO)), options["deadline"]
        if replica is None:
            return await super().commit(view, info, key, make, **options)
        placed = KeyLocation(view, info.name, key)

        async def attempt(known: BucketInfo) -> Record | None:
            await self._refuse_if_ended(known, deadline)
            current = with_bucket_generation(known, make)
            return await self._write(placed, known, current, replica, options)

        # While the data was copied, versioning may have been enabled, or the bucket deleted and created again.
        info = await self._buckets.get(info.name, deadline=deadline)
        return await retry_if_bucket_stale(self._buckets, info, attempt, deadline=deadline)

    async def _write(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        make: RecordFactory,
        replica: ReplicaOrigin,
        options: _CommitOptions,
    ) -> Record | None:
        def exact(epoch: bytes, base: bytes) -> Record:
            return _apply_source_etag(make(epoch, base))

        if VERSIONING in info.settings:
            return await self._versions.write_new_version(
                placed,
                info,
                exact,
                shards=options.get("shards"),
                staged=options.get("staged"),
                condition=options.get("condition"),
                confirm=options.get("confirm"),
                check_replica=self._refuse_if_deleted,
                deadline=options["deadline"],
            )

        def only_ours(there: Record | None) -> None:
            if there is None:
                return
            if ORIGIN not in there.system:
                raise SupersededByClient()
            has_versions = there.version_id or replica.version_id_or_null != NULL
            if has_versions and sort_key_of(there) < replica.version_id:
                raise CodedError(
                    "InvalidBucketState",
                    "the bucket here has no versioning, so it can hold only the newest version",
                )

        options = options | {"condition": only_ours}
        return await self._writer.write(
            placed.view,
            (placed.bucket, placed.key),
            lambda epoch, base: with_replica_origin(exact(epoch, base), replica),
            former=placed.previous_erasure_set,
            **options,
        )

    async def _refuse_if_ended(self, info: BucketInfo, deadline: float) -> None:
        """After the end of a migration, nothing records what clients have deleted."""
        if MIGRATION not in info.settings:
            job = await self._job_store.read(info.name, deadline=deadline)
            if job is None or job.ends:
                raise SupersededByClient()

    async def _refuse_if_deleted(
        self, placed: KeyLocation, replica: ReplicaOrigin, deadline: float
    ) -> None:
        """A client may have deleted the version since the copy was planned.

        The client records that before it deletes, and a delete after this check makes the drives refuse the copy.
        """
        suffix = sort_key_suffix(replica.version_id)
        if await self._job_store.has_client_deleted(
            placed.bucket, placed.key, suffix, deadline=deadline
        ):
            raise SupersededByClient()


class _DataReplacingCommitter(ObjectCommitter):
    """Replaces the data of the migrated version `old`, keeping its id, time, tags, ACL and Object Lock state."""

    def __init__(self, local: ObjectStore, old: Record) -> None:
        super().__init__(local.buckets, local.writer, local.versions)
        self._old = old

    async def commit(
        self,
        view: SetView,
        info: BucketInfo,
        key: str,
        make: RecordFactory,
        **options: Unpack[_CommitOptions],
    ) -> Record | None:
        def rewritten(epoch: bytes, base: bytes, stored: Record) -> Record:
            new = make(epoch, base)
            replica = replica_origin_of(new)
            assert replica is not None
            new = _apply_source_etag(with_replica_origin(new, replica))
            data = {n: text for n, text in new.system.items() if n in _OF_DATA}
            rest = {n: text for n, text in stored.system.items() if n not in _OF_DATA}
            return records.replace(
                new,
                # Drives refuse the generation from before a change of settings. Older versions have none.
                bucket_generation=info.generation if stored.bucket_generation else 0,
                version_id=stored.version_id,
                mtime_ns=stored.mtime_ns,
                owner=stored.owner,
                tags=stored.tags,
                system=rest | data,
            )

        return await self._versions.rewrite_version(
            KeyLocation(view, info.name, key),
            info,
            self._old,
            rewritten,
            shards=options.get("shards"),
            staged=options.get("staged"),
            deadline=options["deadline"],
        )


class _UnlimitedQuotas(QuotaEnforcer):
    async def admit_write(self, *_: object, **__: object) -> None:
        """Admits every write."""


@dataclass(kw_only=True, eq=False, repr=False)
class _ImportOperations(WriteOperations, MultipartOperations, DeleteOperations):
    """The groups of operations that an import needs."""


class VersionImporter(_ImportOperations):
    """Writes versions from the migration source, keeping their ids and times and ignoring quotas."""

    def __init__(
        self, local: ObjectStore, job_store: JobStore, commits: ObjectCommitter | None = None
    ) -> None:
        self._local = local
        self._job_store = job_store
        commits = commits or _ImportCommitter(local, job_store)
        quotas = _UnlimitedQuotas(local.usage_reader, local.cluster.clock)
        components = local.components_for(_ImportOperations)
        components.update(commits=commits, quotas=quotas)
        super().__init__(**components)

    @property
    def preserves_source_ids(self) -> bool:
        """Whether copies may carry the source's version id and an ETag that is not an MD5.

        An older node would refuse that id, and would send that ETag to a replication target as Content-MD5.
        """
        return self._local.cluster.supports_feature_level(SOURCE_NAMES)

    def build_copy_origin_metadata(self, version: SourceVersion) -> dict[str, str]:
        found = {
            ORIGIN: version.etag,
            SOURCE_ID: "" if version.is_null_version else version.version,
        }
        if is_foreign_version_id(version.version) and self.preserves_source_ids:
            found[SHOWS_SOURCE_ID] = ""
        return found

    def for_replacing_data_of(self, old: Record) -> VersionImporter:
        return VersionImporter(
            self._local, self._job_store, _DataReplacingCommitter(self._local, old)
        )

    async def delete_and_block_recopy(
        self, bucket: str, key: str, *, conditions: Conditions = NO_CONDITIONS, deadline: float
    ) -> Record:
        """Deletes a key in an unversioned bucket and blocks later copies of it. Returns the same as `delete`."""
        local = self._local
        info = await local.buckets.get(bucket, deadline=deadline)
        now_ns = await local.cluster.trusted_clock.make_timestamp_ns()

        def make(epoch: bytes, base: bytes) -> Record:
            gone = records.new_tombstone(epoch, base, now_ns, info.generation)
            return records.replace(gone, kind=RecordKind.MARKER)

        view = local.cluster.set_for_key(bucket, key)
        written = await local.commits.commit(
            view, info, key, make, condition=build_write_condition(conditions), deadline=deadline
        )
        assert written is not None
        return records.replace(written, kind=RecordKind.TOMBSTONE)
