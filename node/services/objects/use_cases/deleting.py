"""Deletes objects and versions for clients and for lifecycle rules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from node.base.errors import HoldfastError, PreconditionFailed
from node.base.model.buckets import NO_SETTINGS, BucketInfo
from node.base.model.conditions import build_write_condition, check_write_preconditions
from node.base.model.objects import NO_CONDITIONS, Conditions, DeleteRequest, DeleteResult
from node.base.model.replication import LOCAL_ONLY
from node.base.model.replication_deletions import describe_deletion, list_deleting_destinations
from node.base.model.versions import NULL, VERSIONING
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.placement import (
    follows_placement,
)
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale
from node.services.documents.store import SystemDocument
from node.services.objects.batch_delete import BatchDeleter
from node.services.objects.batch_delete_entry import BatchDeleteEntry
from node.services.objects.interfaces import ReplicationRequests
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.object_lock import ObjectLockManager
from node.services.objects.use_cases.base import StoreOperations
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_names import KeyLocation
from node.services.objects.versions import VersionStore


class ExpiringVersion(Protocol):
    """A version that a lifecycle rule expires. See `DeleteOperations.expire_version`."""

    @property
    def key(self) -> str: ...

    @property
    def version(self) -> str: ...

    @property
    def is_still_due(self) -> Callable[[Record, bool], bool]: ...


@dataclass(kw_only=True, eq=False, repr=False)
class DeleteOperations(StoreOperations):
    """Writes a delete marker or tombstone for a key, or removes a version by its id."""

    cluster: Cluster
    buckets: BucketRegistry
    versions: VersionStore
    version_finder: VersionFinder
    commits: ObjectCommitter
    batch_deleter: BatchDeleter
    object_lock: ObjectLockManager
    replication: ReplicationRequests

    @follows_placement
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
        """Returns the delete marker or tombstone that was written, or the version that was deleted by id.

        `system` annotates the marker. With a version it means that another cluster sent the deletion, which therefore
        goes no further. Deleting a missing key succeeds. A locked version raises ObjectLocked.
        """
        info = await self.buckets.get(bucket, deadline=deadline)
        view = self.cluster.set_for_key(bucket, key)
        if version and (VERSIONING in info.settings or version != NULL):
            placed = KeyLocation(view, bucket, key)

            def is_still_due(record: Record, current: bool) -> bool:
                check_write_preconditions(record, conditions)
                return True

            gone = await self._delete_version(
                placed,
                info,
                version,
                bypass_governance,
                deadline,
                is_still_due,
                replicates=not system,
            )
            if gone is None:
                check_write_preconditions(None, conditions)
            return gone
        now_ns = await self.cluster.trusted_clock.make_timestamp_ns()

        def make(epoch: bytes, base: bytes) -> Record:
            gone = records.new_tombstone(epoch, base, now_ns, info.generation)
            return records.replace(gone, system=dict(system)) if system else gone

        condition = build_write_condition(conditions)
        return await self.commits.commit(
            view,
            info,
            key,
            make,
            condition=condition,
            skip_absent=not conditions,
            deadline=deadline,
        )

    async def expire_version(
        self,
        bucket: str,
        key: str,
        version: str,
        is_still_due: Callable[[Record, bool], bool],
        *,
        may_promote: bool = True,
        deadline: float,
    ) -> bool:
        """Deletes a version if `is_still_due(record, is_current)` is true. Otherwise raises PreconditionFailed.

        Without `may_promote`, it also raises that if an older version would become current.
        """
        gone = await self._expire(bucket, key, version, is_still_due, may_promote, deadline)
        return gone is not None

    async def _expire(
        self,
        bucket: str,
        key: str,
        version: str,
        is_still_due: Callable[[Record, bool], bool],
        may_promote: bool,
        deadline: float,
    ) -> Record | None:
        info = await self.buckets.get(bucket, deadline=deadline)
        view = self.cluster.set_for_key(bucket, key)
        if version:
            placed = KeyLocation(view, bucket, key)
            return await self._delete_version(
                placed, info, version, False, deadline, is_still_due, may_promote=may_promote
            )
        now_ns = await self.cluster.trusted_clock.make_timestamp_ns()

        def condition(existing: Record | None) -> None:
            if existing is None or not is_still_due(existing, True):
                raise PreconditionFailed()

        def make(epoch: bytes, base: bytes) -> Record:
            gone = records.new_tombstone(epoch, base, now_ns, info.generation)
            return records.replace(gone, system=LOCAL_ONLY)

        return await self.commits.commit(
            view, info, key, make, condition=condition, deadline=deadline
        )

    async def delete_batch(
        self, bucket: str, deletions: Sequence[DeleteRequest], *, deadline: float
    ) -> list[DeleteResult]:
        """Runs the deletions with batched commits. Those of one key take effect in their order."""
        info = await self.buckets.get(bucket, deadline=deadline)
        replicates = bool(list_deleting_destinations(info.settings))

        def removal(one: DeleteRequest) -> BatchDeleteEntry:
            def check(existing: Record | None, _current: bool) -> None:
                if existing is not None and existing.kind != RecordKind.OBJECT and not one.version:
                    existing = None  # a delete marker counts as no object
                check_write_preconditions(existing, one.conditions)

            return BatchDeleteEntry(
                key=one.key,
                version=one.version,
                check=check,
                delete_singly=lambda: self.delete(
                    bucket,
                    one.key,
                    version=one.version,
                    conditions=one.conditions,
                    bypass_governance=one.bypass_governance,
                    deadline=deadline,
                ),
                bypass_governance=one.bypass_governance,
                is_batchable=not (replicates and one.version),  # it must be recorded first
            )

        return await self.batch_deleter.delete_in_order(
            info, [removal(one) for one in deletions], deadline=deadline
        )

    async def expire_batch(
        self, bucket: str, expiries: Sequence[ExpiringVersion], *, deadline: float
    ) -> list[Record | HoldfastError]:
        """Expires each version. Returns for each what `delete` would, or the error.

        No older version becomes current, even one that was stored below a delete marker after it was listed.
        """
        info = await self.buckets.get(bucket, deadline=deadline)

        def removal(one: ExpiringVersion) -> BatchDeleteEntry:
            def check(existing: Record | None, current: bool) -> None:
                if existing is None or not one.is_still_due(existing, current):
                    raise PreconditionFailed()

            async def alone() -> Record | None:
                return await self._expire(
                    bucket, one.key, one.version, one.is_still_due, False, deadline
                )

            return BatchDeleteEntry(
                key=one.key,
                version=one.version,
                check=check,
                delete_singly=alone,
                system=LOCAL_ONLY,
                may_promote=False,
            )

        outcomes = await self.batch_deleter.delete_all(
            info, [removal(one) for one in expiries], deadline=deadline
        )
        return [PreconditionFailed() if one is None else one for one in outcomes]

    async def was_deleted_by_client(
        self, bucket: str, key: str, replica_id: str, *, deadline: float
    ) -> bool:
        """Returns whether the version's deletion is being replicated, or was a short while ago."""
        if not await self.replication.has_deletion(bucket, key, replica_id, deadline=deadline):
            return False
        placed = KeyLocation(self.cluster.set_for_key(bucket, key), bucket, key)
        found = await self.version_finder.find(placed, replica_id, inline=False, deadline=deadline)
        return found is None

    async def _delete_version(
        self,
        placed: KeyLocation,
        info: BucketInfo,
        version: str,
        bypass: bool,
        deadline: float,
        is_still_due: Callable[[Record, bool], bool] = lambda record, current: True,
        *,
        may_promote: bool = True,
        replicates: bool = False,
    ) -> Record | None:
        lock = self.object_lock
        document: SystemDocument | None = None
        queue: Callable[[], Awaitable[None]] | None = None

        async def check(record: Record, current: bool) -> None:
            nonlocal document, queue
            if not is_still_due(record, current):
                raise PreconditionFailed()
            document = await lock.check_delete_allowed(
                placed.bucket, placed.key, record, bypass=bypass, deadline=deadline
            )
            if replicates and list_deleting_destinations(info.settings):
                protection, times = lock.parse_with_change_times(record, document)
                if deletion := describe_deletion(info, placed.key, record, protection, times):
                    queue = await self.replication.prepare_deletion(deletion, deadline=deadline)

        gone = await retry_if_bucket_stale(
            self.buckets,
            info,
            lambda known: self.versions.delete(
                placed, known, version, check, may_promote=may_promote, deadline=deadline
            ),
            deadline=deadline,
        )
        if gone is not None and document is not None:
            self.cluster.spawn_task(
                lock.delete_lock_state(placed.bucket, placed.key, gone, document, deadline=deadline)
            )
        if queue is not None:
            await queue()
        return gone
