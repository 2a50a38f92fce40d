"""Records where the catalog's obsolete register values are, which RocksDB does not know until it compacts them.

Each time that `step_bytes` more have become obsolete, the key at hand gets a row with that amount. The rows are
written in the same batch as the delete, so they survive a restart, and the keys of any range add up to about its
garbage. node.storage_engine.catalog.reclaimer reads and deletes them, and listings use them to limit how
much garbage one scan crosses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from node.base.protocol.register import RegisterEntry
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.errors import DriveError

_ENTRY_BYTES = 56  # an entry's epochs and framing
_INDEX_ROW_BYTES = 32  # the value of a tombstone's index row, and RocksDB's marker for its deletion


class GarbageSamples:
    def __init__(self, put_number: Callable[[bytes, int], None]) -> None:
        self._put_number = put_number
        self._unsampled_bytes = 0
        self.step_bytes = 0  # set by the reclaimer; without one, nothing is recorded
        self.sampled_bytes = 0  # since the catalog was opened
        self.tombstone_index_bytes = 0  # deleted from that index since the catalog was opened

    def record_unindexed_tombstone(self, row: bytes) -> None:
        self.tombstone_index_bytes += len(row) + _INDEX_ROW_BYTES

    def record_dropped_entries(self, key: bytes, entries: Iterable[RegisterEntry]) -> None:
        for entry in entries:
            row = entry.payload
            self._unsampled_bytes += len(key) + len(row.record) + len(row.shard) + _ENTRY_BYTES
        if 0 < self.step_bytes <= self._unsampled_bytes:
            self._put_number(row_format.GARBAGE + key, self._unsampled_bytes)
            self.sampled_bytes += self._unsampled_bytes
            self._unsampled_bytes = 0


def find_garbage_boundary(
    engine: RocksDatabase, start: bytes, end: bytes, size_bytes: int
) -> bytes:
    """Returns the register row up to which a range has about `size_bytes` of garbage, or b"" if it has less."""
    for row, value in engine.scan(row_format.GARBAGE + start[1:], row_format.GARBAGE + end[1:]):
        with suppress(DriveError):  # only an estimate is lost
            size_bytes -= row_format.decode_bucket_generation(row, value)
        if size_bytes <= 0:
            return row_format.REGISTER + row[1:]
    return b""
