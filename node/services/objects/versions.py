"""Object versioning: stores and deletes the current and noncurrent versions of a key.

A key has one register, so its current version is linearizable. A write first saves the current version as a
noncurrent record for the same data, and then replaces it. A version can therefore exist under both names, briefly or
after a power failure, but never under neither: readers check the key, the noncurrent record and the key again, and
listings show it once. Deleting the current version promotes the newest noncurrent one. Each step is fenced
(node.services.objects.version_records), and a request that was overtaken starts again.

A version id defines the order. It starts with the write time in microseconds, or with the previous version's time
plus one if the clock is behind. Replicas keep their ids, so one that is older than the current version becomes
noncurrent immediately, and two clusters that replicate to each other reach the same order (decision 0022). A key
has at most one null version, which has no id and is written while versioning is not enabled.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

from node.base.errors import (
    ClientError,
    HoldfastError,
    LockContended,
    OutcomeUnknown,
    PlacementChanged,
    PreconditionFailed,
)
from node.base.limits import COMMIT_ATTEMPTS, SYNC_BUDGET_S
from node.base.model.buckets import BucketInfo
from node.base.model.conditions import (
    ConcurrentWrite,
    Condition,
    Confirm,
    build_unchanged_condition,
)
from node.base.model.object_lock_rules import with_default_retention
from node.base.model.replication import (
    ReplicaOrigin,
    mark_replication_pending,
    replica_origin_of,
    with_replica_origin,
)
from node.base.model.versions import (
    ENABLED,
    NULL_SORT_KEY,
    VERSIONING,
    is_object_or_delete_marker,
    next_version_id,
    sort_key_of,
    version_id_or_null,
)
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster
from node.cluster.quorum.coordinator import RecordFactory, WriteCoordinator
from node.cluster.quorum.group_commit import GroupCommitter
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.objects.metadata_committer import MetadataCommitter
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_names import KeyLocation, version_lock_resource
from node.services.objects.version_records import VersionRecords
from node.services.repair.relocate import KeyRelocator

# Takes (version, is_current) and raises ClientError if the version must not be deleted.
DeleteCheck = Callable[[Record, bool], Awaitable[None]]
# Takes (key, replica, deadline) once the commit is fenced, and raises ClientError if the replica must not be stored.
ReplicaCheck = Callable[[KeyLocation, ReplicaOrigin, float], Awaitable[None]]


def next_version_record_factory(
    make: RecordFactory,
    info: BucketInfo,
    key: str,
    existing: Record | None,
    replica: ReplicaOrigin | None = None,
) -> RecordFactory:
    """Wraps `make` to build the version that follows `existing`. A tombstone becomes a delete marker."""
    enabled = info.settings.get(VERSIONING) == ENABLED

    def make_version(epoch: bytes, base: bytes) -> Record:
        record = make(epoch, base)
        if replica is None or not replica.exact:
            record = with_default_retention(record, info.settings)
        sort_key = next_version_id(epoch, record.mtime_ns, existing)
        record = records.replace(
            record,
            kind=RecordKind.MARKER if record.kind == RecordKind.TOMBSTONE else record.kind,
            version_id=sort_key if enabled else "",
            system=record.system if enabled else {**record.system, NULL_SORT_KEY: sort_key},
            bucket_generation=info.generation,
        )
        if replica is not None:
            return with_replica_origin(record, replica)
        return mark_replication_pending(record, info.settings, key) if enabled else record

    return make_version


class VersionStore:
    """Writes and deletes versions in buckets whose versioning is enabled or suspended."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        group_committer: GroupCommitter,
        finder: VersionFinder,
        shared_data: MetadataCommitter,
        relocator: KeyRelocator,
    ) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._writer = writer
        self._finder = finder
        self.open_records = partial(
            VersionRecords, cluster, lookup, writer, group_committer, shared_data, relocator
        )

    async def write_new_version(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        make: RecordFactory,
        *,
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        condition: Condition | None = None,
        confirm: Confirm | None = None,
        check_replica: ReplicaCheck | None = None,
        replaces_null: bool = False,
        deadline: float,
    ) -> Record:
        """Commits a new current version and keeps the previous one. See `WriteCoordinator.write` for the arguments.

        With `replaces_null`, a null replica takes the place of the key's null version. `condition` must then ensure
        that the replica is newer than the current version.
        """
        replica = replica_origin_of(make(ep.ZERO, ep.ZERO))
        prepared: LookupResult | None = None  # the current record, if it came with the lock
        # A replica has its own version id, even if versioning has been suspended since.
        enabled = info.settings.get(VERSIONING) == ENABLED if replica is None else not replaces_null
        stored = self.open_records(placed, info, deadline)

        async def confirm_all() -> None:
            if replica is not None and check_replica is not None:
                await check_replica(placed, replica, deadline)
            if confirm is not None:
                await confirm()

        async def write(key: bytes, make_version: RecordFactory, token: bytes = b"") -> Record:
            """Replaces the record that `token` is for, or without one, creates it."""
            written = await self._writer.write(
                placed.view,
                records.split_catalog_key(key),
                make_version,
                shards=shards,
                staged=staged,
                condition=None if token else build_unchanged_condition(None),
                confirm=None if token else partial(confirm_creation, key),
                token=token,
                former=placed.previous_erasure_set,
                deadline=deadline,
            )
            assert written is not None
            return written

        async def confirm_creation(key: bytes) -> None:
            if replica is not None and key != placed.catalog_key:
                await stored.keep_noncurrent(with_replica_origin(make(ep.ZERO, ep.ZERO), replica))
            await confirm_all()

        async def attempt(is_retry: bool) -> Record:
            current = await stored.read() if is_retry or prepared is None else prepared
            existing = current.record if is_object_or_delete_marker(current.record) else None
            if (
                replica is not None
                and enabled
                and (known := await self._find_replica(stored, replica))
            ):
                return known
            if condition is not None:
                condition(existing)
            make_version = next_version_record_factory(make, info, placed.key, existing, replica)
            if existing is None:
                if current is not prepared or not current.is_safe_to_overwrite:
                    return await write(current.key, make_version)
                await confirm_all()
                return await write(current.key, make_version, current.highest_epoch)
            if replica is not None and sort_key_of(existing) < replica.version_id:
                async with self._keeping_newest_current(stored):
                    key = placed.noncurrent_catalog_key(replica.version_id)
                    return await write(key, _without_bucket_generation(make_version))
            is_kept = enabled or bool(existing.version_id)
            # A retry fences the key, because a drive that the read left out may have a higher epoch.
            token = await stored.take_token(current, exclusive=is_retry or not is_kept)
            await confirm_all()
            replaced = []
            if is_kept:
                await self._save_current(stored, current, token)
                if not enabled:
                    replaced = await self._finder.list_null_version_keys(placed, deadline)
            else:
                own = placed.noncurrent_catalog_key(sort_key_of(existing))
                await stored.delete_under_token(own, token)
            written = await write(current.key, make_version, token)
            # If this fails, the new null version hides the old one until `_delete_replaced_null_versions`.
            with suppress(HoldfastError):
                for key in replaced:
                    await stored.delete_noncurrent(key)
            return written

        if placed.previous_erasure_set is not None:  # the record may still be there
            async with self.lock_key(placed, deadline):
                return await _retry_if_overtaken(attempt)
        locks, view, key = self._writer.locks, placed.view, placed.catalog_key
        name = placed.bucket, placed.key
        locked = await locks.acquire(
            view, key, name, True, deadline, resource=version_lock_resource(*name)
        )
        try:
            prepared = self._lookup.evaluate_key_states(view, key, locked.states)
            return await _retry_if_overtaken(attempt)
        finally:
            locks.unlock_on_all_servers(locked)

    async def _find_replica(self, stored: VersionRecords, replica: ReplicaOrigin) -> Record | None:
        """Returns the replica if an earlier request has stored it, and finishes that request."""
        known = await self._finder.find(
            stored.placed, replica.version_id_or_null, inline=False, deadline=stored.deadline
        )
        if known is None:
            return None
        if known.key != stored.placed.catalog_key:
            await self._make_newest_current(stored)
        return known.record

    @asynccontextmanager
    async def _keeping_newest_current(self, stored: VersionRecords) -> AsyncIterator[None]:
        """Wraps the write of a late replica, during which the newer versions may be deleted."""
        is_written = False
        try:
            yield
            is_written = True
            await self._make_newest_current(stored)
        except BaseException as error:
            if is_written or not isinstance(error, ClientError):
                self._cluster.spawn_task(self._make_newest_current_later(stored))
            if is_written and isinstance(error, HoldfastError):
                raise OutcomeUnknown(f"the version is stored, but not ordered: {error}") from error
            raise

    async def _make_newest_current_later(self, stored: VersionRecords) -> None:
        deadline = self._cluster.clock.monotonic() + SYNC_BUDGET_S
        with suppress(HoldfastError):  # the sender's retry repeats it
            async with self.lock_key(stored.placed, deadline):
                await self._make_newest_current(replace(stored, deadline=deadline))

    async def _make_newest_current(self, stored: VersionRecords) -> None:
        async def attempt(_is_retry: bool) -> None:
            current = await stored.read()
            # This also stops a delete that looked for a successor before the replica arrived.
            token = await stored.take_token(current, exclusive=True)
            newest = await self._find_newest_noncurrent(stored)
            if newest is None or newest.record is None:
                return
            if is_object_or_delete_marker(current.record):
                if sort_key_of(current.record) <= sort_key_of(newest.record):
                    return
                await self._save_current(stored, current, token)
            await self._promote(stored, newest, token)

        await _retry_if_overtaken(attempt)

    async def rewrite_version(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        old: Record,
        make: Callable[[bytes, bytes, Record], Record],
        *,
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        deadline: float,
    ) -> Record:
        """Stores a version again under the same id. `make(epoch, base, stored)` returns its new record.

        The version exists throughout. Raises PreconditionFailed if it was deleted or overwritten meanwhile.
        """
        stored = self.open_records(placed, info, deadline)

        async def attempt(_is_retry: bool) -> Record:
            found = await stored.read()
            record, wanted = found.record, version_id_or_null(old)
            if not is_object_or_delete_marker(record) or version_id_or_null(record) != wanted:
                found = await stored.read(placed.noncurrent_catalog_key(sort_key_of(old)))
                record = found.record
            if (
                not is_object_or_delete_marker(record)
                or record.mtime_ns != old.mtime_ns
                or record.etag != old.etag
            ):
                raise PreconditionFailed()
            if found.key != placed.catalog_key:
                await stored.keep_noncurrent(record)
            written = await self._writer.write(
                placed.view,
                records.split_catalog_key(found.key),
                lambda epoch, base: make(epoch, base, record),
                shards=shards,
                staged=staged,
                condition=build_unchanged_condition(record),
                former=placed.previous_erasure_set,
                deadline=deadline,
            )
            assert written is not None
            return written

        async with self.lock_key(placed, deadline):
            return await _retry_if_overtaken(attempt)

    async def delete(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        version_id: str,
        check: DeleteCheck,
        *,
        may_promote: bool = True,
        deadline: float,
    ) -> Record | None:
        """Permanently deletes a version and returns it, or None if it does not exist.

        It is deleted only if it is still the record that `check` accepted. Without `may_promote`, raises
        PreconditionFailed if an older version would become current.
        """
        stored = self.open_records(placed, info, deadline)

        async def attempt(_is_retry: bool) -> Record | None:
            found = await self._finder.find(placed, version_id, inline=False, deadline=deadline)
            if found is None or found.record is None:
                return None
            version, is_current = found.record, found.key == placed.catalog_key
            await check(version, is_current)
            if not is_current:
                await stored.keep_noncurrent(version)
                await stored.delete_noncurrent(found.key, version)
                return version
            token = await stored.take_token(found, exclusive=True)
            await self._delete_replaced_null_versions(stored, version, token)
            await stored.delete_under_token(
                placed.noncurrent_catalog_key(sort_key_of(version)), token
            )
            older = await self._find_newest_noncurrent(stored)
            if older is None:
                await stored.delete_current(token)
            elif may_promote:
                await self._promote(stored, older, token)
            else:
                raise PreconditionFailed()
            return version

        async with self.lock_key(placed, deadline):
            return await _retry_if_overtaken(attempt)

    @asynccontextmanager
    async def lock_key(self, placed: KeyLocation, deadline: float) -> AsyncIterator[None]:
        """Queues the requests for one key, so that they do not overtake each other. Losing the lock is harmless."""
        resource = version_lock_resource(placed.bucket, placed.key)
        held = await self._writer.locks.wait_for_lock(resource, "object", deadline=deadline)
        try:
            yield
        finally:
            held.release()

    async def _save_current(
        self, stored: VersionRecords, current: LookupResult, token: bytes
    ) -> None:
        assert current.record is not None
        await self._delete_replaced_null_versions(stored, current.record, token)
        await stored.save_as_noncurrent(current, token)

    async def _delete_replaced_null_versions(
        self, stored: VersionRecords, current: Record, token: bytes
    ) -> None:
        """Finishes an interrupted write of the current null version, before it stops hiding its predecessor."""
        if NULL_SORT_KEY in current.system:
            own = stored.placed.noncurrent_catalog_key(sort_key_of(current))
            for key in await self._finder.list_null_version_keys(stored.placed, stored.deadline):
                if key != own:
                    await stored.delete_under_token(key, token)

    async def _promote(self, stored: VersionRecords, older: LookupResult, token: bytes) -> None:
        claimed = await stored.promote(older, token)
        # A newer write may have made it noncurrent again. After a move it keeps both names, which is harmless.
        with suppress(ConcurrentWrite, PlacementChanged):
            await stored.delete_noncurrent(older.key, claimed)

    async def _find_newest_noncurrent(self, stored: VersionRecords) -> LookupResult | None:
        names = self._finder.list_noncurrent_names(stored.placed, deadline=stored.deadline, page=1)
        async for name in names:
            found = await stored.read(records.catalog_key(SYSTEM_BUCKET, name))
            if is_object_or_delete_marker(found.record):
                return found
        return None


async def _retry_if_overtaken[T](attempt: Callable[[bool], Awaitable[T]]) -> T:
    """Calls `attempt(is_retry)` until it raises no ConcurrentWrite."""
    for number in range(COMMIT_ATTEMPTS):
        with suppress(ConcurrentWrite):
            return await attempt(number > 0)
    raise LockContended("too many concurrent writes to the key")


def _without_bucket_generation(make: RecordFactory) -> RecordFactory:
    return lambda epoch, base: records.replace(make(epoch, base), bucket_generation=0)
