"""Reads an object's metadata or data (HeadObject, GetObject)."""

from __future__ import annotations

from dataclasses import dataclass

from node.model.cold_storage import with_original_parts
from node.model.conditions import check_read
from node.model.objects import NO_CONDITIONS, ByteRange, Conditions, ObjectReader
from node.model.versions import is_version
from node.objects.reader import Reader, resolve_range
from node.objects.versions import PlacedKey, Versions
from node.protocol.record import Record
from node.quorum.erasure_sets import Cluster
from node.quorum.lookup import Lookup


@dataclass(frozen=True, slots=True)
class ReadOperations:
    cluster: Cluster
    lookup: Lookup
    versions: Versions
    reader: Reader

    async def head(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        found = await self.reader.find(bucket, key, version, inline=False, deadline=deadline)
        assert found.record is not None
        check_read(found.record, conditions)
        return with_original_parts(found.record)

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
        found = await self.reader.find(bucket, key, version, inline=True, deadline=deadline)
        record = found.record
        assert record is not None
        if conditions is not NO_CONDITIONS:
            check_read(record, conditions)
        start, end = 0, record.size
        if byte_range is not None or part_number is not None:
            start, end = resolve_range(with_original_parts(record), byte_range, part_number)
        return await self.reader.open(found, start, end, customer_key, deadline=deadline)

    async def version(
        self, bucket: str, key: str, version: str, *, deadline: float
    ) -> Record | None:
        """Returns a version or delete marker by its id ("" for the current one), or None if it does not exist."""
        placed = PlacedKey(self.cluster.view(bucket, key), bucket, key)
        if not version:
            located = await self.lookup.locate(
                placed.view, placed.catalog_key, placed.former, deadline=deadline
            )
            return with_original_parts(located.record) if is_version(located.record) else None
        found = await self.versions.find(placed, version, inline=False, deadline=deadline)
        return None if found is None or found.record is None else with_original_parts(found.record)
