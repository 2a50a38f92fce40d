"""Reads an object's metadata or data (HeadObject, GetObject)."""

from __future__ import annotations

from dataclasses import dataclass

from node.base.limits import SHORT_RANGE_BYTES
from node.base.model.cold_storage import with_pre_transition_parts
from node.base.model.conditions import check_read_preconditions
from node.base.model.objects import NO_CONDITIONS, ByteRange, Conditions, ObjectReader
from node.base.model.versions import is_object_or_delete_marker
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import READ_METADATA, READ_OBJECT, READ_SHORT_RANGE, QuorumLookup
from node.cluster.quorum.placement import (
    follows_placement,
)
from node.cluster.shards.inline_reader import InlineShardUnavailable
from node.services.objects.use_cases.base import StoreOperations
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_names import KeyLocation
from node.services.objects.version_reader import resolve_range


def _is_short(byte_range: ByteRange) -> bool:
    """Returns whether a range may be short. For an open one, that depends on the object's size."""
    if byte_range.last is None:
        return bool(byte_range.first)
    return byte_range.last - (byte_range.first or 0) <= SHORT_RANGE_BYTES


@dataclass(kw_only=True, eq=False, repr=False)
class ReadOperations(StoreOperations):
    cluster: Cluster
    lookup: QuorumLookup
    version_finder: VersionFinder

    async def head(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        found = await self.reader.find(
            bucket, key, version, inline=READ_METADATA, deadline=deadline
        )
        assert found.record is not None
        check_read_preconditions(found.record, conditions)
        return with_pre_transition_parts(found.record)

    async def get(
        self,
        bucket: str,
        key: str,
        *,
        byte_range: ByteRange | None = None,
        part_number: int | None = None,
        version: str = "",
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> ObjectReader:
        read = READ_SHORT_RANGE if byte_range and _is_short(byte_range) else READ_OBJECT
        while True:
            found = await self.reader.find(bucket, key, version, inline=read, deadline=deadline)
            record = found.record
            assert record is not None
            if conditions is not NO_CONDITIONS:
                check_read_preconditions(record, conditions)
            start, end = 0, record.size
            if byte_range is not None or part_number is not None:
                visible = with_pre_transition_parts(record)
                start, end = resolve_range(visible, byte_range, part_number)
            try:
                return await self.reader.open(found, start, end, customer_key, deadline=deadline)
            except InlineShardUnavailable:
                # Start again, because the object may have been overwritten. READ_OBJECT omits no shards.
                read = READ_OBJECT

    @follows_placement
    async def find_version(
        self, bucket: str, key: str, version: str, *, deadline: float
    ) -> Record | None:
        """Returns a version or delete marker by its id ("" for the current one), or None if it does not exist."""
        placed = KeyLocation(self.cluster.set_for_key(bucket, key), bucket, key)
        if not version:
            located = await self.lookup.find_in_current_or_previous_set(
                placed.view, placed.catalog_key, placed.previous_erasure_set, deadline=deadline
            )
            record = located.record if is_object_or_delete_marker(located.record) else None
        else:
            found = await self.version_finder.find(placed, version, inline=False, deadline=deadline)
            record = None if found is None else found.record
        return None if record is None else with_pre_transition_parts(record)
