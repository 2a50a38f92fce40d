"""Reads an object's data from cold storage and verifies each block."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

import xxhash

from node.base.errors import DataCorrupt
from node.base.limits import COLD_BLOCK_BYTES
from node.base.model.cold_storage import ColdLocation
from node.base.model.objects import MemoryCredit
from node.base.protocol.record import Record

_SUM_BYTES = 8


class ColdDataSource(Protocol):
    """Fetches bytes [start, end) from a cold storage location, or raises Unavailable."""

    async def __call__(self, location: ColdLocation, start: int, end: int, /) -> bytes: ...


class ColdObjectReader:
    """Implements `ObjectReader` for data in cold storage. `record` must include the original parts."""

    def __init__(
        self, read: ColdDataSource, record: Record, location: ColdLocation, start: int, end: int
    ) -> None:
        self.record = record
        self.start = start
        self.end = end
        self.min_memory_bytes = min(end - start, COLD_BLOCK_BYTES)
        self._read = read
        self._location = location

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        at = self.start
        while at < self.end:
            number = at // COLD_BLOCK_BYTES
            first = number * COLD_BLOCK_BYTES
            data = await self._read_block(number)
            until = min(first + len(data), self.end)
            yield memoryview(data)[at - first : until - first]
            at = until

    async def _read_block(self, number: int) -> bytes:
        first = number * COLD_BLOCK_BYTES
        past = min(first + COLD_BLOCK_BYTES, self.record.size)
        expected = self._location.sums[number * _SUM_BYTES : (number + 1) * _SUM_BYTES]
        for _ in range(2):  # a block that was damaged in transit is intact the second time
            data = await self._read(self._location, first, past)
            if len(data) == past - first and xxhash.xxh3_64_digest(data) == expected:
                return data
        raise DataCorrupt(
            f"{self._location.target} returned data that differs from what was written"
        )

    async def close(self) -> None:
        """Does nothing, because no remote resource is held."""
