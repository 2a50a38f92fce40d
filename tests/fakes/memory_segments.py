"""Segment files in memory, and a check of a catalog's account of its segments."""

from __future__ import annotations

import errno
import struct
from collections import Counter
from collections.abc import Callable

import msgspec

from node.storage_engine.catalog.catalog import Catalog


class MemorySegment:
    """Implements `SegmentFile`."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.synced = 0

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self.data[offset : offset + length])

    def write(self, offset: int, buffers: list[memoryview]) -> None:
        self.data[offset:] = b"".join(buffers)

    def sync(self) -> None:
        self.synced = len(self.data)

    def measure_size(self) -> int:
        return len(self.data)

    def evict(self, offset: int = 0, length: int = 0) -> None:
        """Does nothing: there is no cache."""

    disable_readahead = close = evict


class MemorySegments:
    """Implements the part of `SegmentDirectory` that appends, reads and recovery use."""

    def __init__(self) -> None:
        self.files: dict[int, MemorySegment] = {}

    def list_numbers(self) -> list[int]:
        return list(self.files)

    def create(self, number: int) -> MemorySegment:
        assert number not in self.files
        return self.files.setdefault(number, MemorySegment())

    def open(self, number: int) -> MemorySegment:
        if number not in self.files:
            raise FileNotFoundError(errno.ENOENT, "no such segment")
        return self.files[number]

    def sync(self) -> None:
        """Does nothing: a new file survives, if only empty."""

    def measure_in_place(self, number: int, file: MemorySegment) -> int | None:
        return len(file.data) if self.files.get(number) is file else None

    def quarantine(self, number: int) -> None:
        del self.files[number]

    def power_off(self, keep: Callable[[bytearray], bytearray] = lambda _: bytearray()) -> None:
        """Replaces each unsynced tail by what `keep` leaves of it."""
        for file in self.files.values():
            if file.synced < len(file.data):
                file.data[file.synced :] = keep(file.data[file.synced :])
                file.sync()


def find_accounting_errors(catalog: Catalog) -> list[str]:
    """Compares the registers, the reverse index and the counters. It parses the rows without the product's code."""
    catalog.write_pending_batch()
    scan = catalog.engine.scan
    wanted = {
        (*struct.unpack(">III", field[1:]), epoch + row[1:])
        for row, value in scan(b"r", b"s")
        for epoch, _, _, field in msgspec.msgpack.decode(value[:-8])[1]
        if field.startswith(b"\x03")
    }
    indexed = {
        (*struct.unpack(">III", row[1:] + value[:4]), value[4:-8])
        for row, value in scan(b"i", b"j")
    }
    live = Counter[int]()
    for number, _, length, _ in wanted:
        live[number] += length
    counted = Counter(
        {int.from_bytes(row[1:]): int.from_bytes(value[4:8]) for row, value in scan(b"e", b"f")}
    )
    found = [f"shard without an index row: {each}" for each in wanted - indexed]
    found += [f"index row without a shard: {each}" for each in indexed - wanted]
    if counted != live or catalog.segments.table.live_bytes != live.total():
        found.append(f"the segments count {dict(counted)} live bytes, but hold {dict(live)}")
    return found
