"""The binary format of the key-value pairs ("rows") in a drive's RocksDB metadata catalog.

    r key          register: highest epoch and entries, with small inline shards embedded
    u key epoch    in-doubt entry: when it was accepted; committing a plain write only deletes this row
    q key          repair entry: the newest epoch known to be missing, since when, and on which slots
    h 0 slots      the counters of the repair entries that name these slots (node.storage_engine.catalog.backlog)
    h 1 slots position   index of those entries in order of arrival: the key, its epoch, and since when
    d data_id      referenced shard file: its size and reference count
    s data_id      staged shard file: complete and synced, but not yet referenced
    t key          when a tombstone was accepted: a hint for the collector; the register is authoritative
    x data_id      released shard file: no longer referenced, and waiting to be unlinked; its size
    g key          a sample of obsolete register values (node.storage_engine.catalog.garbage_samples)
    b bucket       the bucket's fenced generation
    B label bucket       the bucket index (node.storage_engine.catalog.bucket_index)
    c bucket       usage counters (node.storage_engine.catalog.usage_counters)
    C bucket       the counters of a recount in progress (node.storage_engine.catalog.usage_recount)
    e segment      a segment's byte counters (node.storage_engine.catalog.segment_table)
    i segment offset     reverse index: the length, epoch and key of a live shard in a segment
    j number       the keys of a batch that the journal may lack (node.storage_engine.salvage.journal)
    m name         metadata: catalog format, floor, clean shutdown, synced mark
    (shards) key epoch   inline shards too large to embed, in a column family with blob files

Format 1 stores such shards in that column family, and format 2 in segment files. A catalog keeps format 1, which older
releases can open, until it receives EnableSegments.

Every value ends with an XXH3-64 checksum seeded by the row's key, which detects corrupt and misplaced rows.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from functools import partial
from operator import itemgetter
from typing import NamedTuple

import msgspec
from xxhash import xxh3_64_digest, xxh3_64_intdigest

from node.base.limits import DRIVE_EMBEDDED_SHARD_BYTES
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import DriveFault, RebuildCheckpoint, ScrubState, UsageCounts
from node.base.protocol.register import EntryRow as EntryRow
from node.base.protocol.register import KeyRegister, RegisterEntry
from node.storage_engine.errors import DriveError

BLOB_FORMAT, SEGMENT_FORMAT = 1, 2

REGISTER, IN_DOUBT, QUEUE, DATA, STAGED, BUCKET, META = b"r", b"u", b"q", b"d", b"s", b"b", b"m"
TOMBSTONE, USAGE = b"t", b"c"
BUCKET_INDEX, RECOUNTED = b"B", b"C"
RELEASED, GARBAGE = b"x", b"g"
SEGMENT, SEGMENT_INDEX = b"e", b"i"
REPAIR_INDEX = b"h"
JOURNAL_NOTE = b"j"
REPAIR_GROUP, _REPAIR_POSITION = REPAIR_INDEX + b"\0", REPAIR_INDEX + b"\1"
ROW_FORMAT = META + b"format"
ROW_FLOOR = META + b"floor"
ROW_CLEAN = META + b"clean"
ROW_REBUILDING = META + b"filling"  # present until a replacement drive is rebuilt
ROW_REBUILD_CHECKPOINT = META + b"rebuilt"  # meaningful only beside ROW_REBUILDING
ROW_INCOMPLETE = META + b"incomplete"  # the rebuild stored a record without its data
ROW_PLACEMENT = META + b"placement"  # the newest placement revision that a request has carried
ROW_SEALED = META + b"sealed"  # older placement revisions are refused
ROW_VIEW = META + b"view"  # the newest adopted view of the set
ROW_DRIVE = META + b"drive"
ROW_SCRUB = META + b"scrub"
ROW_BACKLOG = META + b"backlog"  # the number of tombstones, and how far the backlog is counted
ROW_SCAN = META + b"scan"  # the checkpoint of this node's redundancy scan
ROW_COUNTED = META + b"counted"  # time of the last recount; absent if the counters are unknown
ROW_USAGE_TOTAL = META + b"usage"  # the sum of all usage counters
ROW_RECOUNT = META + b"recount"  # the cursor of a recount in progress
ROW_BUCKET_COUNT = META + b"buckets"  # absent unless the bucket index is complete and trusted
ROW_KEY_CHECKSUMS = META + b"checksums"  # present if the usage rows have valid checksums
ROW_FILE_BYTES = META + b"files"  # the total size of the referenced shard files
ROW_ROLLED_BACK = META + b"forgot"  # synced writes were lost; the drive must not vote
ROW_SYNCED_MARK = META + b"synced"  # the segment and offset up to which appends are durable
ROW_NEXT_SEGMENT = META + b"segment"  # the lowest unused segment number
ROW_CONVERSION = META + b"converting"  # the last converted key, while blob shards remain

SHARD_NONE = b""
SHARD_APART = b"\x01"  # stored in its own row
SHARD_LOST = b"\x02"  # the shard was unreadable, or the record was repaired without it
_EMBEDDED = b"\x00"
_IN_SEGMENT = b"\x03"  # followed by a ShardLocation


class ShardLocation(NamedTuple):
    """The place of a shard in a segment file. `length` includes the checksum that follows the shard."""

    segment: int
    offset: int
    length: int


class RegisterRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The stored state of one key on one drive: the highest epoch seen, and the key's writes by epoch."""

    highest: bytes
    entries: tuple[EntryRow, ...]


class UsageRow(UsageCounts, array_like=True, frozen=True):
    """A bucket's counters. Older releases ignore the checksums, and drop them when they rewrite the row."""

    key_checksum: int = 0
    upload_checksum: int = 0


CURRENT_COUNT, NONCURRENT_COUNT, KEY_CHECKSUM, UPLOAD_CHECKSUM = (
    0,
    2,
    4,
    5,
)  # positions in a UsageRow
_SYSTEM = rec.SYSTEM_BUCKET.encode()
_COUNTED_PREFIXES = (
    (rec.VERSION_PREFIX.encode(), NONCURRENT_COUNT),
    (rec.UPLOAD_PREFIX.encode(), UPLOAD_CHECKSUM),
)


class RepairQueueRow(msgspec.Struct, array_like=True, frozen=True):
    epoch: bytes
    since_s: float
    missed: tuple[int, ...]


class IndexedQueueRow(RepairQueueRow, frozen=True):
    """A repair entry with its position in the index. Older releases read it as a RepairQueueRow."""

    position: int = 0


class RepairIndexRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    key: bytes
    epoch: bytes
    since_s: float


class RepairGroupRow(msgspec.Struct, array_like=True):
    """The repair entries that name the slots `missed`. Their positions are from `head` up to `tail` (exclusive)."""

    missed: tuple[int, ...]
    count: int
    head: int
    tail: int
    oldest_s: float
    is_head_removed: bool = False


class BacklogRow(msgspec.Struct, array_like=True, frozen=True):
    cursor: bytes
    tombstones: int


class ShardFileRow(msgspec.Struct, array_like=True, frozen=True):
    size: int
    references: int


class StagedFileRow(msgspec.Struct, array_like=True, frozen=True):
    size: int
    since_s: float


# In a RegisterRow with one entry, these bytes lie between the highest epoch and the entry's epoch: the MessagePack
# headers of an array of one, an array of four, and 24 bytes.
_ONE_ENTRY = slice(3 + ep.EPOCH_BYTES, 7 + ep.EPOCH_BYTES)
ONLY_EPOCH = slice(_ONE_ENTRY.stop, _ONE_ENTRY.stop + ep.EPOCH_BYTES)
_ONE_ENTRY_HEAD = b"\x91\x94\xc4\x18"
_TWO_ENTRIES = b"\x92"
# Identifies the write or promise of a register, unless it has several entries.
get_only_write = itemgetter(slice(_ONE_ENTRY.start, ONLY_EPOCH.stop))
# The entry's base follows, and then its record, whose MessagePack header has one or two bytes for the length.
_ITS_RECORD = ONLY_EPOCH.stop + 2 + ep.EPOCH_BYTES
_HEAD_AND_KIND_AT = {
    header: (slice(start, start + len(rec.HEAD)), start + rec.KIND_AT)
    for header, start in ((0xC4, _ITS_RECORD + 2), (0xC5, _ITS_RECORD + 3))
}
_LAST_KIND_AT = _ITS_RECORD + 3 + rec.KIND_AT

_encoder = msgspec.msgpack.Encoder()
_LOST_AT_THE_END = _encoder.encode(SHARD_LOST)
_SINCE = struct.Struct(">d")
_GENERATION = struct.Struct(">q")
_LOCATION = struct.Struct(">III")


def compute_checksum(row: bytes, payload: bytes | memoryview) -> bytes:
    return xxh3_64_digest(payload, xxh3_64_intdigest(row))


def append_checksum(row: bytes, payload: bytes | memoryview) -> bytes:
    return b"".join((payload, xxh3_64_digest(payload, xxh3_64_intdigest(row))))


def verify_checksum[B: (bytes, memoryview)](row: bytes, value: B) -> B:
    """Returns the payload of a row. Raises DriveError(CORRUPT) if the checksum fails."""
    payload = value[:-8]
    if len(value) < 8 or xxh3_64_digest(payload, xxh3_64_intdigest(row)) != value[-8:]:
        raise DriveError(DriveFault.CORRUPT, f"catalog row {row[:1].decode()}:{row[1:].hex()}")
    return payload


def encode(row: bytes, value: msgspec.Struct) -> bytes:
    payload = _encoder.encode(value)  # every commit comes here, so `append_checksum` is inlined
    return payload + xxh3_64_digest(payload, xxh3_64_intdigest(row))


def _decode[T](kind: msgspec.msgpack.Decoder[T], row: bytes, value: bytes) -> T:
    payload = verify_checksum(row, value)
    try:
        return kind.decode(payload)
    except msgspec.MsgspecError as error:
        raise DriveError(
            DriveFault.CORRUPT, f"catalog row {row[:1].decode()}:{row[1:].hex()}: {error}"
        ) from error


# These take (row, value) and raise DriveError(CORRUPT).
decode_register = partial(_decode, msgspec.msgpack.Decoder(RegisterRow))
decode_queue = partial(_decode, msgspec.msgpack.Decoder(RepairQueueRow))
decode_indexed_queue = partial(_decode, msgspec.msgpack.Decoder(IndexedQueueRow))
decode_repair_index = partial(_decode, msgspec.msgpack.Decoder(RepairIndexRow))
decode_repair_group = partial(_decode, msgspec.msgpack.Decoder(RepairGroupRow))
decode_backlog = partial(_decode, msgspec.msgpack.Decoder(BacklogRow))
decode_data = partial(_decode, msgspec.msgpack.Decoder(ShardFileRow))
decode_staged = partial(_decode, msgspec.msgpack.Decoder(StagedFileRow))
decode_scrub = partial(_decode, msgspec.msgpack.Decoder(ScrubState))
decode_rebuild_checkpoint = partial(_decode, msgspec.msgpack.Decoder(RebuildCheckpoint))
decode_usage = partial(_decode, msgspec.msgpack.Decoder(UsageRow))


def decode_newest_epoch(row: bytes, value: bytes) -> bytes:
    """Returns the epoch of a register's newest entry, or b"".

    With a single entry the checksum is skipped, because the caller compares the result with another drive's.
    """
    if value[_ONE_ENTRY] == _ONE_ENTRY_HEAD:
        return value[ONLY_EPOCH]
    entries = decode_register(row, value).entries
    return entries[-1].epoch if entries else b""


def has_several_entries(writes: Iterable[bytes]) -> bool:
    """Returns whether any result of `get_only_write` is from a register with several entries."""
    return max(writes, default=b"") >= _TWO_ENTRIES


def peek_kind_of_only_entry(value: bytes) -> int:
    """Returns the record kind of a register with a single entry, without verifying it. Returns 0 if it cannot tell."""
    if len(value) <= _LAST_KIND_AT or value[_ONE_ENTRY] != _ONE_ENTRY_HEAD:
        return 0
    at = _HEAD_AND_KIND_AT.get(value[_ITS_RECORD])
    return value[at[1]] if at and value[at[0]] == rec.HEAD else 0


def is_inline_shard_lost(row: bytes, value: bytes) -> bool:
    """Returns whether the newest entry has lost its inline shard, which is the last field of the row."""
    if not value.endswith(_LOST_AT_THE_END, 0, -8):
        return False  # the common case needs no decoding
    return decode_register(row, value).entries[-1].shard == SHARD_LOST


def encode_usage(row: bytes, numbers: Sequence[int]) -> bytes:
    """Encodes the fields of a UsageRow. Checksums of zero are left out."""
    counts, checksums = numbers[:KEY_CHECKSUM], numbers[KEY_CHECKSUM:]
    return encode(row, UsageRow(*numbers) if any(checksums) else UsageCounts(*counts))


def find_usage_counter(name: bytes) -> tuple[bytes, int] | None:
    """Returns the bucket of a catalog key and the position of its counter in a UsageRow, or None if it has none."""
    bucket, _, key = name.partition(b"\0")
    if bucket != _SYSTEM:
        return bucket, CURRENT_COUNT
    for prefix, position in _COUNTED_PREFIXES:
        if key.startswith(prefix):
            return key[len(prefix) :].partition(b"/")[0], position
    return None


def encode_timestamp(row: bytes, since_s: float) -> bytes:
    payload = _SINCE.pack(since_s)
    return payload + xxh3_64_digest(payload, xxh3_64_intdigest(row))


def decode_timestamp(row: bytes, value: bytes) -> float:
    since_s: float = _SINCE.unpack(verify_checksum(row, value))[0]
    return since_s


def encode_bucket_generation(row: bytes, generation: int) -> bytes:
    return append_checksum(row, _GENERATION.pack(generation))


def decode_bucket_generation(row: bytes, value: bytes) -> int:
    generation: int = _GENERATION.unpack(verify_checksum(row, value))[0]
    return generation


def make_in_doubt_row_key(key: bytes, epoch: bytes) -> bytes:
    return IN_DOUBT + key + epoch


def parse_in_doubt_row_key(row: bytes) -> tuple[bytes, bytes]:
    return row[1 : -ep.EPOCH_BYTES], row[-ep.EPOCH_BYTES :]


def make_repair_group_row_key(missed: tuple[int, ...]) -> bytes:
    return REPAIR_GROUP + _encoder.encode(missed)


def make_repair_index_row_key(missed: tuple[int, ...], position: int) -> bytes:
    return _REPAIR_POSITION + _encoder.encode(missed) + position.to_bytes(8, "big")


def parse_repair_position(row: bytes) -> int:
    return int.from_bytes(row[-8:], "big")


def encode_inline_shard_field(shard: bytes | memoryview) -> bytes:
    """Returns an entry's shard field: empty, a small shard itself, or SHARD_APART for a larger one."""
    if not shard:
        return SHARD_NONE
    return SHARD_APART if len(shard) > DRIVE_EMBEDDED_SHARD_BYTES else _EMBEDDED + shard


def is_embedded(field: bytes) -> bool:
    return field[:1] == _EMBEDDED


def decode_inline_shard_field(field: bytes) -> bytes:
    """Returns the shard embedded in an entry's shard field, or no bytes if it is stored elsewhere or not at all."""
    return field[1:] if field[:1] == _EMBEDDED else b""


def encode_shard_location(location: ShardLocation) -> bytes:
    return _IN_SEGMENT + _LOCATION.pack(*location)


def decode_shard_location(field: bytes) -> ShardLocation | None:
    """Returns the location in an entry's shard field, or None if the shard is not in a segment."""
    return ShardLocation(*_LOCATION.unpack_from(field, 1)) if field[:1] == _IN_SEGMENT else None


def replace_shard_field(register: KeyRegister, epoch: bytes, field: bytes) -> KeyRegister:
    entries = [
        RegisterEntry(epoch, e.decided, EntryRow(epoch, e.payload.base, e.payload.record, field))
        if e.epoch == epoch
        else e
        for e in register.entries
    ]
    return KeyRegister(register.highest, tuple(entries))


def prefix_upper_bound(prefix: bytes) -> bytes:
    """Returns the smallest byte string above all that start with `prefix`, or b"" if there is none."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes((stripped[-1] + 1,)) if stripped else b""
