"""Tests that a drive's bucket usage counters match its registers through power-offs, corruption and recounts."""

from __future__ import annotations

import random

import msgspec
import pytest

from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import UsageCounts
from node.base.protocol.record import SYSTEM_BUCKET, VERSION_PREFIX
from node.storage_engine.catalog import row_format, usage_counters
from node.storage_engine.errors import DriveError
from tests.unit.services.buckets.listings import count_rows_read
from tests.unit.storage_engine.counted_drive import Drive


def step(drive: Drive, rng: random.Random) -> None:
    """Applies one random operation to a random key."""
    bucket, key = rng.choice(["one", "two"]), rng.choice("abcde")
    name = rec.catalog_key(bucket, key)
    if rng.random() < 0.2:
        name = rec.catalog_key(SYSTEM_BUCKET, f"{VERSION_PREFIX}{bucket}/{key}\0{rng.randrange(2)}")
    register = drive.catalog.load_key_state(name)
    kind = rng.choice(
        [
            rec.RecordKind.OBJECT,
            rec.RecordKind.OBJECT,
            rec.RecordKind.TOMBSTONE,
            rec.RecordKind.MARKER,
        ]
    )
    size = 0 if kind != rec.RecordKind.OBJECT else rng.randrange(1000)
    known = [entry.epoch for entry in register.entries] or [drive.epoch()]
    match rng.randrange(6):
        case 0 | 1:
            base = max(register.highest, drive.catalog.floor)
            record = drive.record(kind, size, base)
            drive.keys.commit(drive_ops.Commit(name, rec.encode(record)))
        case 2 | 3:
            drive.keys.mark_committed(drive_ops.MarkCommitted(name, rng.choice(known)))
        case 4:
            record = drive.record(kind, size)
            drive.keys.repair(drive_ops.Repair(name, rec.encode(record)))
        case 5:
            try:
                if rng.choice([True, False]):
                    drive.keys.discard_aborted_write(drive_ops.Discard(name, rng.choice(known)))
                else:
                    drive.keys.purge_tombstones([(name, rng.choice(known))])
            except DriveError as error:
                assert error.fault == drive_ops.DriveFault.BAD_REQUEST


@pytest.mark.parametrize("seed", range(20))
def test_counters_match_the_registers(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage_counters, "CACHED_COUNTERS", 1)
    rng = random.Random(seed)
    drive = Drive()
    if seed % 2:  # the total and the recount then survive restarts
        drive.catalog.enable_segments()
    for _ in range(300):
        step(drive, rng)
        if rng.random() < 0.3:
            assert drive.tallies() == drive.held()
            total, _ = drive.catalog.usage.read_usage(drive_ops.ReadUsage(()))
            sums = map(sum, zip(*map(msgspec.structs.astuple, drive.held().values()), strict=True))
            assert total == drive_ops.BucketUsages((UsageCounts(*sums),))
        if rng.random() < 0.3:
            assert not drive.recount(keys=rng.randrange(1, 4)).corrected
        if rng.random() < 0.1:
            drive.disk.engine.sync_wal(rng.randrange(5))
        if rng.random() < 0.05:
            drive.catalog.write_pending_batch()
            drive.disk.engine.forget_unsynced(rng.randrange(3))
            drive.open()
    assert drive.tallies() == drive.held()


def test_recount_includes_changes_on_both_sides_of_its_cursor() -> None:
    drive = Drive()
    for key in "bdfh":
        drive.put("one", key, 10)
    drive.catalog.usage.record_change(
        b"one\0none", rec.NOTHING, (95, 59, 9)
    )  # make the counter wrong
    assert not drive.recount(keys=2).done
    for key in "acgi":
        drive.put("one", key, 100)
    assert drive.recount() == drive_ops.RecountProgress(True, 6, corrected=1)
    assert drive.tallies() == drive.held() == {
        "one": UsageCounts(8, 440), "two": UsageCounts(), "empty": UsageCounts()
    }  # fmt: skip
    drive.catalog.write_pending_batch()
    drive.open()
    assert drive.tallies() == drive.held()


@pytest.mark.parametrize("is_finalized", [False, True])
def test_recount_resumes_after_a_restart_only_on_a_finalized_drive(is_finalized: bool) -> None:
    drive = Drive()
    if is_finalized:
        drive.catalog.enable_segments()
    for key in "abcdef":
        drive.put("one", key, 10)
    drive.catalog.usage.record_change(b"empty\0none", rec.NOTHING, (1, 1, 1))  # it has no keys
    assert drive.recount(keys=2).keys == 2
    drive.catalog.write_pending_batch()
    drive.open()
    assert drive.recount(keys=2).keys == (4 if is_finalized else 2)
    assert drive.recount() == drive_ops.RecountProgress(True, 6, corrected=1)
    assert drive.tallies() == drive.held()


def test_start_and_total_read_as_many_rows_at_ten_times_the_buckets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    work, rows = count_rows_read(monkeypatch), []
    for count in (20, 200):
        drive = Drive()
        drive.catalog.enable_segments()
        for number in range(count):
            drive.put(f"bucket-{number}", "key", 10)
            drive.keys.fence_bucket(drive_ops.BucketFence(f"deleted-{number}", 1))
        drive.catalog.write_pending_batch()
        work.clear()
        drive.open()
        total, _ = drive.catalog.usage.read_usage(drive_ops.ReadUsage(()))
        assert total == drive_ops.BucketUsages((UsageCounts(count, 10 * count),))
        rows.append(work["rows"])
        record = drive.record(rec.RecordKind.OBJECT, 1)
        vote, _ = drive.keys.commit(drive_ops.Commit(b"deleted-7\0key", rec.encode(record)))
        assert isinstance(vote, drive_ops.CommitVote) and vote.bucket_gone
    assert rows[0] == rows[1]


def test_catalog_without_counters_reports_none_until_recounted() -> None:
    drive = Drive()
    drive.put("one", "a", 5)
    drive.catalog.write_pending_batch()
    drive.disk.engine.write({row_format.ROW_COUNTED: None, row_format.USAGE + b"one": None}, {})
    drive.open()
    assert drive.tallies() == {} and not drive.catalog.usage.counted_s
    assert drive.recount() == drive_ops.RecountProgress(True, 1)
    assert drive.tallies()["one"] == UsageCounts(1, 5)


@pytest.mark.parametrize("row", [row_format.USAGE + b"one", row_format.ROW_COUNTED])
def test_corrupt_counters_are_recounted(row: bytes) -> None:
    drive = Drive()
    drive.put("one", "a", 5)
    drive.catalog.write_pending_batch()
    drive.disk.engine.write({row: b"corrupt"}, {})
    drive.open()
    assert drive.tallies() == {}
    drive.catalog.write_pending_batch()
    drive.open()  # the counters stay invalid after a restart
    assert drive.tallies() == {}
    assert drive.recount().done
    drive.catalog.write_pending_batch()
    drive.open()
    assert drive.tallies() == drive.held()


def test_repairing_a_corrupt_register_invalidates_the_counters() -> None:
    drive = Drive()
    drive.put("one", "a", 5)
    drive.catalog.write_pending_batch()
    name = rec.catalog_key("one", "a")
    drive.disk.engine.write({row_format.REGISTER + name: b"corrupt"}, {})
    record = drive.record(rec.RecordKind.OBJECT, 6)
    drive.keys.repair(drive_ops.Repair(name, rec.encode(record), highest=record.epoch))
    assert drive.tallies() == {}
    assert drive.recount().done and drive.tallies() == drive.held()


def read_key_checksum(drive: Drive) -> int | None:
    answer, _ = drive.catalog.usage.read_key_checksum(drive_ops.ReadKeyChecksum("one"))
    assert isinstance(answer, drive_ops.KeyChecksum)
    return answer.checksum


def test_recount_does_not_report_a_bucket_with_a_corrupt_register_as_empty() -> None:
    drive = Drive()
    drive.put("one", "a", 5)
    drive.catalog.write_pending_batch()
    drive.disk.engine.write({row_format.REGISTER + rec.catalog_key("one", "a"): b"corrupt"}, {})
    assert drive.recount().done
    assert read_key_checksum(drive) != 0


def test_key_checksum_survives_a_restart_only_if_no_older_release_can_open_the_drive() -> None:
    drive = Drive()
    drive.put("one", "a", 10)
    checksum = read_key_checksum(drive)
    assert checksum
    drive.catalog.write_pending_batch()
    drive.open()
    assert read_key_checksum(drive) is None and not drive.catalog.usage.needs_checksums
    # An older release rewrites the row without the checksums.
    row = row_format.USAGE + b"one"
    drive.disk.engine.write({row: row_format.encode(row, UsageCounts(1, 10))}, {})
    drive.open()
    drive.catalog.enable_segments()
    assert read_key_checksum(drive) is None and drive.catalog.usage.needs_checksums
    assert drive.recount() == drive_ops.RecountProgress(True, 1, corrected=0)
    drive.catalog.write_pending_batch()
    drive.open()
    assert read_key_checksum(drive) == checksum and not drive.catalog.usage.needs_checksums
