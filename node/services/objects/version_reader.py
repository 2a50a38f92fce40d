"""Looks up an object version and opens a byte range of it for reading."""

from __future__ import annotations

from functools import partial

from node.base.errors import (
    DataAtSource,
    DataCorrupt,
    InvalidPartNumber,
    InvalidRange,
    IsDeleteMarker,
    LatestIsDeleteMarker,
    NoSuchKey,
    NoSuchVersion,
    PlacementChanged,
)
from node.base.model import cold_storage
from node.base.model.encryption import METHOD
from node.base.model.objects import ByteRange, ObjectReader
from node.base.model.versions import AT_SOURCE, client_visible_id
from node.base.protocol import drive_ops
from node.base.protocol.parts import find_part
from node.base.protocol.record import Record, RecordKind, catalog_key
from node.base.protocol.stub import is_stub
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import InlineShards, LookupResult, QuorumLookup
from node.cluster.quorum.moving_keys import find_moving_key
from node.cluster.quorum.placement import (
    wait_for_new_placement,
)
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.shards.inline_reader import read_inline_object, read_inline_range
from node.cluster.shards.object_reader import InMemoryReader, ShardedObjectReader
from node.runtime.observe.metrics.integrity import IntegrityMetrics
from node.services.buckets.registry import BucketRegistry
from node.services.documents.corruption_reports import CorruptionReportingReader, log_corrupt_object
from node.services.encryption import DataKeyManager, DecryptingReader
from node.services.objects.cold_reader import ColdDataSource, ColdObjectReader
from node.services.objects.stub_data import locate_data
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_names import KeyLocation


class VersionReader:
    """Reads objects from inline shards, shard files or cold storage, and queues repairs for bad shards."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        buckets: BucketRegistry,
        finder: VersionFinder,
        encrypter: DataKeyManager,
        sources: ShardStreamFactory,
        cold_data: ColdDataSource,
        observer: IntegrityMetrics,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._buckets = buckets
        self._finder = finder
        self._encrypter = encrypter
        self._sources = sources
        self._cold_data = cold_data
        self._observer = observer

    async def find(
        self, bucket: str, key: str, version: str = "", *, inline: InlineShards, deadline: float
    ) -> LookupResult:
        """Returns the current or the given version. Raises NoSuchKey, NoSuchVersion or IsDeleteMarker."""
        view = self._cluster.set_for_key(bucket, key)
        try:
            if version:
                placed = KeyLocation(view, bucket, key)
                return await self._find_version(placed, version, inline, deadline)
            name = catalog_key(bucket, key)
            former = view.previous_set_for_key(bucket, key) if view.is_rebalancing else None
            if former is None:
                found = await self._lookup.find(view, name, inline=inline, deadline=deadline)
            else:
                found = await find_moving_key(
                    self._cluster,
                    self._lookup,
                    view,
                    name,
                    former,
                    inline=inline,
                    deadline=deadline,
                )
        except PlacementChanged as error:
            await wait_for_new_placement(self._cluster, view.stamp, error, deadline)
            return await self.find(bucket, key, version, inline=inline, deadline=deadline)
        record = found.record
        if record is not None and record.kind == RecordKind.MARKER:
            raise LatestIsDeleteMarker(key, client_visible_id(record))
        if record is None or record.kind != RecordKind.OBJECT:
            await self._buckets.get(bucket, deadline=deadline)  # raises NoSuchBucket
            raise NoSuchKey(key=key)
        return found

    async def _find_version(
        self, placed: KeyLocation, version: str, inline: InlineShards, deadline: float
    ) -> LookupResult:
        found = await self._finder.find(placed, version, inline=inline, deadline=deadline)
        if found is None or found.record is None:
            await self._buckets.get(placed.bucket, deadline=deadline)  # raises NoSuchBucket
            raise NoSuchVersion(key=placed.key, VersionId=version)
        if found.record.kind == RecordKind.MARKER:
            raise IsDeleteMarker(version)
        return found

    async def open(
        self, found: LookupResult, start: int, end: int, customer_key: bytes, *, deadline: float
    ) -> ObjectReader:
        """Opens bytes [start, end) of the version, decrypted."""
        if is_stub(found.record):
            found = await locate_data(self._lookup, found, deadline)
        record = found.record
        assert record is not None
        try:
            data_key = None
            if customer_key or METHOD in record.system:
                data_key = await self._encrypter.unwrap_data_key(record, customer_key)
            reading = await self._open_data(found, start, end, deadline)
        except DataCorrupt as error:
            self._report_corrupt(found, error)
            raise
        if data_key is not None:
            reading = DecryptingReader(reading, data_key)
        elif record.inline:
            return reading  # its bytes are in memory and verified
        return CorruptionReportingReader(reading, partial(self._report_corrupt, found))

    async def open_without_decrypting(
        self, found: LookupResult, start: int, end: int, *, deadline: float
    ) -> ObjectReader:
        """Opens bytes [start, end) of the version without decrypting them."""
        if is_stub(found.record):
            found = await locate_data(self._lookup, found, deadline)
        try:
            reading = await self._open_data(found, start, end, deadline)
        except DataCorrupt as error:
            self._report_corrupt(found, error)
            raise
        return CorruptionReportingReader(reading, partial(self._report_corrupt, found))

    def _report_corrupt(self, found: LookupResult, error: DataCorrupt) -> None:
        assert found.record is not None
        self._observer.count_corrupt_read()
        log_corrupt_object(found.key, found.record, error)

    async def _open_data(
        self, found: LookupResult, start: int, end: int, deadline: float
    ) -> ObjectReader:
        record = found.record
        assert record is not None

        read_repair = partial(self._queue_read_repair, found)

        if found.omits_shards:
            data = await read_inline_range(
                self._cluster, found, start, end, read_repair, deadline=deadline
            )
            return InMemoryReader(record, data, start, end, origin=start)
        if record.inline:
            data = await read_inline_object(self._lookup, found, read_repair, deadline=deadline)
            return InMemoryReader(record, data, start, end)
        if AT_SOURCE in record.system:
            raise DataAtSource()
        location = None if record.parts else cold_storage.cold_location_of(record)
        if location is not None:
            original = cold_storage.with_pre_transition_parts(record)
            return ColdObjectReader(self._cold_data, original, location, start, end)
        return ShardedObjectReader(self._sources, found, start, end, read_repair)

    def _queue_read_repair(self, found: LookupResult, slot: int, reason: str) -> None:
        """Counts a shard that could not be read, and queues a durable repair if it is corrupt or missing."""
        self._observer.count_shard_read_fallback(reason)
        record = found.record
        assert record is not None
        if reason not in ("rotten", "missing"):
            return
        if reason == "rotten":
            location = found.view.slots[slot]
            self._observer.count_corrupt_block(f"{location.node}{location.path}")
        if slot in found.responses and slot not in found.holders:
            return  # the drive never had the version, so the write has already queued a repair
        entry = drive_ops.EnqueueRepair(found.key, record.epoch, (slot,))
        deadline = self._clock.monotonic() + 5.0
        self._cluster.send_one_way_ops(found.view, found.holders, entry, deadline=deadline)


def resolve_range(
    record: Record, byte_range: ByteRange | None, part_number: int | None
) -> tuple[int, int]:
    """Returns (start, exclusive end). Raises InvalidRange if the range is not satisfiable."""
    if part_number is not None:
        if (found := find_part(record, part_number)) is not None:
            start, part = found
            return start, start + part.size
        raise InvalidPartNumber(ActualPartCount=str(len(record.parts)))
    if byte_range is None:
        return 0, record.size
    if byte_range.first is None:
        if not byte_range.last:
            raise InvalidRange(ActualObjectSize=str(record.size))
        return max(record.size - byte_range.last, 0), record.size  # no bytes if the object is empty
    if byte_range.first >= record.size:
        raise InvalidRange(ActualObjectSize=str(record.size))
    last = record.size - 1 if byte_range.last is None else min(byte_range.last, record.size - 1)
    return byte_range.first, last + 1
