"""Object versioning: stores and deletes the current and noncurrent versions of a key.

A key has one register, so its current version is linearizable. A write first saves the current version as a
noncurrent record for the same data. It then commits on the condition that the current version is unchanged, and
otherwise retries. A version can therefore exist under both names, briefly or after a power failure, but never under
neither: readers check the key, the noncurrent record and the key again, and listings show it once. Deleting the
current version promotes the newest noncurrent one under the same condition. That version is claimed first; a
request that changes or deletes a claimed version first rewrites the current one, which cancels the promotion.

A version id defines the order. It starts with the write time in microseconds, or with the previous version's time
plus one if the clock is behind. Replicas keep their ids, so one that is older than the current version becomes
noncurrent immediately, and two clusters that replicate to each other reach the same order (decision 0022). A key
has at most one null version, which has no id and is written while versioning is not enabled.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress

from node.errors import LockContended, PreconditionFailed
from node.limits import COMMIT_ATTEMPTS
from node.model.buckets import BucketInfo
from node.model.conditions import ConcurrentWrite, Condition, build_unchanged_condition
from node.model.object_lock_rules import with_default_retention
from node.model.replication import (
    ReplicaOrigin,
    mark_replication_pending,
    replica_origin_of,
    with_replica_origin,
)
from node.model.versions import (
    ENABLED,
    NULL_SORT_KEY,
    VERSIONING,
    is_object_or_delete_marker,
    matches_version_id,
    next_version_id,
    sort_key_of,
    version_id_or_null,
)
from node.objects.metadata_committer import MetadataCommitter, Shards
from node.objects.version_finder import VersionFinder
from node.objects.version_names import KeyLocation, noncurrent_record_name
from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.record import Record, RecordKind
from node.quorum.coordinator import RecordFactory, WriteCoordinator
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster
from node.quorum.lookup import LookupResult, QuorumLookup
from node.repair.relocate import KeyRelocator

CLAIMED = "claimed"  # annotates a noncurrent version that is being promoted
# Takes (version, is_current) and raises ClientError if the version must not be deleted.
DeleteCheck = Callable[[Record, bool], Awaitable[None]]
# Takes (key, replica, deadline) while the key is locked, and raises ClientError if the replica must not be stored.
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
        finder: VersionFinder,
        shared_data: MetadataCommitter,
        relocator: KeyRelocator,
    ) -> None:
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._finder = finder
        self._metadata_committer = shared_data
        self._relocator = relocator

    async def write_new_version(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        make: RecordFactory,
        *,
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        condition: Condition | None = None,
        check_replica: ReplicaCheck | None = None,
        deadline: float,
    ) -> Record:
        """Commits a new current version and keeps the previous one. See `WriteCoordinator.write` for the arguments."""
        replica = replica_origin_of(make(ep.ZERO, ep.ZERO))
        # A replica has its own version id, even if versioning has been suspended since.
        enabled = info.settings.get(VERSIONING) == ENABLED or replica is not None
        async with self._lock_key(placed, deadline):
            if replica is not None:
                known = await self._finder.find(
                    placed, replica.version_id_or_null, inline=False, deadline=deadline
                )
                if known is not None and known.record is not None:
                    return known.record
                if check_replica is not None:
                    await check_replica(placed, replica, deadline)
            for _attempt in range(COMMIT_ATTEMPTS):
                found = await self._find_and_move_to_current_set(placed, deadline)
                existing = found.record
                if existing is not None and not is_object_or_delete_marker(existing):
                    existing = None
                if condition is not None:
                    condition(existing)
                make_version = next_version_record_factory(
                    make, info, placed.key, existing, replica
                )
                if replica is not None and existing and sort_key_of(existing) < replica.version_id:
                    return await self._store_replica_as_noncurrent(
                        placed, make_version, replica, shards, staged, deadline
                    )
                if existing is not None and (enabled or existing.version_id):
                    await self._save_as_noncurrent(placed, found, deadline)
                try:
                    written = await self._writer.write(
                        placed.view,
                        (placed.bucket, placed.key),
                        make_version,
                        shards=shards,
                        staged=staged,
                        condition=build_unchanged_condition(existing),
                        former=placed.previous_erasure_set,
                        deadline=deadline,
                    )
                except ConcurrentWrite:
                    continue
                if not enabled and existing is not None and existing.version_id:
                    await self._delete_null_version(placed, deadline)
                assert written is not None
                return written
        raise LockContended("too many concurrent writes to the key")

    async def _store_replica_as_noncurrent(
        self,
        placed: KeyLocation,
        make_version: RecordFactory,
        replica: ReplicaOrigin,
        shards: Mapping[int, bytes] | None,
        staged: Collection[int] | None,
        deadline: float,
    ) -> Record:
        written = await self._writer.write(
            placed.view,
            records.split_catalog_key(placed.noncurrent_catalog_key(replica.version_id)),
            lambda epoch, base: records.replace(make_version(epoch, base), bucket_generation=0),
            shards=shards,
            staged=staged,
            former=placed.previous_erasure_set,
            deadline=deadline,
        )
        assert written is not None
        return written

    async def rewrite_version(
        self,
        placed: KeyLocation,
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
        async with self._lock_key(placed, deadline):
            found = await self._find_and_move_to_current_set(placed, deadline)
            stored, wanted = found.record, version_id_or_null(old)
            if not is_object_or_delete_marker(stored) or version_id_or_null(stored) != wanted:
                name = noncurrent_record_name(placed.bucket, placed.key, sort_key_of(old))
                found = await self._find_and_move_to_current_set(
                    placed, deadline, (SYSTEM_BUCKET, name)
                )
                stored = found.record
            if (
                not is_object_or_delete_marker(stored)
                or stored.mtime_ns != old.mtime_ns
                or stored.etag != old.etag
            ):
                raise PreconditionFailed()
            try:
                if found.key != placed.catalog_key:
                    await self.cancel_promotion_to_current(placed, stored, deadline=deadline)
                written = await self._writer.write(
                    placed.view,
                    records.split_catalog_key(found.key),
                    lambda epoch, base: make(epoch, base, stored),
                    shards=shards,
                    staged=staged,
                    condition=build_unchanged_condition(stored),
                    former=placed.previous_erasure_set,
                    deadline=deadline,
                )
            except ConcurrentWrite:
                raise LockContended("another request changed the version") from None
        assert written is not None
        return written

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

        Each of its records is deleted only if it is still the one that `check` accepted. Without `may_promote`,
        raises PreconditionFailed if an older version would become current.
        """
        looked_again = False
        async with self._lock_key(placed, deadline):
            for _attempt in range(COMMIT_ATTEMPTS):
                existing = (await self._find_and_move_to_current_set(placed, deadline)).record
                current = is_object_or_delete_marker(existing) and matches_version_id(
                    existing, version_id
                )
                # A migrated version's own id saves a search through all versions for the id that it had at its source.
                own_id = version_id_or_null(existing) if current and existing else version_id
                kept = await self._finder.find_noncurrent(placed, own_id, deadline=deadline)
                version = existing if current else kept.record if kept is not None else None
                if version is None and looked_again:
                    return None
                if version is None:
                    looked_again = True  # it may have been promoted meanwhile
                    continue
                await check(version, current)
                try:
                    if not current:
                        await self.cancel_promotion_to_current(placed, version, deadline=deadline)
                    if kept is not None:
                        await self._delete_record(
                            placed, kept.key, deadline, build_unchanged_condition(kept.record)
                        )
                    if current:
                        await self._promote_noncurrent(placed, info, version, may_promote, deadline)
                except ConcurrentWrite:
                    continue
                return version
        raise LockContended("too many concurrent writes to the key")

    @asynccontextmanager
    async def _lock_key(self, placed: KeyLocation, deadline: float) -> AsyncIterator[None]:
        """Serializes the multi-step changes of a key's versions.

        Without the lock no data is lost, but a version that is deleted during an overwrite could reappear.
        """
        resource = f"versions:{placed.bucket}/{placed.key}"
        held = await self._writer.locks.wait_for_lock(resource, "object", deadline=deadline)
        try:
            yield
        finally:
            held.release()

    async def _promote_noncurrent(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        existing: Record,
        may_promote: bool,
        deadline: float,
    ) -> None:
        """Replaces `existing` with the newest noncurrent version or a tombstone. Raises ConcurrentWrite."""
        name = (placed.bucket, placed.key)
        older = await self._find_newest_noncurrent(placed, deadline)
        if older is None:
            now_ns = int(self._clock.now() * 1e9)
            await self._writer.write(
                placed.view,
                name,
                lambda epoch, base: records.new_tombstone(epoch, base, now_ns, info.generation),
                condition=build_unchanged_condition(existing),
                former=placed.previous_erasure_set,
                deadline=deadline,
            )
            return
        if not may_promote:
            raise PreconditionFailed()
        assert older.record is not None
        claim = {**older.record.system, CLAIMED: ""}
        unchanged = build_unchanged_condition(older.record)
        kept = await self._clone_record(placed, older, older.key, unchanged, deadline, system=claim)
        system = {name: text for name, text in claim.items() if name != CLAIMED}
        await self._clone_record(
            placed,
            older,
            placed.catalog_key,
            build_unchanged_condition(existing),
            deadline,
            system=system,
            bucket_generation=info.generation,
        )
        with suppress(ConcurrentWrite):  # a newer write has made it noncurrent again
            await self._delete_record(placed, older.key, deadline, build_unchanged_condition(kept))

    async def _find_newest_noncurrent(
        self, placed: KeyLocation, deadline: float
    ) -> LookupResult | None:
        async for name in self._finder.list_noncurrent_names(placed, deadline=deadline, page=1):
            found = await self._find_and_move_to_current_set(
                placed, deadline, (SYSTEM_BUCKET, name)
            )
            if is_object_or_delete_marker(found.record):
                return found
        return None

    async def cancel_promotion_to_current(
        self, placed: KeyLocation, kept: Record, *, deadline: float
    ) -> None:
        """Cancels a promotion of a noncurrent version before it is changed or deleted. Raises ConcurrentWrite."""
        if CLAIMED not in kept.system:
            return
        found = await self._find_and_move_to_current_set(placed, deadline)
        if not is_object_or_delete_marker(found.record):
            return
        if version_id_or_null(found.record) == version_id_or_null(kept):
            raise ConcurrentWrite()
        unchanged = build_unchanged_condition(found.record)
        generation = found.record.bucket_generation
        await self._clone_record(
            placed, found, placed.catalog_key, unchanged, deadline, bucket_generation=generation
        )

    async def _clone_record(
        self,
        placed: KeyLocation,
        found: LookupResult,
        key: bytes,
        condition: Condition | None,
        deadline: float,
        *,
        bucket_generation: int = 0,
        system: dict[str, str] | None = None,
    ) -> Record:
        record = found.record
        assert record is not None
        annotations = record.system if system is None else system

        async def commit(shards: Shards | None) -> Record:
            written = await self._writer.write(
                placed.view,
                records.split_catalog_key(key),
                lambda epoch, base: records.replace(
                    record,
                    epoch=epoch,
                    base=base,
                    bucket_generation=bucket_generation,
                    system=annotations,
                ),
                shards=shards,
                condition=condition,
                former=placed.previous_erasure_set,
                deadline=deadline,
            )
            assert written is not None
            return written

        return await self._metadata_committer.commit(found, key, commit, deadline=deadline)

    async def _find_and_move_to_current_set(
        self, placed: KeyLocation, deadline: float, name: tuple[str, str] | None = None
    ) -> LookupResult:
        """Returns the key's record, or the record `name`, with inline shards, after moving it to the owning set."""
        name = name or (placed.bucket, placed.key)
        key, previous_set = records.catalog_key(*name), placed.previous_erasure_set
        found = await self._lookup.find_in_current_or_previous_set(
            placed.view, key, previous_set, inline=True, deadline=deadline
        )
        if (
            previous_set is None
            or found.view.index == placed.view.index
            or not is_object_or_delete_marker(found.record)
        ):
            return found
        placed_by = (placed.bucket, placed.key)
        await self._relocator.relocate(
            name, placed.view, previous_set, placed_by, deadline=deadline
        )
        return await self._lookup.find(placed.view, key, inline=True, deadline=deadline)

    async def _save_as_noncurrent(
        self, placed: KeyLocation, found: LookupResult, deadline: float
    ) -> None:
        """Saves the current version as a noncurrent record. Idempotent."""
        assert found.record is not None
        key = placed.noncurrent_catalog_key(sort_key_of(found.record))
        await self._clone_record(placed, found, key, None, deadline)

    async def _delete_record(
        self, placed: KeyLocation, key: bytes, deadline: float, condition: Condition | None = None
    ) -> None:
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            placed.view,
            records.split_catalog_key(key),
            lambda epoch, base: records.new_tombstone(epoch, base, now_ns, 0),
            condition=condition,
            skip_absent=True,
            former=placed.previous_erasure_set,
            deadline=deadline,
        )

    async def _delete_null_version(self, placed: KeyLocation, deadline: float) -> None:
        """Deletes the noncurrent null version, which a new null version replaces."""
        key = await self._finder.find_null_version_key(placed, deadline)
        if key is not None:
            await self._delete_record(placed, key, deadline)
