"""Gives stubs their data, so that the previous copy can be deleted (decision 0076).

Requests copy a stub between a version's current and noncurrent name. Both are therefore written under a fencing
token of the key (node.services.objects.version_records), which stops any such request that is still running.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from node.base.errors import HoldfastError, LockContended
from node.base.limits import COMMIT_ATTEMPTS, REPAIR_DEADLINE_S
from node.base.model.buckets import BucketInfo
from node.base.model.conditions import ConcurrentWrite, build_unchanged_condition
from node.base.model.versions import is_object_or_delete_marker, sort_key_of
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.base.protocol.stub import is_stub_of
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale
from node.services.objects.version_names import KeyLocation
from node.services.objects.versions import VersionStore
from node.services.repair.staged_copy import StagedCopy


class StubFiller:
    """`old` is a version in the previous set, and `placed` its key in the new one."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        buckets: BucketRegistry,
        versions: VersionStore,
    ) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._writer = writer
        self._buckets = buckets
        self._versions = versions

    def _new_deadline(self) -> float:
        return self._cluster.clock.monotonic() + REPAIR_DEADLINE_S

    async def is_awaited(self, old: Record, placed: KeyLocation) -> bool:
        """Returns whether a stub needs this data. If none does, none can appear. Raises Unavailable."""
        if old.inline or not old.parts or not placed.view.stamp:
            return False
        deadline, seen = self._new_deadline(), None
        noncurrent = placed.noncurrent_catalog_key(sort_key_of(old))
        async with self._versions.lock_key(placed, deadline):
            for _ in range(COMMIT_ATTEMPTS):
                current = await self._find(placed, placed.catalog_key)
                if is_stub_of(current.record, old):
                    return True
                state = [current.record and current.record.epoch]
                if state == seen:  # so it was not promoted while its noncurrent record was read
                    return False
                seen = state
                if is_stub_of((await self._find(placed, noncurrent)).record, old):
                    return True
        raise LockContended("too many concurrent writes to the key")

    async def _find(self, placed: KeyLocation, key: bytes) -> LookupResult:
        return await self._lookup.find(placed.view, key, deadline=self._new_deadline())

    async def fill(
        self, old: Record, placed: KeyLocation, stage: Callable[[], Awaitable[StagedCopy]]
    ) -> bool:
        """Returns whether the data was needed. `stage` copies it, which takes long, so no lock is held meanwhile."""
        if not await self.is_awaited(old, placed):
            return False
        info = await self._buckets.get(placed.bucket, deadline=self._new_deadline())
        copy = await stage()

        async def commit(known: BucketInfo) -> bool:
            for _ in range(COMMIT_ATTEMPTS):
                with suppress(ConcurrentWrite):
                    return await self._commit(old, placed, known, copy)
            raise LockContended("too many concurrent writes to the key")

        try:
            async with self._versions.lock_key(placed, deadline := self._new_deadline()):
                is_used = await retry_if_bucket_stale(
                    self._buckets, info, commit, deadline=deadline
                )
        except HoldfastError as error:
            copy.discard_unless_in_doubt(self._cluster, placed.view, error)
            raise
        if not is_used:
            copy.discard(self._cluster, placed.view)
        return True

    async def _commit(
        self, old: Record, placed: KeyLocation, info: BucketInfo, copy: StagedCopy
    ) -> bool:
        """Returns whether a record now refers to the copy."""
        view, deadline = placed.view, self._new_deadline()
        stored = self._versions.open_records(placed, info, deadline)
        # In this order, a promotion either has a token that the new one voids, or has yet to change `found`.
        found = await self._find(placed, placed.noncurrent_catalog_key(sort_key_of(old)))
        current = await self._lookup.find_in_current_or_previous_set(
            view, placed.catalog_key, placed.previous_erasure_set, deadline=deadline
        )
        token, newest = await stored.take_token(current, exclusive=True), current.record
        if is_object_or_delete_marker(newest) and sort_key_of(newest) == sort_key_of(old):
            await stored.delete_under_token(found.key, token)  # an interrupted request's duplicate
            found, generation = current, info.generation
        else:
            token, generation = b"", found.record.bucket_generation if found.record else 0
        if not is_stub_of(stub := found.record, old):
            return False
        await self._writer.write(
            view,
            records.split_catalog_key(found.key),
            lambda epoch, base: copy.build_record(stub, epoch, base, generation),
            shards=copy.inline_shards,
            staged=copy.slots,
            condition=None if token else build_unchanged_condition(stub),
            token=token,
            deadline=deadline,
        )
        return True
