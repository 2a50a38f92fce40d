"""Changes an object's tags, ACL or retention by writing a new record for the same data."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import nullcontext
from dataclasses import dataclass

from node.base.errors import LockContended, PlacementChanged
from node.base.limits import COMMIT_ATTEMPTS
from node.base.model.buckets import BucketInfo
from node.base.model.cold_storage import with_pre_transition_parts
from node.base.model.conditions import ConcurrentWrite, build_unchanged_condition
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import Subresource
from node.base.model.replication import REPLICATION
from node.base.model.replication_changes import (
    find_change_destinations,
    keeps_newer_changes,
    mark_after_incoming_change,
    mark_record_changed,
    mark_subresources_changed,
    merge_incoming_tags,
)
from node.base.model.replication_conflicts import (
    IncomingChange,
    Verdict,
    change_times,
    judge_change,
    rank_protection,
    with_change_time,
    with_next_change_time,
)
from node.base.model.versions import VERSIONING, version_id_or_null
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.base.protocol.stub import is_stub
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.placement import (
    follows_placement,
)
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import (
    retry_if_bucket_stale,
    write_retrying_stale_bucket,
)
from node.services.objects.interfaces import ReplicationRequests
from node.services.objects.metadata_committer import MetadataCommitter, Shards
from node.services.objects.object_lock import ObjectLockManager
from node.services.objects.use_cases.base import StoreOperations
from node.services.objects.version_names import KeyLocation, parse_noncurrent_record_name
from node.services.objects.versions import VersionStore
from node.services.repair.relocate import KeyRelocator


@dataclass(kw_only=True, eq=False, repr=False)
class MetadataOperations(StoreOperations):
    cluster: Cluster
    writer: WriteCoordinator
    relocator: KeyRelocator
    buckets: BucketRegistry
    versions: VersionStore
    metadata_committer: MetadataCommitter
    object_lock: ObjectLockManager
    replication: ReplicationRequests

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
        """Rewrites an object's record (tags, ACL) and keeps its data.

        `change` runs again after a concurrent write. If it raises, nothing is written. With `sets_tags`, the tags count
        as changed now even if they stay the same. `incoming` means that another cluster has set them.
        """
        settings, now_ns = await self._prepare_change(bucket, deadline)

        def replicated(existing: Record) -> Record:
            new = change(existing)
            if incoming is not None:
                return merge_incoming_tags(existing, new, incoming, settings, key)
            return mark_record_changed(existing, new, settings, key, now_ns, sets_tags=sets_tags)

        return await self._update_and_queue(bucket, key, replicated, version, deadline=deadline)

    async def _prepare_change(self, bucket: str, deadline: float) -> tuple[Mapping[str, str], int]:
        """Returns the bucket's settings, and the time of a change or 0 if the bucket is not replicated."""
        info = await self.buckets.get(bucket, deadline=deadline)
        if REPLICATION not in info.settings:
            return info.settings, 0
        return info.settings, await self.cluster.trusted_clock.make_timestamp_ns()

    @follows_placement
    async def _update_and_queue(
        self,
        bucket: str,
        key: str,
        change: Callable[[Record], Record],
        version: str,
        *,
        deadline: float,
    ) -> Record:
        async def find() -> LookupResult:
            return await self.reader.find(bucket, key, version, inline=True, deadline=deadline)

        record = await self.update_without_replicating(bucket, key, find, change, deadline=deadline)
        await self.replication.add_best_effort(bucket, key, record)
        return record

    async def update_without_replicating(
        self,
        bucket: str,
        key: str,
        find: Callable[[], Awaitable[LookupResult]],
        change: Callable[[Record], Record],
        *,
        staged: Collection[int] | None = None,
        deadline: float,
    ) -> Record:
        """Rewrites the record that `find` returns, without queueing replication.

        If the new record references new shard files, `staged` lists the slots that hold them.
        """
        info = await self.buckets.get(bucket, deadline=deadline)
        view = self.cluster.set_for_key(bucket, key)
        lock = self.versions.lock_key(KeyLocation(view, bucket, key), deadline)
        # Otherwise frequent changes would make a write of several records start again until it fails.
        async with lock if VERSIONING in info.settings else nullcontext():
            for _attempt in range(COMMIT_ATTEMPTS):
                found = await find()
                if found.view.revision != view.revision:
                    raise PlacementChanged("the layout has changed; try again")
                name = records.split_catalog_key(found.key)
                if found.view.index != view.index:  # relocate the record first
                    assert found.record is not None
                    keeps_data = change(found.record).parts == found.record.parts
                    await self.relocator.relocate(
                        name,
                        view,
                        found.view,
                        (bucket, key),
                        may_defer=keeps_data,
                        deadline=deadline,
                    )
                    continue
                try:
                    return await self._commit_update(info, name, found, change, staged, deadline)
                except ConcurrentWrite:
                    continue
        raise LockContended("too many concurrent writes to the key")

    async def _commit_update(
        self,
        info: BucketInfo,
        name: tuple[str, str],
        found: LookupResult,
        change: Callable[[Record], Record],
        staged: Collection[int] | None,
        deadline: float,
    ) -> Record:
        """Commits the changed record under `name`, which is a system key for a noncurrent version."""
        view, read = found.view, found.record
        assert read is not None
        revised = change(read)
        if is_stub(read) and revised.parts != read.parts:
            raise LockContended("the object's data is moving to other drives")
        if name[0] != info.name:
            bucket, key, _place = parse_noncurrent_record_name(name[1])
            placed = KeyLocation(self.cluster.set_for_key(bucket, key), bucket, key)
            await retry_if_bucket_stale(
                self.buckets,
                info,
                lambda now: self.versions.open_records(placed, now, deadline).keep_noncurrent(read),
                deadline=deadline,
            )
            info = await self.buckets.get(name[0], deadline=deadline)

        async def commit(shards: Shards | None) -> Record:
            written = await write_retrying_stale_bucket(
                self.writer,
                self.buckets,
                view,
                info,
                name[1],
                lambda epoch, base: records.replace(revised, epoch=epoch, base=base),
                shards=shards,
                staged=staged,
                condition=build_unchanged_condition(read),
                deadline=deadline,
            )
            assert written is not None
            return written

        return await self.metadata_committer.commit(found, found.key, commit, deadline=deadline)

    async def get_object_lock_state(
        self, bucket: str, key: str, record: Record, *, deadline: float
    ) -> ObjectLockState:
        return await self.object_lock.read_lock_state(bucket, key, record, deadline=deadline)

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
        """Changes retention or legal hold. After it returns, no unfinished delete finds the version unprotected.

        An `incoming` change that loses to the stored value succeeds without effect.
        """
        settings, now_ns = await self._prepare_change(bucket, deadline)
        verdict = Verdict.APPLIED

        async def find() -> Record:
            found = await self.reader.find(bucket, key, version, inline=False, deadline=deadline)
            assert found.record is not None
            return with_pre_transition_parts(found.record)

        def timed(
            record: Record, state: ObjectLockState, notes: Mapping[str, str]
        ) -> tuple[ObjectLockState, Mapping[str, str]]:
            nonlocal verdict
            if incoming is None:
                return change(state), with_next_change_time(notes, aspect, now_ns) if now_ns else {}
            earliest_ns = self.cluster.trusted_clock.earliest_ns()
            verdict = judge_change(
                rank_protection(state, aspect, change_times(notes).get(aspect, 0), earliest_ns),
                rank_protection(incoming.protection, aspect, incoming.time_ns, earliest_ns),
                keeps_newer=keeps_newer_changes(record, incoming, settings, key),
            )
            if verdict is not Verdict.APPLIED:
                return state, notes
            return change(state), with_change_time(notes, aspect, incoming.time_ns)

        def mark(record: Record) -> Record:
            destinations = find_change_destinations(record, settings, key)
            if incoming is None:
                return mark_subresources_changed(record, {aspect}, destinations)
            return mark_after_incoming_change(record, aspect, verdict, destinations)

        async def touch(record: Record) -> None:
            known = version_id_or_null(record)
            await self._update_and_queue(bucket, key, mark, known, deadline=deadline)

        return await self.object_lock.update_lock_state(
            bucket, key, find, touch, timed, deadline=deadline
        )
