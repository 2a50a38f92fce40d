"""Commits the records of copied versions, without ever replacing a client's write.

In a versioned bucket, the id of a version determines its position (node.services.objects.versions). In an unversioned
bucket, a copy is written only if no client has written or deleted the key. A version that has a placeholder keeps that
record, and gets the data.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Required, TypedDict, Unpack

from node.base.errors import CodedError, PreconditionFailed
from node.base.model.buckets import MIGRATION, BucketInfo
from node.base.model.conditions import Condition, Confirm
from node.base.model.encryption import CONTEXT, KEY_ID, METHOD, SEALS, WRAPPED
from node.base.model.replication import ReplicaOrigin, replica_origin_of, with_replica_origin
from node.base.model.versions import (
    NULL,
    ORIGIN,
    SOURCE_ID,
    VERSIONING,
    sort_key_of,
    sort_key_suffix,
)
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.coordinator import RecordFactory
from node.migration.copy_annotations import ETAG, LOST, annotations_after_copy
from node.migration.job_store import JobStore
from node.migration.source import SourceChanged
from node.migration.stand_ins import is_placeholder
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale, with_bucket_generation
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.store import ObjectStore
from node.services.objects.version_names import KeyLocation

_OF_DATA = frozenset(
    {METHOD, WRAPPED, KEY_ID, CONTEXT, SEALS, SOURCE_ID, LOST, "upload_id", "checksum_type"}
)


class SupersededByClient(PreconditionFailed):
    """A client has written or deleted the key in this cluster, so the source's version is not copied."""


def _apply_source_etag(record: Record) -> Record:
    """Applies the annotation ETAG. Each part keeps the MD5 of its data."""
    if ETAG not in record.system:
        return record
    system = dict(record.system)
    return records.replace(record, etag=system.pop(ETAG), system=system)


def _is_placeholder_of(there: Record, copy: Record, replica: ReplicaOrigin) -> bool:
    """The source may have overwritten its null version since the placeholder was written."""
    is_same = there.mtime_ns == replica.mtime_ns and there.etag == copy.system[ORIGIN]
    return is_same and is_placeholder(there)


class _KeyHasRecord(PreconditionFailed):
    def __init__(self, record: Record) -> None:
        super().__init__()
        self.record = record


class _CommitOptions(TypedDict, total=False):
    shards: Mapping[int, bytes] | None
    staged: frozenset[int] | None
    condition: Condition | None
    confirm: Confirm | None
    skip_absent: bool
    deadline: Required[float]


class ImportCommitter(ObjectCommitter):
    """Commits a version that was copied from the source, unless that would replace a client's write."""

    def __init__(self, local: ObjectStore, job_store: JobStore) -> None:
        super().__init__(local.buckets, local.writer, local.versions)
        self._local = local
        self._job_store = job_store

    async def commit(
        self,
        view: SetView,
        info: BucketInfo,
        key: str,
        make: RecordFactory,
        **options: Unpack[_CommitOptions],
    ) -> Record | None:
        new, deadline = make(ep.ZERO, ep.ZERO), options["deadline"]
        replica = replica_origin_of(new)
        if replica is None:
            return await super().commit(view, info, key, make, **options)
        placed = KeyLocation(view, info.name, key)

        async def attempt(known: BucketInfo) -> Record | None:
            await self._refuse_if_ended(known, deadline)
            current = with_bucket_generation(known, make)
            found = await self._write(placed, known, current, replica, options)
            if is_placeholder(new) or not is_placeholder(found):
                return found
            if not _is_placeholder_of(found, new, replica):
                raise SourceChanged()
            filler = DataReplacingCommitter(self._local, found)
            return await filler.commit(view, known, key, current, **options)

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
        """Returns the new record, or the placeholder or the earlier copy that the version has."""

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

        new = make(ep.ZERO, ep.ZERO)

        def only_ours(there: Record | None) -> None:
            if there is None:
                return
            if is_placeholder(new) or _is_placeholder_of(there, new, replica):
                raise _KeyHasRecord(there)
            if ORIGIN not in there.system:
                raise SupersededByClient()
            has_versions = there.version_id or replica.version_id_or_null != NULL
            if has_versions and sort_key_of(there) < replica.version_id:
                raise CodedError(
                    "InvalidBucketState",
                    "the bucket here has no versioning, so it can hold only the newest version",
                )

        options = options | {"condition": only_ours}
        try:
            return await self._writer.write(
                placed.view,
                (placed.bucket, placed.key),
                lambda epoch, base: with_replica_origin(exact(epoch, base), replica),
                former=placed.previous_erasure_set,
                **options,
            )
        except _KeyHasRecord as found:
            return found.record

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


class DataReplacingCommitter(ObjectCommitter):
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
            if is_placeholder(self._old) and not is_placeholder(stored):
                raise SupersededByClient()  # or by a concurrent copy, which aborts this one's upload
            new = make(epoch, base)
            replica = replica_origin_of(new)
            assert replica is not None
            new = _apply_source_etag(with_replica_origin(new, replica))
            data = {n: text for n, text in new.system.items() if n in _OF_DATA}
            kept = annotations_after_copy(stored.system)
            rest = {n: text for n, text in kept.items() if n not in _OF_DATA}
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
