"""The catalog's account of the segments: a reverse index of their live shards, and byte counters for each.

Both change in the same batch as the register that gains or drops a shard. Only the counters are kept in memory, in
arrays, which take 20 bytes for each segment.
"""

from __future__ import annotations

import math
import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from node.base.protocol import epoch as ep
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.catalog.row_format import ShardLocation
from node.storage_engine.errors import DriveError

_NUMBER = struct.Struct(">I")
_POSITION = struct.Struct(">II")
_USAGE = struct.Struct(">IIII")


class SegmentUsage(NamedTuple):
    """The byte counters of one segment."""

    size: int = 0
    live: int = 0  # shards that the index lists
    holes: int = 0  # punched out, and so free again
    tolerated: int = 0  # garbage that was left after the last search for holes

    @property
    def garbage(self) -> int:
        return max(0, self.size - self.holes - self.live)


class IndexedShard(NamedTuple):
    """A row of the reverse index. A corrupt row has an empty key and no length."""

    location: ShardLocation
    key: bytes
    epoch: bytes


@dataclass(slots=True)
class IndexSum:
    """The state of a scan of a segment's index: the bytes found before `offset`, and those released since."""

    segment: int
    offset: int = 0
    found: int = 0
    released: int = 0
    is_valid: bool = True


class SegmentTable:
    """The counters and the reverse index. Callers hold the serving lock, except to read the totals."""

    def __init__(self, catalog: CatalogRows) -> None:
        self._catalog = catalog
        self._numbers = array("I")
        self._columns = tuple(array("I") for _ in SegmentUsage._fields)
        self.changed: set[int] = set()
        self.unranked: set[int] = set()  # changed since maintenance last chose a segment
        self.version = 0  # counts changes
        self.live_bytes = 0
        self.garbage_bytes = 0
        self.index_sum: IndexSum | None = None

    def load(self) -> list[int]:
        """Loads the counters, and returns the segments whose row is corrupt."""
        corrupt = []
        prefix = row_format.SEGMENT
        for row, value in self._catalog.engine.scan(prefix, row_format.prefix_upper_bound(prefix)):
            (number,) = _NUMBER.unpack(row[1:])
            try:
                self.set(
                    number, SegmentUsage(*_USAGE.unpack(row_format.verify_checksum(row, value)))
                )
            except DriveError:
                corrupt.append(number)
        self.changed.clear()
        return corrupt

    # ---- counters ----
    def __len__(self) -> int:
        return len(self._numbers)

    def __contains__(self, number: int) -> bool:
        at = bisect_left(self._numbers, number)
        return at < len(self._numbers) and self._numbers[at] == number

    def __iter__(self) -> Iterator[tuple[int, int, int, int, int]]:
        """Yields each segment's number, followed by the fields of its SegmentUsage."""
        sizes, lives, holes, tolerated = self._columns
        return zip(self._numbers, sizes, lives, holes, tolerated, strict=True)

    def list_numbers(self, first: int = 0, limit: int | None = None) -> list[int]:
        at = bisect_left(self._numbers, first)
        return self._numbers[at : None if limit is None else at + limit].tolist()

    def get(self, number: int) -> SegmentUsage:
        if number not in self:
            return SegmentUsage()
        at = bisect_left(self._numbers, number)
        sizes, lives, holes, tolerated = self._columns
        return SegmentUsage(sizes[at], lives[at], holes[at], tolerated[at])

    def set(self, number: int, usage: SegmentUsage) -> None:
        at = bisect_left(self._numbers, number)
        if at == len(self._numbers) or self._numbers[at] != number:
            self._numbers.insert(at, number)
            for column in self._columns:
                column.insert(at, 0)
        sizes, lives, holes, tolerated = self._columns
        self.live_bytes += usage.live - lives[at]
        self.garbage_bytes += usage.garbage - max(0, sizes[at] - holes[at] - lives[at])
        sizes[at], lives[at], holes[at], tolerated[at] = usage
        self.changed.add(number)
        self.unranked.add(number)
        self.version += 1

    def remove(self, number: int) -> None:
        self.set(number, SegmentUsage())
        at = bisect_left(self._numbers, number)
        for column in (self._numbers, *self._columns):
            del column[at]
        self.changed.discard(number)
        self._catalog.delete(row_format.SEGMENT + _NUMBER.pack(number))

    def write_changes(self) -> None:
        for number in self.changed:
            row = row_format.SEGMENT + _NUMBER.pack(number)
            self._catalog.put(row, row_format.append_checksum(row, _USAGE.pack(*self.get(number))))
        self.changed.clear()

    # ---- the reverse index ----
    def add_shard(self, location: ShardLocation, key: bytes, epoch: bytes) -> None:
        number, offset, length = location
        self._catalog.put(*_encode_index_row(location, key, epoch))
        size, live, holes, tolerated = self.get(number)
        self.set(number, SegmentUsage(max(size, offset + length), live + length, holes, tolerated))

    def release_shard(self, location: ShardLocation) -> None:
        """Turns a shard into garbage."""
        number, offset, length = location
        self._catalog.delete(_make_index_key(number, offset))
        size, live, holes, tolerated = self.get(number)
        if live:
            self.set(number, SegmentUsage(size, max(0, live - length), holes, tolerated))
        counted = self.index_sum
        if counted is not None and counted.segment == number and offset < counted.offset:
            counted.released += length

    def is_indexed(self, location: ShardLocation) -> bool:
        return self._catalog.get(_make_index_key(location.segment, location.offset)) is not None

    def ensure_indexed(self, location: ShardLocation, key: bytes, epoch: bytes) -> None:
        """Restores a missing or corrupt index row. The audit that follows the scrub corrects the counter."""
        row, value = _encode_index_row(location, key, epoch)
        if self._catalog.get(row) == value:
            return
        self._catalog.put(row, value)
        number, offset, length = location
        if number not in self:
            self.set(number, SegmentUsage(offset + length, length))
        if self.index_sum is not None:
            self.index_sum.is_valid = False

    def list_shards(
        self, number: int, offset: int, limit: int, limit_bytes: float = math.inf
    ) -> list[IndexedShard]:
        """Returns the index rows of a segment from `offset` on. Writes the pending batch first."""
        self._catalog.write_pending_batch()
        rows = self._catalog.engine.scan(
            _make_index_key(number, offset), _make_index_key(number + 1, 0)
        )
        found = []
        for row, value in rows:
            found.append(shard := _decode_index_row(row, value))
            limit_bytes -= shard.location.length
            if len(found) >= limit or limit_bytes <= 0:
                break
        return found

    def scan_shards(self, number: int, offset: int = 0) -> Iterator[IndexedShard]:
        """Yields the index rows of a segment. The caller may change the catalog meanwhile."""
        while page := self.list_shards(number, offset, 1024):
            yield from page
            offset = page[-1].location.offset + 1


def _make_index_key(number: int, offset: int) -> bytes:
    return row_format.SEGMENT_INDEX + _POSITION.pack(number, offset)


def _encode_index_row(location: ShardLocation, key: bytes, epoch: bytes) -> tuple[bytes, bytes]:
    row = _make_index_key(location.segment, location.offset)
    return row, row_format.append_checksum(row, _NUMBER.pack(location.length) + epoch + key)


def _decode_index_row(row: bytes, value: bytes) -> IndexedShard:
    number, offset = _POSITION.unpack(row[1:])
    try:
        payload = row_format.verify_checksum(row, value)
    except DriveError:
        return IndexedShard(ShardLocation(number, offset, 0), b"", b"")
    key_at = _NUMBER.size + ep.EPOCH_BYTES
    location = ShardLocation(number, offset, _NUMBER.unpack_from(payload)[0])
    return IndexedShard(location, payload[key_at:], payload[_NUMBER.size : key_at])
