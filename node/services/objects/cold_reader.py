"""Reads an object's data from cold storage and verifies each block."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

import xxhash

from node.base.errors import DataCorrupt
from node.base.limits import COLD_BLOCK_BYTES, COLD_PAGE_BLOCKS
from node.base.model.cold_storage import SUM_BYTES, ColdLocation, page_name
from node.base.model.objects import MemoryCredit
from node.base.protocol.record import Record


class ColdDataSource(Protocol):
    """Fetches bytes [start, end) of the object `name` in `target` (TARGET/BUCKET), or raises Unavailable."""

    async def __call__(self, target: str, name: str, start: int, end: int, /) -> bytes: ...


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
        self._page_number, self._page = -1, b""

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
        return await self._read_verified(
            self._location.name, first, past, await self._find_block_sum(number)
        )

    async def _find_block_sum(self, block: int) -> bytes:
        location = self._location
        if not location.has_pages:
            return _get_sum(location.sums, block)
        number, index = divmod(block, COLD_PAGE_BLOCKS)
        if number != self._page_number:
            blocks = -(-self.record.size // COLD_BLOCK_BYTES)
            size = min(blocks - number * COLD_PAGE_BLOCKS, COLD_PAGE_BLOCKS) * SUM_BYTES
            name, expected = page_name(location.name, number), _get_sum(location.sums, number)
            self._page = await self._read_verified(name, 0, size, expected)
            self._page_number = number
        return _get_sum(self._page, index)

    async def _read_verified(self, name: str, first: int, past: int, expected: bytes) -> bytes:
        for _ in range(2):  # a block that was damaged in transit is intact the second time
            data = await self._read(self._location.target, name, first, past)
            if len(data) == past - first and xxhash.xxh3_64_digest(data) == expected:
                return data
        raise DataCorrupt(
            f"{self._location.target} returned data that differs from what was written"
        )

    async def close(self) -> None:
        """Does nothing, because no remote resource is held."""


def _get_sum(sums: bytes, index: int) -> bytes:
    return sums[index * SUM_BYTES : (index + 1) * SUM_BYTES]
