"""Relocates one key from its previous erasure set to the set that owns it now.

The key is first fenced in the previous set, so it cannot change there. Its shard files are reused if possible
(node.services.repair.shard_reuse). Otherwise its data is read, encoded for the new geometry and compared with its
digest. The copy is committed only if the key was never written in the new set, so a client's concurrent write or
delete wins. The old copy stays until no request can still be reading both sets (node.services.rebalance.job).
tests/model/move_model.py checks these rules. A request that changes only the record moves only that (decision 0076).
"""

from __future__ import annotations

from contextlib import suppress

from node.base.config.feature_levels import STUBS
from node.base.errors import HoldfastError, NoSuchBucket, TargetFailed
from node.base.limits import SYNC_BUDGET_S
from node.base.model.buckets import BucketInfo
from node.base.model.cold_storage import cold_location_of
from node.base.model.conditions import (
    ConcurrentWrite,
    Condition,
    RelocationTargetOccupied,
    build_unchanged_condition,
    never_written_condition,
)
from node.base.model.encryption import SEALS
from node.base.model.objects import ObjectReader
from node.base.model.versions import identify_data
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.base.protocol.stub import STUB_SHARD, mark_as_stub
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.shards.body_writer import BodyWriter
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.shards.inline_reader import read_inline_object
from node.cluster.shards.object_reader import InMemoryReader, ShardedObjectReader
from node.cluster.shards.stripe_reader import skip_read_repair
from node.cluster.shards.upload_bodies import CopySourceBody
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import write_retrying_stale_bucket
from node.services.jobs.step import Step, get_current_step
from node.services.repair.shard_reuse import ShardReuser, can_reuse_shards
from node.services.repair.staged_copy import StagedCopy

_SYSTEM_KEYS = records.catalog_key(records.SYSTEM_BUCKET, "")
_NONCURRENT_KEYS = records.catalog_key(records.SYSTEM_BUCKET, records.VERSION_PREFIX)
_UPLOAD_PARTS = records.catalog_key(records.SYSTEM_BUCKET, "part/")


class KeyRelocator:
    """Copies versions between erasure sets."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        body_writer: BodyWriter,
        sources: ShardStreamFactory,
        buckets: BucketRegistry,
        reuser: ShardReuser,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._body_writer = body_writer
        self._sources = sources
        self._buckets = buckets
        self._reuser = reuser

    async def relocate(
        self,
        name: tuple[str, str],
        target: SetView,
        former: SetView,
        placed_by: tuple[str, str] | None = None,
        *,
        is_background: bool = False,
        may_defer: bool = False,
        deadline: float,
    ) -> int:
        """Relocates a key and returns the bytes copied (0 if none were needed). Retry later on Unavailable.

        `placed_by` is the (bucket, key) that determines this name's placement, as for the parts of an upload.
        `is_background` means that the caller holds no lock, so its job's step may be renewed between pieces.
        `may_defer` leaves a version's shard files where they are, and writes a stub (decision 0076).
        """
        catalog_key = records.catalog_key(*name)
        found = await self._lookup.fence_and_find_in_previous_set(
            former, catalog_key, inline=True, deadline=deadline
        )
        record, placed_by = found.record, placed_by or name
        if record is None or record.kind == RecordKind.TOMBSTONE:
            return 0
        # A blocked move must not copy data repeatedly, and deleting an unreadable object must unblock it.
        if record.parts:
            there = await self._lookup.find(target, catalog_key, deadline=deadline)
            if there.supersedes_previous_set:
                return 0
        try:
            info = await self._buckets.get(name[0], deadline=deadline)
        except NoSuchBucket:
            return 0
        if may_defer and self._can_defer(record, target):
            await self._write_stub(found, target, info, placed_by, deadline)
            return 0
        step = get_current_step() if is_background else None
        copy = await self.stage(found, target, placed_by, step, deadline=deadline)
        is_written = await self._commit(found, target, info, name[1], record, copy)
        return record.size if is_written else 0

    def _can_defer(self, record: Record, target: SetView) -> bool:
        has_files = not record.inline and bool(record.size and record.parts)
        is_supported = bool(target.stamp) and self._cluster.supports_feature_level(STUBS)
        return has_files and is_supported

    async def _write_stub(
        self,
        found: LookupResult,
        target: SetView,
        info: BucketInfo,
        placed_by: tuple[str, str],
        deadline: float,
    ) -> None:
        assert found.record is not None
        rotation = self._cluster.shard_rotation(target, *placed_by)
        record = records.replace(
            mark_as_stub(found.record), k=target.geometry.k, n=target.n, rotation=rotation
        )
        with suppress(RelocationTargetOccupied, ConcurrentWrite):
            await write_retrying_stale_bucket(
                self._writer,
                self._buckets,
                target,
                info,
                records.split_catalog_key(found.key)[1],
                lambda epoch, base: records.replace(record, epoch=epoch, base=base),
                shards=dict.fromkeys(range(target.n), STUB_SHARD),
                condition=never_written_condition,
                former=found.view,
                deadline=deadline,
            )

    async def copy_again(
        self, old: LookupResult, new: LookupResult, placed_by: tuple[str, str], *, deadline: float
    ) -> None:
        """Replaces the data of an unreadable new copy with that of the old one, if both are the same version."""
        assert old.record is not None and new.record is not None
        if not new.record.etag or identify_data(old.record) != identify_data(new.record):
            return
        bucket, key = records.split_catalog_key(new.key)
        try:
            info = await self._buckets.get(bucket, deadline=deadline)
        except NoSuchBucket:
            return
        copy = await self._encode_parts(old, new.view, placed_by, deadline)
        same = build_unchanged_condition(new.record)
        await self._commit(old, new.view, info, key, new.record, copy, same)

    async def stage(
        self,
        found: LookupResult,
        target: SetView,
        placed_by: tuple[str, str],
        step: Step | None,
        *,
        deadline: float,
    ) -> StagedCopy:
        """Stores the data of `found` in `target`, without a record."""
        # All parts of an upload need one rotation, including those that have yet to arrive.
        if not found.key.startswith(_UPLOAD_PARTS) and can_reuse_shards(found, target):
            self._body_writer.check_writable(target, target.geometry)
            return await self._reuser.stage(found, target, step)
        return await self._encode_parts(found, target, placed_by, deadline)

    async def _commit(
        self,
        found: LookupResult,
        target: SetView,
        info: BucketInfo,
        key: str,
        record: Record,
        copy: StagedCopy,
        condition: Condition = never_written_condition,
    ) -> bool:
        """Commits `record` with the data of `copy`. Returns False if a client's write came first."""
        try:
            await write_retrying_stale_bucket(
                self._writer,
                self._buckets,
                target,
                info,
                key,
                lambda epoch, base: copy.build_record(record, epoch, base, info.generation),
                shards=copy.inline_shards,
                staged=copy.slots,
                condition=condition,
                former=found.view,
                deadline=self._clock.monotonic() + SYNC_BUDGET_S,
            )
        except HoldfastError as error:
            copy.discard_unless_in_doubt(self._cluster, target, error)
            if not isinstance(error, RelocationTargetOccupied | ConcurrentWrite):
                raise
            return False
        return True

    async def _encode_parts(
        self,
        found: LookupResult,
        target: SetView,
        placed_by: tuple[str, str],
        deadline: float,
    ) -> StagedCopy:
        """Stores each part of the version in `target`, durably or as inline shards for the commit."""
        geometry = target.system_geometry if _is_document(found.key) else target.geometry
        rotation = self._cluster.shard_rotation(target, *placed_by)
        record, copy = found.record, StagedCopy(geometry, rotation)
        assert record is not None
        if record.inline:  # unless it has data, which replaces these
            copy.inline_shards = dict.fromkeys(range(target.n), b"")
        # The completed object will refer to the shard files of an upload's part, however small the part is.
        may_inline = len(record.parts) == 1 and not found.key.startswith(_UPLOAD_PARTS)
        # A restored copy expires by dropping its parts, which an inline record cannot do.
        may_inline = may_inline and cold_location_of(record) is None
        begin = 0
        sealed = SEALS in record.system
        try:
            for part in record.parts:
                if not part.size:
                    copy.parts.append(part)
                    continue
                reading: ObjectReader
                if record.inline:
                    data = await read_inline_object(self._lookup, found, deadline=deadline)
                    reading = InMemoryReader(record, data, 0, part.size)
                else:
                    reading = ShardedObjectReader(
                        self._sources, found, begin, begin + part.size, skip_read_repair
                    )
                try:
                    stored = await self._body_writer.store(
                        target,
                        geometry,
                        rotation,
                        CopySourceBody(reading),
                        number=part.number,
                        may_inline=may_inline,
                        must_inline=_is_document(found.key),
                        budget_s=SYNC_BUDGET_S,
                    )
                finally:
                    await reading.close()
                copy.parts.append(
                    records.replace(stored.part, etag=part.etag, checksums=part.checksums)
                )
                copy.inline_shards = stored.shards
                if stored.staged is not None:
                    copy.slots = stored.staged if copy.slots is None else copy.slots & stored.staged
                # The ETag of encrypted data is not the digest of its ciphertext. Shard checksums cover it.
                if part.etag and not sealed and stored.part.etag != part.etag:
                    raise TargetFailed("the relocated copy does not match the original's digest")
                begin += part.size
        except BaseException:  # also a request that has timed out
            copy.discard(self._cluster, target)
            raise
        return copy


def _is_document(key: bytes) -> bool:
    """Returns whether a record has the system bucket's code and is inline at any size, as that of an upload is too."""
    return key.startswith(_SYSTEM_KEYS) and not key.startswith((_NONCURRENT_KEYS, _UPLOAD_PARTS))
