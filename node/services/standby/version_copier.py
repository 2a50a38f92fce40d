"""Adds, changes and deletes single versions of a key, each on the condition that it is still as it was read.

This is where a standby enforces retention, by its own clock and whatever the primary reports.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace

from node.base.errors import HoldfastError, PlacementChanged, PreconditionFailed
from node.base.model.buckets import BucketInfo
from node.base.model.conditions import Condition
from node.base.model.object_lock_rules import (
    OBJECT_LOCK,
    ObjectLocked,
    ObjectLockState,
    RetentionMode,
    initial_lock_state,
    parse_lock_state,
)
from node.base.model.replication import ReplicaOrigin, replica_origin_to_metadata
from node.base.model.versions import (
    VERSIONING,
    is_object_or_delete_marker,
    sort_key_of,
    version_id_or_null,
)
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.group_commit import tombstone_factory
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale
from node.services.documents.store import SystemDocument
from node.services.objects.object_lock import find_lock_state, object_lock_document_name
from node.services.objects.store import ObjectStore
from node.services.objects.version_names import KeyLocation
from node.services.repair.staged_copy import StagedCopy
from node.services.standby.key_messages import ChangedMeanwhile, VersionState
from node.services.standby.version_ranges import (
    StoredVersion,
    find_current,
    locate_key,
    new_deadline,
    read_locks,
    version_in,
)
from node.services.standby.version_state import (
    digest_data,
    digest_record,
    to_portable,
    with_metadata_of,
)
from node.services.standby.version_transfer import SourceVersion, stage_version

_Commit = Callable[[KeyLocation, BucketInfo, float], Awaitable[Record | None]]


@dataclass(slots=True, kw_only=True)
class VersionCopier:
    """Writes one key. `current` is its current version as it was read before the source was, or written since.

    `is_authorized` means that the primary has logged a change, so it has checked holds and GOVERNANCE retentions.
    """

    objects: ObjectStore
    info: BucketInfo
    key: str
    current: Record | None
    is_authorized: bool = False
    annotations: Mapping[str, str] = field(default_factory=dict)  # for the versions that it adds

    async def add(
        self,
        source: SourceVersion,
        wanted: VersionState,
        replaced: StoredVersion | None,
        slots: asyncio.Semaphore,
    ) -> None:
        """Stores `wanted` with the data of `source`. Raises ObjectLocked if `replaced` must not be destroyed."""
        objects = self.objects
        if replaced is not None:
            await self._check_unprotected(replaced.record)
        placed = locate_key(objects, self.info.name, self.key)
        copy = await stage_version(objects, placed, source, slots)
        try:
            if locate_key(objects, self.info.name, self.key).view.slot_ids != placed.view.slot_ids:
                copy.discard(objects.cluster, placed.view)
                raise PlacementChanged("the key has moved to other drives while it was copied")
            await self._protect_in_advance(wanted)
            written = await self._commit_copy(source, wanted.record, replaced, copy)
        except HoldfastError as error:
            copy.discard_unless_in_doubt(objects.cluster, placed.view, error)
            raise
        if written is None or written.parts != tuple(copy.parts):
            copy.discard(objects.cluster, placed.view)
            if written is None or digest_data(written) != digest_data(wanted.record):
                raise ChangedMeanwhile("another version has been stored under the same id")
        is_newest = self.current is None or sort_key_of(written) <= sort_key_of(self.current)
        if is_newest or VERSIONING not in self.info.settings:
            self.current = written

    async def _protect_in_advance(self, wanted: VersionState) -> None:
        """A lock document has no effect until its version exists, which is then never without it."""
        (stored,) = await read_locks(self.objects, self.info, [(self.key, wanted.record)])
        if _locks_differ(stored.state, wanted):
            await self._write_lock(wanted, parse_lock_state(wanted.lock), stored.lock)

    async def _commit_copy(
        self,
        source: SourceVersion,
        wanted: Record,
        replaced: StoredVersion | None,
        copy: StagedCopy,
    ) -> Record | None:
        objects, sort_key = self.objects, sort_key_of(wanted)
        wanted = records.replace(wanted, system={**wanted.system, **self.annotations})

        def build(epoch: bytes, base: bytes, generation: int) -> Record:
            if wanted.kind == RecordKind.OBJECT:
                return copy.build_record(wanted, epoch, base, generation)
            return records.replace(wanted, epoch=epoch, base=base, bucket_generation=generation)

        async def overwrite(
            placed: KeyLocation, info: BucketInfo, deadline: float
        ) -> Record | None:
            return await objects.writer.write(
                placed.view,
                (info.name, self.key),
                lambda epoch, base: build(epoch, base, info.generation),
                shards=copy.inline_shards,
                staged=copy.slots,
                condition=self._build_current_condition(),
                confirm=source.confirm_exists,
                former=placed.previous_erasure_set,
                deadline=deadline,
            )

        async def rewrite(placed: KeyLocation, info: BucketInfo, deadline: float) -> Record:
            assert replaced is not None

            def make(epoch: bytes, base: bytes, stored: Record) -> Record:
                assert replaced is not None
                _check_unchanged(stored, replaced)
                is_current = self.current is not None and sort_key_of(self.current) == sort_key
                return build(epoch, base, info.generation if is_current else 0)

            return await objects.versions.rewrite_version(
                placed,
                info,
                replaced.record,
                make,
                shards=copy.inline_shards,
                staged=copy.slots,
                deadline=deadline,
            )

        async def insert(placed: KeyLocation, info: BucketInfo, deadline: float) -> Record:
            origin = ReplicaOrigin(sort_key, wanted.mtime_ns, exact=True)
            system = wanted.system | replica_origin_to_metadata(origin)
            return await objects.versions.write_new_version(
                placed,
                info,
                lambda epoch, base: records.replace(build(epoch, base, 0), system=system),
                shards=copy.inline_shards,
                staged=copy.slots,
                condition=self._build_current_condition(),
                confirm=source.confirm_exists,
                replaces_null=replaced is not None,
                deadline=deadline,
            )

        if VERSIONING not in self.info.settings:
            return await self._commit(overwrite)
        if replaced is not None and sort_key_of(replaced.record) == sort_key:
            return await self._commit(rewrite)
        if replaced is not None and self.current and sort_key_of(self.current) < sort_key:
            await self.delete(replaced)  # only a current null version can hide another
            replaced = None
        return await self._commit(insert)

    async def update(self, stored: StoredVersion, wanted: VersionState) -> bool:
        """Changes the metadata and the protection. Returns False if it has kept a longer retention."""
        clock, lock = self.objects.trusted_clock, parse_lock_state(wanted.lock)
        await clock.wait_until_set()
        own = find_lock_state(stored.record, stored.lock, clock)
        is_weakened = (
            own.mode is RetentionMode.COMPLIANCE
            and own.is_retained(clock.earliest_ns())
            and (lock.mode is not own.mode or lock.until_ns < _stored_until_ns(stored))
        )
        if is_weakened:
            lock = replace(lock, mode=own.mode, until_ns=_stored_until_ns(stored))
        changes_lock = (
            str(lock) != stored.state.lock
            or wanted.lock_annotations != stored.state.lock_annotations
            or initial_lock_state(wanted.record) != initial_lock_state(stored.record)
        )
        if changes_lock:
            await self._write_lock(wanted, lock, stored.lock)

        def change(record: Record) -> Record:
            _check_unchanged(record, stored)
            return with_metadata_of(wanted.record, record)

        if changes_lock or digest_record(wanted.record) != digest_record(stored.state.record):
            await self.objects.update_version_record(
                self.info.name,
                self.key,
                version_id_or_null(stored.record),
                change,
                deadline=new_deadline(self.objects),
            )
        return not is_weakened

    async def delete(self, stored: StoredVersion) -> None:
        """Raises ObjectLocked if the version must not be destroyed."""
        objects, lock = self.objects, stored.lock

        async def check(record: Record, _is_current: bool) -> None:
            nonlocal lock
            _check_unchanged(record, stored)
            lock = await self._check_unprotected(record)

        async def remove(placed: KeyLocation, info: BucketInfo, deadline: float) -> Record | None:
            if VERSIONING in info.settings:
                version = version_id_or_null(stored.record)
                return await objects.versions.delete(
                    placed, info, version, check, deadline=deadline
                )
            await check(stored.record, True)
            now_ns = await objects.trusted_clock.make_timestamp_ns()
            return await objects.writer.write(
                placed.view,
                (info.name, self.key),
                tombstone_factory(now_ns, info.generation),
                condition=self._build_current_condition(),
                former=placed.previous_erasure_set,
                deadline=deadline,
            )

        await self._commit(remove)
        if lock is not None:
            await objects.object_lock.delete_lock_state(
                self.info.name, self.key, stored.record, lock, deadline=new_deadline(objects)
            )
        if VERSIONING not in self.info.settings:
            self.current = None
        elif self.current and sort_key_of(self.current) == sort_key_of(stored.record):
            self.current = version_in(await find_current(objects, self.info.name, self.key))

    async def _check_unprotected(self, record: Record) -> SystemDocument | None:
        """Returns the version's lock document, or raises ObjectLocked."""
        clock = self.objects.trusted_clock
        (stored,) = await read_locks(self.objects, self.info, [(self.key, record)])
        if state := find_lock_state(record, stored.lock, clock):
            await clock.wait_until_set()
            if self.is_authorized:
                state = replace(state, legal_hold=None)
            state.check_delete(clock.earliest_ns(), bypass=self.is_authorized)
        return stored.lock

    async def _write_lock(
        self, wanted: VersionState, state: ObjectLockState, previous: SystemDocument | None
    ) -> None:
        if OBJECT_LOCK not in self.info.settings:
            raise ObjectLocked("The protection of a version cannot change without Object Lock")
        await self.objects.object_lock.write_document(
            object_lock_document_name(self.info.name, self.key, wanted.record),
            state,
            wanted.lock_annotations,
            previous,
            deadline=new_deadline(self.objects),
        )

    def _build_current_condition(self) -> Condition:
        expected = self.current and digest_data(self.current)

        def condition(there: Record | None) -> None:
            if (digest_data(there) if is_object_or_delete_marker(there) else None) != expected:
                raise ConcurrentCopy()

        return condition

    async def _commit(self, commit: _Commit) -> Record | None:
        objects, deadline = self.objects, new_deadline(self.objects)

        async def attempt(info: BucketInfo) -> Record | None:
            was, now = ((i.created_s, VERSIONING in i.settings) for i in (self.info, info))
            if was != now:
                raise ConcurrentCopy()
            self.info = info
            return await commit(locate_key(objects, info.name, self.key), info, deadline)

        return await retry_if_bucket_stale(objects.buckets, self.info, attempt, deadline=deadline)


class ConcurrentCopy(PreconditionFailed):
    def __init__(self) -> None:
        super().__init__("another node has changed the key or its bucket meanwhile")


def _check_unchanged(record: Record, read: StoredVersion) -> None:
    """Compares contents, because a version gets a new epoch whenever it becomes current or noncurrent."""
    if digest_record(to_portable(record)) != digest_record(read.state.record):
        raise ConcurrentCopy()


def _locks_differ(one: VersionState, other: VersionState) -> bool:
    return (one.lock, one.lock_annotations) != (other.lock, other.lock_annotations)


def _stored_until_ns(stored: StoredVersion) -> int:
    """Returns the date without this store's correction for a wrong clock, which the primary does not know."""
    return parse_lock_state(stored.state.lock).until_ns
