"""Moves unreadable versions without their data, once an operator has allowed that for the running move.

Such a version blocks the move, and cannot be deleted while it is under Object Lock. It keeps its record, and so its
lock, and gets inline shards that fail their checksums. The shards that were left of it are deleted.
"""

from __future__ import annotations

from node.base.errors import ClientError
from node.base.limits import REPAIR_DEADLINE_S
from node.base.model.conditions import never_written_condition
from node.base.protocol import record as records
from node.base.protocol.record import SYSTEM_BUCKET
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import Name
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.shards.inline_reader import GIVEN_UP_SHARD, is_given_up
from node.runtime.observe.log import get_logger
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import write_retrying_stale_bucket
from node.services.documents.store import DocumentStore
from node.services.objects.version_names import KeyLocation
from node.services.rebalance.stubs import StubFiller
from node.services.repair.staged_copy import StagedCopy
from node.services.repair.verify import verify_part

_PERMISSION = "rebalance/give-up"  # a document with the placement that it applies to


async def allow_moves_without_data(
    cluster: Cluster, documents: DocumentStore, deadline: float
) -> None:
    if not (cluster.is_rebalancing and cluster.topology.has_layout):
        raise ClientError("no layout change is moving objects, so nothing was given up")
    data = b"%d" % cluster.topology.placement
    await documents.write(_PERMISSION, data, expected=None, deadline=deadline)


class UnreadableMover:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        buckets: BucketRegistry,
        documents: DocumentStore,
        stubs: StubFiller,
    ) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._writer = writer
        self._buckets = buckets
        self._documents = documents
        self._stubs = stubs

    def _new_deadline(self) -> float:
        return self._cluster.clock.monotonic() + REPAIR_DEADLINE_S

    async def move_if_allowed(
        self, key: bytes, placed_by: Name, source: SetView, target: SetView
    ) -> bool:
        """Takes a key whose data could not be read. Returns whether `target` now has its record."""
        if not source.stamp or placed_by[0] == SYSTEM_BUCKET:
            return False
        found = await self._lookup.fence_and_find_in_previous_set(
            source, key, inline=True, deadline=self._new_deadline()
        )
        if (record := found.record) is None or not (
            is_given_up(found) or await self._may_give_up(found)
        ):
            return False
        rotation = self._cluster.shard_rotation(target, *placed_by)
        shards = dict.fromkeys(range(target.n), GIVEN_UP_SHARD)
        copy = StagedCopy(target.geometry, rotation, list(record.parts), inline_shards=shards)

        async def stage() -> StagedCopy:
            return copy

        if not await self._stubs.fill(record, KeyLocation(target, *placed_by), stage):
            (bucket, name), deadline = records.split_catalog_key(key), self._new_deadline()
            await write_retrying_stale_bucket(
                self._writer,
                self._buckets,
                target,
                await self._buckets.get(bucket, deadline=deadline),
                name,
                lambda epoch, base: copy.build_record(
                    record, epoch, base, record.bucket_generation
                ),
                shards=shards,
                condition=never_written_condition,
                former=source,
                deadline=deadline,
            )
        get_logger("holdfast.rebalance").warning(
            "unreadable version moved without its data", bucket=placed_by[0], key=placed_by[1]
        )
        return True

    async def _may_give_up(self, found: LookupResult) -> bool:
        """Requires the permission, a response from every drive, and a part that too few of them have."""
        view, record = found.view, found.record
        assert record is not None and view.stamp
        permission = await self._documents.read(_PERMISSION, deadline=self._new_deadline())
        if permission is None or int(permission.data) != view.stamp[0]:
            return False
        if found.responses.keys() != set(view.occupied):
            return False
        for part in (each for each in record.parts if each.size):
            _, damaged = await verify_part(
                self._cluster, found, part, deadline=self._new_deadline()
            )
            if len(found.holders - damaged) < record.k:
                return True
        return False
