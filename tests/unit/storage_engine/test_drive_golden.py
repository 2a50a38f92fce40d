"""Checks that the current code reads and writes the golden samples of each on-disk format byte for byte.

A change to these bytes makes existing drives unreadable. It needs a migration and a new golden file.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
import xxhash
from msgspec.structs import astuple

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives import format_file as formats
from node.cluster.drives.format_file import (
    VERSION,
    FormatError,
    decode_format,
    encode_format,
    upgrade_format,
)
from node.cluster.layout.vote_files import decode_record, encode_record
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.errors import DriveError
from node.storage_engine.salvage.journal_files import Frame, JournalDirectory, Position
from node.storage_engine.segments.recovery import recover_segments
from tests import ROOT
from tests.fakes.memory_drive import MemoryEngine
from tests.fakes.memory_segments import MemorySegments

DIRECTORY = ROOT / "tests" / "golden" / "drive"
GOLDEN: dict[str, Any] = json.loads((DIRECTORY / "format-1.json").read_text())
GOLDEN_2: dict[str, Any] = json.loads((DIRECTORY / "format-2.json").read_text())
GOLDEN_3: dict[str, Any] = json.loads((DIRECTORY / "format-3.json").read_text())
GOLDEN_4: dict[str, Any] = json.loads((DIRECTORY / "format-4.json").read_text())
GOLDEN_5: dict[str, Any] = json.loads((DIRECTORY / "format-5.json").read_text())
GOLDEN_SEGMENTS: dict[str, Any] = json.loads((DIRECTORY / "segments.json").read_text())
GOLDEN_BACKLOG: dict[str, Any] = json.loads((DIRECTORY / "backlog.json").read_text())
GOLDEN_BUCKETS: dict[str, Any] = json.loads((DIRECTORY / "buckets.json").read_text())
GOLDEN_CHECKSUMS: dict[str, Any] = json.loads((DIRECTORY / "key-checksums.json").read_text())
GOLDEN_REBUILD: dict[str, Any] = json.loads((DIRECTORY / "rebuild.json").read_text())
GOLDEN_JOURNAL: dict[str, Any] = json.loads((DIRECTORY / "journal.json").read_text())
OLD, NEW = ep.make_epoch(3, bytes(range(16))), ep.make_epoch(4, bytes(range(16, 32)))
DATA = bytes(range(100, 116))
RECORDS = {name: bytes.fromhex(text) for name, text in GOLDEN["records"].items()}
STORED = {
    name: (bytes.fromhex(each["row"]), bytes.fromhex(each["value"]))
    for name, each in (
        GOLDEN["rows"]
        | GOLDEN_4["rows"]
        | GOLDEN_CHECKSUMS["rows"]
        | GOLDEN_BUCKETS["rows"]
        | GOLDEN_REBUILD["rows"]
        | GOLDEN_SEGMENTS["rows"]
        | GOLDEN_BACKLOG["rows"]
        | GOLDEN_JOURNAL["rows"]
    ).items()
}


def test_records_round_trip() -> None:
    whole = rec.decode(RECORDS["object"])
    assert (whole.epoch, whole.base, whole.kind) == (NEW, OLD, rec.RecordKind.OBJECT)
    assert (whole.k, whole.n, whole.rotation, whole.size) == (8, 16, 2, 5_000_000)
    assert whole.mtime_ns == 1_700_000_000_123_456_789 and whole.bucket_generation == 7
    assert [part.data_id for part in whole.parts] == [DATA, DATA[::-1]]
    assert whole.parts[0].checksums == {"CRC32": "AAAAAA=="} and whole.parts[0].etag == "a" * 32
    assert (whole.headers, whole.metadata) == ({"content-type": "text/plain"}, {"colour": "blue"})
    assert (whole.tags, whole.system, whole.owner) == ({"a": "b"}, {"x": "y"}, "root")
    inline = rec.decode(RECORDS["inline"])
    assert inline.inline and inline.parts[0].size == inline.size == 11
    tombstone = rec.decode(RECORDS["tombstone"])
    assert tombstone.kind == rec.RecordKind.TOMBSTONE and tombstone.base == OLD
    for data in RECORDS.values():
        fields = msgspec.msgpack.decode(data[1:-8])
        fields[13] = [[*part, 0] for part in fields[13]]  # the appended `piece_bytes`
        body = data[:1] + msgspec.msgpack.encode(fields)
        assert rec.encode(rec.decode(data)) == body + xxhash.xxh3_64_digest(body)


def test_part_of_shard_format_2() -> None:
    part = rec.Part(1, 5, DATA, 4096, piece_bytes=16384)
    assert msgspec.msgpack.encode(part).hex() == f"970105c410{DATA.hex()}cd1000a080cd4000"


def test_a_record_of_a_newer_format_is_refused_by_name() -> None:
    body = bytes((2,)) + RECORDS["inline"][1:-8]
    with pytest.raises(rec.RecordError, match="format 2 is newer"):
        rec.decode(body + xxhash.xxh3_64_digest(body))


def again(name: str) -> bytes:
    """Decodes a golden row and encodes it again."""
    row, value = STORED[name]
    match name:
        case "register" | "register_apart":
            return row_format.encode(row, row_format.decode_register(row, value))
        case "queue":
            return row_format.encode(row, row_format.decode_queue(row, value))
        case "data":
            return row_format.encode(row, row_format.decode_data(row, value))
        case "staged":
            return row_format.encode(row, row_format.decode_staged(row, value))
        case "tally" | "usage_with_checksums":
            return row_format.encode_usage(row, astuple(row_format.decode_usage(row, value)))
        case "undecided" | "tombstone_since" | "counted":
            return row_format.encode_timestamp(row, row_format.decode_timestamp(row, value))
        case "rebuild_checkpoint":
            return row_format.encode(row, row_format.decode_rebuild_checkpoint(row, value))
        case "scrub":
            return row_format.encode(row, row_format.decode_scrub(row, value))
        case "bucket" | "format" | "view" | "released_file" | "garbage_sample":
            return row_format.encode_bucket_generation(
                row, row_format.decode_bucket_generation(row, value)
            )
        case _:
            return row_format.append_checksum(row, row_format.verify_checksum(row, value))


@pytest.mark.parametrize("name", STORED)
def test_rows_round_trip_and_bit_flips_are_detected(name: str) -> None:
    row, value = STORED[name]
    assert again(name) == value
    for at in range(len(value)):
        flipped = bytearray(value)
        flipped[at] ^= 1
        with pytest.raises(DriveError) as found:
            row_format.verify_checksum(row, bytes(flipped))
        assert found.value.fault is DriveFault.CORRUPT


def test_decoded_row_values() -> None:
    row, value = STORED["register"]
    register = row_format.decode_register(row, value)
    assert register.highest == NEW and [e.epoch for e in register.entries] == [OLD, NEW]
    assert row_format.decode_inline_shard_field(register.entries[0].shard) == b"shard"
    assert register.entries[1].record == RECORDS["tombstone"]
    assert row_format.parse_in_doubt_row_key(STORED["undecided"][0]) == (b"bucket\0key", NEW)
    assert row_format.decode_queue(*STORED["queue"]) == row_format.RepairQueueRow(
        NEW, 1_700_000_000.5, (3, 9)
    )
    assert row_format.decode_data(*STORED["data"]) == row_format.ShardFileRow(123456, 2)
    assert row_format.verify_checksum(*STORED["inline_shard"]) == b"a shard of its own row"


def filled() -> MemoryEngine:
    engine = MemoryEngine()
    names = ("register", "undecided", "queue", "data", "bucket", "format", "view", "floor", "drive")
    engine.write(dict(STORED[name] for name in names), {})
    engine.sync_wal()
    return engine


def test_a_catalog_of_format_1_opens_with_everything_in_it() -> None:
    catalog = Catalog(filled(), DATA, lambda: 0.0, MemorySegments())  # type: ignore[arg-type]
    assert (catalog.floor, catalog.view, catalog.queue_depth) == (OLD, 4, 1)
    assert (
        catalog.load_bucket_fence(b"bucket") == 9
        and not catalog.was_clean
        and not catalog.rebuilding
    )
    assert catalog.in_doubt == {b"bucket\0key": {NEW: 1_700_000_000.25}}
    register = catalog.load_key_state(b"bucket\0key")
    assert register.highest == NEW
    assert {e.epoch: e.payload.base for e in register.entries} == {OLD: ep.ZERO, NEW: OLD}
    assert [e.decided for e in register.entries] == [True, False]


def test_stored_backlog_counters_and_index_are_used() -> None:
    engine = filled()
    engine.write(dict(STORED[n] for n in (*GOLDEN_SEGMENTS["rows"], *GOLDEN_BACKLOG["rows"])), {})
    catalog = Catalog(engine, DATA, lambda: 0.0, MemorySegments())  # type: ignore[arg-type]
    assert (catalog.queue_depth, catalog.tombstones) == (1, 7)
    page, _ = catalog.backlog.list_repairs(drive_ops.ListRepairs((3, 9), 0, 42, 10))
    entry = drive_ops.RepairEntry(b"bucket\0key", NEW, 1_700_000_000.5)
    assert page == drive_ops.RepairEntryPage((entry,), 42)
    released = row_format.decode_queue(*STORED["queue"])
    assert row_format.decode_queue(*STORED["indexed_queue"]) == released


def test_a_catalog_of_format_2_opens_and_reads_its_segment() -> None:
    engine, files = filled(), MemorySegments()
    engine.write(dict(STORED[name] for name in GOLDEN_SEGMENTS["rows"]), {})
    files.create(6).write(0, [memoryview(bytes.fromhex(GOLDEN_SEGMENTS["segment_6"]))])
    catalog = Catalog(engine, DATA, lambda: 0.0, files)  # type: ignore[arg-type]
    assert catalog.uses_segments and catalog.is_converting
    assert catalog.segments.load_mark() == (6, 33)
    assert recover_segments(catalog) == 0
    (entry,) = catalog.load_key_state(b"bucket\0segment").entries
    assert catalog.read_inline_shard(b"bucket\0segment", entry) == b"a shard in a segment"
    assert catalog.segments.table.get(6) == (33, 28, 0, 5) and catalog.segments.next_number == 9
    assert list(catalog.segments.table.scan_shards(6)) == [((6, 5, 28), b"bucket\0segment", NEW)]


def test_a_catalog_of_a_newer_format_is_refused_and_nothing_in_it_changes() -> None:
    engine = filled()
    engine.write(
        {row_format.ROW_FORMAT: row_format.encode_bucket_generation(row_format.ROW_FORMAT, 3)}, {}
    )
    engine.write({row_format.ROW_CLEAN: row_format.append_checksum(row_format.ROW_CLEAN, b"")}, {})
    before = dict(engine.rows)
    with pytest.raises(DriveError, match="format is not supported"):
        Catalog(engine, DATA, lambda: 0.0, MemorySegments())  # type: ignore[arg-type]
    assert engine.rows == before


def test_older_record_is_migrated_when_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rec, "FORMAT", 2)
    monkeypatch.setitem(rec.STEPS, 1, lambda body: body.replace(b"root", b"ROOT"))
    assert rec.decode(RECORDS["object"]).owner == "ROOT"


def test_every_format_has_a_migration_step() -> None:
    assert set(rec.STEPS) == set(range(1, rec.FORMAT))
    assert set(formats.STEPS) == set(range(1, VERSION))


def test_empty_catalog_of_a_used_drive_is_corrupt() -> None:
    engine = MemoryEngine()
    with pytest.raises(DriveError, match="lost its drive id") as found:
        Catalog(engine, DATA, lambda: 0.0, MemorySegments(), new_cluster=False, fresh=False)  # type: ignore[arg-type]
    assert found.value.fault is DriveFault.CORRUPT and not engine.rows


def test_format_json_round_trips_and_a_newer_one_is_refused() -> None:
    text = GOLDEN["format_json"].encode()
    value = decode_format(text)
    assert encode_format(value) == text
    assert value.first_pool.nodes == ("node1:9002", "node2:9002") and value.first_pool.parity == 4
    folder_files.check_format_version(text)
    newer = text.replace(b'"version": 1', b'"version": 6')
    with pytest.raises(FormatError, match=r"version 6.*that wrote it"):
        decode_format(newer)
    with pytest.raises(DriveError, match="version 6") as found:
        folder_files.check_format_version(newer)
    assert found.value.fault is DriveFault.FOREIGN, "not one that a rebuild would empty"


def test_format_json_version_2_has_pools_and_weights() -> None:
    text = GOLDEN_2["format_json"].encode()
    value = decode_format(text)
    assert encode_format(value) == text
    assert [pool.nodes[0] for pool in value.pools] == ["node1:9002", "node3:9002"]
    assert (value.weights, value.former_weights, value.revision) == ((800, 400), (800, 0), 3)
    assert (value.placement, value.coming_weights) == (1, None)
    folder_files.check_format_version(text)


def test_format_json_version_3_says_that_the_cluster_uses_segments() -> None:
    text = GOLDEN_3["format_json"].encode()
    value = decode_format(text)
    assert value.uses_segments and encode_format(value) == text
    assert not any(
        decode_format(g["format_json"].encode()).uses_segments for g in (GOLDEN, GOLDEN_2)
    )
    folder_files.check_format_version(text)


def test_format_json_version_4_lists_nodes_and_drives_by_id() -> None:
    text = GOLDEN_4["format_json"].encode()
    value = decode_format(text)
    assert encode_format(value) == text and value.voters == ("node1:9002", "node2:9002")
    assert value.nodes_by_id["node2:9002"].address == "10.0.0.2:9002"
    assert value.former_ranges == ((0, 0), (733007751850, 1))
    assert value.ranges == ((0, 0), (458129844906, 2), (733007751850, 1))
    assert "/spare" in {value.drives_by_id[drive].path for drive in value.sets[-1].drives}
    folder_files.check_format_version(text)


def test_format_json_version_5_says_that_new_parts_have_piece_checksums() -> None:
    text = GOLDEN_5["format_json"].encode()
    value = decode_format(text)
    assert value.piece_checksums == "started" and encode_format(value) == text
    assert decode_format(GOLDEN_4["format_json"].encode()).piece_checksums == "off"
    folder_files.check_format_version(text)


def test_votes_round_trip_and_bit_flips_are_detected() -> None:
    stored = bytes.fromhex(GOLDEN_4["votes"])
    record = decode_record(stored)
    assert record is not None and encode_record(record) == stored
    assert (record.votes.promised, record.votes.accepted) == ((3, 30), (2, 20))
    for at in range(len(stored)):
        assert decode_record(stored[:at] + bytes([stored[at] ^ 1]) + stored[at + 1 :]) is None


def test_format_json_migrations_preserve_ids_and_sets() -> None:
    for golden in (GOLDEN, GOLDEN_2, GOLDEN_3, GOLDEN_4, GOLDEN_5):
        stored = json.loads(golden["format_json"])
        before = json.dumps(stored)
        newest = upgrade_format(stored)
        assert newest["version"] == VERSION and json.dumps(stored) == before
        assert newest["cluster_id"] == stored["cluster_id"]
        assert [p["sets"] for p in newest["pools"]] == [p["sets"] for p in stored["pools"]]


def test_placement_rows_load() -> None:
    engine = filled()
    engine.write(dict(STORED[name] for name in ("placement", "sealed")), {})
    catalog = Catalog(engine, DATA, lambda: 0.0, MemorySegments())  # type: ignore[arg-type]
    assert (catalog.placement, catalog.sealed) == (5, 3)


def test_shard_file_space_rows_load() -> None:
    engine = filled()
    engine.write(dict(STORED[name] for name in ("released_file", "file_bytes")), {})
    space = Catalog(engine, DATA, lambda: 0.0, MemorySegments()).file_space  # type: ignore[arg-type]
    assert (space.live_bytes, space.released) == (123456, {DATA: 123456})


def test_bucket_index_usage_total_and_recount_rows_load() -> None:
    engine = filled()
    engine.write(
        {STORED[name][0]: STORED[name][1] for name in (*GOLDEN_BUCKETS["rows"], "counted")}, {}
    )
    catalog = Catalog(engine, DATA, lambda: 1.0, MemorySegments())  # type: ignore[arg-type]
    page, _ = catalog.bucket_index.scan_buckets(drive_ops.ScanBuckets(limit=10))
    assert page == drive_ops.BucketIndexPage(
        (drive_ops.IndexedBucket("photos", NEW, 1.5, "root"),), False, 1
    )
    total, _ = catalog.usage.read_usage(drive_ops.ReadUsage(()))
    assert total == drive_ops.BucketUsages((drive_ops.UsageCounts(2, 10),))
    assert catalog.usage.recount(drive_ops.Recount(10))[0] == drive_ops.RecountProgress(True, 7, 1)


def test_stored_key_checksum_is_that_of_the_golden_object() -> None:
    """A different hash would leave a remainder in every bucket that is emptied after an upgrade."""
    engine = filled()
    engine.write(dict(STORED[name] for name in (*GOLDEN_CHECKSUMS["rows"], "counted")), {})
    catalog = Catalog(engine, DATA, lambda: 1.0, MemorySegments())  # type: ignore[arg-type]
    reply, _ = catalog.usage.read_key_checksum(drive_ops.ReadKeyChecksum("photos"))
    assert reply == drive_ops.KeyChecksum(rec.decode_usage_contribution(RECORDS["object"])[2])


def test_a_journal_frame_round_trips(tmp_path: Path) -> None:
    frame = Frame(
        chain=1, index=2, sequence=3, position=Position(4, b"\0r"), copied_bytes=5, logged_bytes=6
    )
    frame.rows, frame.shards = {b"a": b"b"}, {b"c": None}
    journal = JournalDirectory(str(tmp_path), DATA)
    file = journal.create(2)
    file.append(frame)
    file.close()
    stored, golden = tmp_path / "journal/0000000002", bytes.fromhex(GOLDEN_JOURNAL["file"])
    assert stored.read_bytes() == golden + b"journal-end"
    stored.write_bytes(golden)
    assert list(journal.read_frames(2)) == [frame]


def test_every_row_type_has_a_golden_sample() -> None:
    prefixes = {value for name, value in vars(row_format).items() if name.isupper() and len(name) > 3
                if isinstance(value, bytes) and len(value) == 1 and value.isalpha()}  # fmt: skip
    assert prefixes == {row[:1] for name, (row, _) in STORED.items() if name != "inline_shard"}
    named = {v for k, v in vars(row_format).items() if k.startswith("ROW_")}
    assert named == {row for row, _ in STORED.values() if row[:1] == row_format.META}


def test_the_drive_process_knows_the_versions_of_format_json() -> None:
    assert folder_files.FORMAT_VERSION == VERSION
    assert msgspec.json.decode(GOLDEN["format_json"])["version"] == 1
