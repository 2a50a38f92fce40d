"""Tests that a real RocksDB catalog frees deleted data without further writes, judged by the sizes of its files."""

from __future__ import annotations

import asyncio
import random
import shutil
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from node.base.limits import GROUP_DELETE_KEYS, KIB, MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.runtime.drive_client import DriveProcessOptions
from node.storage_engine.catalog import row_format, shard_file_space
from node.storage_engine.catalog.segment_table import SegmentUsage
from node.storage_engine.errors import DriveError
from tests.contract.drive_harness import DRIVE, new_epoch, object_record, running_drive, tombstone
from tests.contract.storage_engine.catalog_drive import Drive
from tests.contract.storage_engine.salvage.single_drive import make_format

EMBEDDED, BLOB = 2 * KIB, 32 * KIB  # shard sizes


@pytest.fixture
def drive(tmp_path: Path) -> Iterator[Drive]:
    opened = Drive(tmp_path)
    yield opened
    opened.engine.close()


@pytest.mark.parametrize("share", [1.0, 0.5, 0.1])
@pytest.mark.parametrize(("count", "shard_bytes"), [(3000, EMBEDDED), (400, BLOB)])
def test_deleted_shards_are_freed_after_a_restart(
    drive: Drive, count: int, shard_bytes: int, share: float
) -> None:
    drive.put(count, shard_bytes)
    drive.settle()
    before = drive.count_bytes()
    deleted_bytes = drive.delete(drive.sample(share))
    drive.restart()
    drive.idle()
    assert before - drive.count_bytes() >= 0.9 * deleted_bytes
    live_bytes, reclaimable_bytes = drive.reclaimer.measure_space()
    assert live_bytes == pytest.approx(drive.count_bytes(), abs=200 * KIB)
    assert reclaimable_bytes < 32 * KIB
    drive.check_shards()


def test_index_of_collected_tombstones_is_compacted(drive: Drive) -> None:
    """No register changes here, because in a large catalog their compaction does not reach the index."""
    keys = [b"b\0%064d" % number for number in range(3000)]
    for change in (
        partial(drive.catalog.index_tombstone, known=False),
        drive.catalog.unindex_tombstone,
    ):
        drive.settle()
        for key in keys:
            change(key)
        drive.catalog.write_pending_batch()
    drive.engine.row_files.flush()

    def count_deletion_markers() -> int:
        return sum(table.deletions for table in drive.engine.row_files.list_tables())

    assert count_deletion_markers() >= len(keys)
    drive.idle()
    assert count_deletion_markers() == 0


@pytest.mark.parametrize(("count", "shard_bytes"), [(500, EMBEDDED), (100, BLOB)])
def test_shards_that_are_only_in_the_log_are_freed(
    drive: Drive, count: int, shard_bytes: int
) -> None:
    drive.put(count, shard_bytes)
    deleted_bytes = drive.delete(drive.shards)
    assert drive.count_bytes() > deleted_bytes
    drive.idle()
    assert drive.count_bytes() < 0.1 * deleted_bytes


@pytest.mark.parametrize(("count", "shard_bytes"), [(3000, EMBEDDED), (800, BLOB)])
def test_a_few_deletes_are_reported_and_rewrite_nothing(
    drive: Drive, count: int, shard_bytes: int
) -> None:
    drive.put(count, shard_bytes)
    drive.settle()
    large = {name for name, size in drive.list_files().items() if size > MIB}
    deleted_bytes = drive.delete(drive.sample(0.01))
    drive.idle(120)
    assert large and large <= drive.list_files().keys()
    assert drive.reclaimer.measure_space()[1] == pytest.approx(deleted_bytes, rel=0.2)


def test_continuing_deletes_wait_for_more_garbage(drive: Drive) -> None:
    drive.put(3000, EMBEDDED)
    drive.settle()
    tables = {name for name in drive.list_files() if name.endswith(".sst")}
    for _ in range(10):
        drive.delete(drive.sample(0.01))
        drive.idle(3)
    assert tables <= drive.list_files().keys()
    drive.idle()
    assert not tables & drive.list_files().keys()


@pytest.mark.parametrize("event", ["its end", "it needs the space", "most rows have left"])
def test_a_move_postpones_compaction_until(drive: Drive, event: str) -> None:
    drive.put(3000, EMBEDDED)
    drive.settle()
    tables = {name for name in drive.list_files() if name.endswith(".sst")}
    drive.space.expect_moves(1, 0)
    drive.delete(drive.sample(0.35))
    drive.idle()
    assert tables <= drive.list_files().keys()
    if event == "most rows have left":
        drive.delete(drive.sample(0.9))
    else:
        drive.space.expect_moves(2, None if event == "its end" else drive.space.total_bytes)
    drive.idle()
    assert not tables & drive.list_files().keys()
    drive.check_shards()


def test_low_space_rewrites_no_rows_while_segments_hold_the_garbage(small_drive: Drive) -> None:
    drive = small_drive
    drive.put(1500, EMBEDDED)
    drive.settle()
    tables = {name for name in drive.list_files() if name.endswith(".sst")}
    total_bytes, free_bytes = drive.space.refresh()
    left_bytes = drive.space.reserve_bytes + total_bytes * 3 // 100
    (drive.path / "other").write_bytes(bytes(free_bytes - left_bytes))
    drive.space.refresh()
    drive.catalog.segments.table.set(0, SegmentUsage(size=40 * MIB, live=20 * MIB))
    before = drive.count_bytes()
    deleted_bytes = drive.delete(drive.sample(0.08))
    drive.idle(6)
    assert tables <= drive.list_files().keys()
    drive.catalog.segments.table.remove(0)
    drive.idle(3)
    assert before - drive.count_bytes() >= 0.8 * deleted_bytes


def test_deleting_a_key_range_rewrites_only_its_files(small_drive: Drive) -> None:
    drive = small_drive
    drive.put(5000, EMBEDDED)
    drive.settle()
    before = drive.list_files()
    deleted_bytes = drive.delete(sorted(drive.shards)[2000:2200])
    drive.idle()
    after = drive.list_files()
    assert sum(before.values()) - sum(after.values()) >= 0.9 * deleted_bytes
    assert sum(size for name, size in after.items() if name not in before) < 3 * deleted_bytes


@pytest.mark.parametrize("shard_bytes", [EMBEDDED, BLOB])
def test_full_drive_frees_a_tenth_within_its_reserve(small_drive: Drive, shard_bytes: int) -> None:
    drive = small_drive
    (drive.path / "other").write_bytes(bytes(70 * MIB))  # keeps the test short
    for _ in range(3):  # the log and running compactions cause early refusals
        drive.flush()
        with pytest.raises(DriveError) as refused:
            while True:
                drive.put(256 * KIB // shard_bytes, shard_bytes)
                drive.idle(3)
    assert refused.value.fault is DriveFault.NO_SPACE and drive.space.is_full
    assert len(drive.shards) * shard_bytes > 2 * drive.space.reserve_bytes
    drive.wait_for_compactions()
    deleted_bytes = drive.delete(drive.sample(0.1))
    drive.idle(9)
    assert drive.space.refresh()[1] - drive.space.reserve_bytes >= 0.8 * deleted_bytes
    assert not drive.space.is_full
    # On a drive this small, the log and one compaction can take more than was freed, and cause a refusal.
    for _ in range(16):
        drive.put(64 * KIB // shard_bytes, shard_bytes)
        drive.flush()
    drive.check_shards()


@pytest.mark.parametrize("others", [(), pytest.param(("ab" * 16,), marks=pytest.mark.full)])
@pytest.mark.parametrize("taken_mib", [44, pytest.param(0, marks=pytest.mark.full)])
async def test_bulk_deletes_empty_a_full_drive(
    small_path: Path, others: tuple[str, ...], taken_mib: int
) -> None:
    """Without `others` in its set, the drive also has a journal."""
    await asyncio.to_thread(
        subprocess.run, ["mount", "-o", "remount,size=64m", small_path], check=True, timeout=30
    )
    (small_path / "other").write_bytes(bytes(taken_mib * MIB))
    rng, first, second = random.Random(1), new_epoch(), new_epoch(2)
    path, options = small_path / "drive", DriveProcessOptions()
    async with running_drive(path, formatted=False, settings=options) as world:

        async def write(keys: list[bytes], size: int) -> list[bytes]:
            """Deletes the keys if `size` is 0. Returns those for which there was space."""
            epoch = second if not size else first
            record = object_record(epoch) if size else tombstone(epoch, first)
            votes = await world.call_group(
                *(drive_ops.Commit(key, record, rng.randbytes(size)) for key in keys)
            )
            assert {v.fault for v in votes if isinstance(v, drive_ops.Failed)} <= {
                DriveFault.NO_SPACE
            }
            done = [k for k, v in zip(keys, votes, strict=True) if getattr(v, "accepted", False)]
            await world.call_group(*(drive_ops.MarkCommitted(key, epoch) for key in done))
            return done

        await world.ask(drive_ops.FormatWrite(make_format(*others, state="forming")))
        stored: list[bytes] = []
        for _ in range(5):  # running compactions cause early refusals
            await world.ask(drive_ops.HealthCheck())
            while keys := await write([b"b\0%x" % rng.getrandbits(64) for _ in range(32)], 2000):
                stored += keys
        assert len(stored) > 2000
        for start in range(0, len(stored), GROUP_DELETE_KEYS):
            keys = stored[start : start + GROUP_DELETE_KEYS]
            assert await write(keys, 0) == keys
        async with asyncio.timeout(40):
            while shutil.disk_usage(path).free < (64 - taken_mib) * MIB // 2:
                await world.ask(drive_ops.HealthCheck())
                await asyncio.sleep(0.05)


def test_compaction_that_fails_below_the_first_level_is_reported(small_drive: Drive) -> None:
    """Otherwise the reclaimer would forget the garbage, and a full drive would stay full."""
    drive = small_drive
    drive.put(5000, EMBEDDED)
    drive.settle()
    drive.delete(drive.sample(0.01))
    drive.flush()
    # The deletes leave level 0, but their merge with the lowest level does not fit.
    (drive.path / "other").write_bytes(bytes(drive.space.refresh()[1] - 700 * KIB))
    with pytest.raises(DriveError, match="did not finish"):
        drive.engine.row_files.compact(row_format.REGISTER, row_format.REGISTER + b"\xff")


async def test_drive_that_is_nine_tenths_full_converts_to_segments(small_path: Path) -> None:
    """Conversion deletes the blobs in key order, so each blob file loses only a few at a time."""
    rng, shards = random.Random(1), {}
    async with running_drive(small_path, settings=DriveProcessOptions()) as world:
        await world.ask(drive_ops.HealthCheck())  # allocates the ballast
        total = shutil.disk_usage(small_path).total
        # The log takes up to 2.5 % of the drive, so the free space alone does not tell how much is stored.
        while shutil.disk_usage(small_path).free > 0.1 * total or len(shards) * BLOB <= 0.8 * total:
            key, epoch = b"b\0" + rng.randbytes(8).hex().encode(), new_epoch()
            shards[key] = rng.randbytes(BLOB)
            vote, _ = await world.call_group(
                drive_ops.Commit(key, object_record(epoch), shards[key]),
                drive_ops.MarkCommitted(key, epoch),
            )
            assert isinstance(vote, drive_ops.CommitVote) and vote.accepted
        assert await world.ask(drive_ops.EnableSegments()) == drive_ops.Done()
        async with asyncio.timeout(40):
            while count_blob_files(small_path):
                report = await world.ask(drive_ops.HealthCheck())
                assert isinstance(report, drive_ops.DriveHealthReport)
                await asyncio.sleep(0.02)
        for key, shard in shards.items():
            state = await world.ask(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.KeyState) and state.entries[0].shard == shard
        assert world.drive.starts == 1


def count_blob_files(path: Path) -> int:
    return len(list((path / "catalog").glob("*.blob")))


def test_compaction_lets_other_threads_run_and_can_be_stopped(
    drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    drive.put(4000, EMBEDDED)
    drive.settle()
    drive.delete(drive.sample(0.3))
    compact, began, ended = drive.engine.row_files.compact, threading.Event(), threading.Event()

    def compact_until_cancelled(first: bytes, last: bytes, *, exclusive: bool) -> None:
        try:
            for _ in range(200):
                compact(None, None)
                began.set()
        finally:
            ended.set()

    monkeypatch.setattr(drive.engine.row_files, "compact", compact_until_cancelled)
    drive.reclaimer.start_if_idle()
    assert began.wait(30)
    # There is one table now, and a second one only while a compaction runs.
    while len(list((drive.path / "catalog").glob("*.sst"))) < 2:
        assert not ended.is_set(), "this thread never ran during a compaction"
    drive.reclaimer.stop(30)
    assert ended.is_set()
    drive.restart()
    drive.idle()
    assert drive.count_bytes() < 0.8 * 4000 * (EMBEDDED + 200)
    drive.check_shards()


def test_shard_file_total_is_counted_in_pages_and_follows_changes(
    drive: Drive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shard_file_space, "COUNT_PAGE_ROWS", 100)
    sizes = {drive.rng.randbytes(16): drive.rng.randrange(1, 1000) for _ in range(1000)}
    for data_id, size in sizes.items():  # as an older release wrote them
        row = row_format.DATA + data_id
        drive.catalog.put(row, row_format.encode(row, row_format.ShardFileRow(size, 1)))
    for page in range(12):
        drive.catalog.file_space.count_next_page(1.0)
        assert drive.catalog.file_space.live_bytes == pytest.approx(sum(sizes.values()), rel=0.3)
        gone, new = drive.rng.choice(list(sizes)), drive.rng.randbytes(16)
        del sizes[gone]
        sizes[new] = 77
        changes = [(gone, None, False), (new, row_format.ShardFileRow(77, 1), False)]
        drive.catalog.apply_refcount_changes(changes)
        if page % 4 == 0:
            drive.restart()
    assert drive.catalog.file_space.live_bytes == sum(sizes.values())


async def test_votes_are_stored_on_a_full_file_system(small_path: Path) -> None:
    async with running_drive(small_path, settings=DriveProcessOptions()) as world:
        await world.ask(drive_ops.HealthCheck())  # gives a new drive its ballast
        with pytest.raises(OSError, match="No space"):
            (small_path / "other").write_bytes(bytes(96 * MIB))
        assert await world.ask(drive_ops.VotesWrite(DRIVE.hex(), b"vote")) == drive_ops.Done()
        assert await world.ask(drive_ops.VotesRead(DRIVE.hex())) == drive_ops.FileContents(b"vote")
