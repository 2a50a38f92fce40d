"""Verifies the shards in a drive's segments in the order in which they are stored.

In key order, each shard and its index row cost a seek, which for 200 million keys takes a hard disk more than a month.
A large drive therefore reads its segments first, and then its keys without these shards. The checksum that follows a
shard covers its key and epoch. The shard's own checksum, which needs its record, is left to reads and repairs.

The cursor carries the whole state. It starts with NUL, which no key does.
"""

from __future__ import annotations

import msgspec

from node.base.protocol import drive_ops
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.segment_table import IndexedShard
from node.storage_engine.errors import DriveError

_MARK = b"\0"
_PAGE_SHARDS = 512


class SegmentCursor(msgspec.Struct, array_like=True):
    """The position of a scrub that reads the segments first."""

    last: int  # later segments were written after the scrub began, and wait for the next one
    segment: int = 0  # above `last` once the keys are being scanned
    offset: int = 0
    indexed_bytes: int = 0  # in this segment, before `offset`
    # The range of segments that lack index rows. Their shards are verified with the keys, which restores the rows.
    damaged: tuple[int, int] | None = None
    key: bytes = b""  # the last one that was scanned

    def encode(self) -> bytes:
        return _MARK + msgspec.msgpack.encode(self)

    def has_verified(self, segment: int) -> bool:
        return self.damaged is None or not self.damaged[0] <= segment <= self.damaged[1]


def decode_cursor(after: bytes) -> SegmentCursor | None:
    """Returns None for the cursor of a scrub in key order, which is a key."""
    return msgspec.msgpack.decode(after[1:], type=SegmentCursor) if after[:1] == _MARK else None


def scrub_next_shards(
    catalog: Catalog, cursor: SegmentCursor, limit_bytes: int
) -> drive_ops.ScrubPage:
    """Verifies the next shards of one segment with a single read."""
    table = catalog.segments.table
    [number] = table.list_numbers(cursor.segment, 1) or [cursor.last + 1]
    if number != cursor.segment:
        cursor.segment, cursor.offset, cursor.indexed_bytes = number, 0, 0
    if number > cursor.last:
        return drive_ops.ScrubPage((), (), cursor.encode(), 0, 0)
    shards = table.list_shards(number, cursor.offset, _PAGE_SHARDS, limit_bytes)
    if not shards:
        # Shards that were released meanwhile only make the counter smaller.
        if cursor.indexed_bytes < table.get(number).live:
            cursor.damaged = (cursor.damaged or (number,))[0], number
        cursor.segment, cursor.offset, cursor.indexed_bytes = number + 1, 0, 0
        return drive_ops.ScrubPage((), (), cursor.encode(), 0, 0)
    start = shards[0].location.offset
    shards = [shard for shard in shards if shard.location.offset <= start + limit_bytes]
    end = max(shard.location.offset + shard.location.length for shard in shards)
    data = memoryview(catalog.segments.read_range(number, start, end - start))
    faults = []
    for shard in shards:
        _, offset, length = shard.location
        if not shard.key:
            cursor.damaged = (cursor.damaged or (number,))[0], number
        elif _is_corrupt(catalog, shard, data[offset - start : offset - start + length]):
            faults.append((shard.key, shard.epoch, "inline"))
    size_bytes = sum(shard.location.length for shard in shards)
    cursor.offset = shards[-1].location.offset + 1
    cursor.indexed_bytes += size_bytes
    return drive_ops.ScrubPage(tuple(faults), (), cursor.encode(), 0, size_bytes, len(shards))


def _is_corrupt(catalog: Catalog, shard: IndexedShard, data: memoryview) -> bool:
    try:
        row_format.verify_checksum(shard.key + shard.epoch, data)
    except DriveError:
        # One unreadable sector fails the whole range, so the shard is read by itself.
        if not catalog.segments.read(shard.location, shard.key, shard.epoch, evict=True):
            return _is_referenced(catalog, shard)
    return False


def _is_referenced(catalog: Catalog, shard: IndexedShard) -> bool:
    try:
        entry = catalog.load_key_state(shard.key).find_entry(shard.epoch)
    except DriveError:
        return False  # the scan of the keys reports the row
    field = row_format.encode_shard_location(shard.location)
    return entry is not None and entry.payload.shard == field
