"""Tests segments against damage, a full disk and failed syncs, and tests when their garbage is freed."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import segment_store
from node.storage_engine.segments import conversion
from tests.crash.segment_drive import KIB, SLOT, Fate, PowerCut, SegmentDrive, run_on_drive
from tests.sim.device import DeviceModel

MIB = 1024 * KIB
STORED = 16 + 8  # bytes that a shard's two checksums add


def on_drive(**options: Any) -> Callable[[Callable[..., Awaitable[None]]], Callable[[], None]]:
    def decorate(scenario: Callable[..., Awaitable[None]]) -> Callable[[], None]:
        def test() -> None:
            run_on_drive(scenario, **options)

        return test

    return decorate


def fail_io(drive: SegmentDrive, operation: str, name: str, code: int = errno.EIO) -> None:
    def fail(found: str, path: str) -> None:
        if found == operation and name in path:
            raise OSError(code, "injected")

    drive.on_io = fail


def limit_space(drive: SegmentDrive, size_bytes: int) -> None:
    """Makes the segments the only contents of a small file system."""

    def measure(operation: str, _path: str) -> None:
        if operation == "stat":
            drive.disk.used_bytes = drive.measure_used_bytes()

    drive.disk.size_bytes, drive.on_io = size_bytes, measure


# ---- appends ----
@on_drive(segment_bytes=MIB)
async def test_a_batch_costs_two_syncs_with_shards_and_one_without(drive: SegmentDrive) -> None:
    await drive.put("first", 9 * KIB)
    for size, syncs in ((9 * KIB, ["segments/0000000000", "catalog"]), (100, ["catalog"])):
        await asyncio.sleep(1)
        drive.io_log.clear()
        await asyncio.gather(
            *(drive.commit(drive.new_version(n, size)) for n in range(size, size + 8))
        )
        assert list(dict.fromkeys(e[6:] for e in drive.io_log if e.startswith("fsync"))) == syncs
        assert drive.io_log.count("fsync segments/0000000000") == len(syncs) - 1


@on_drive()
async def test_a_read_is_one_read_of_the_shard_and_descriptors_are_limited(
    drive: SegmentDrive,
) -> None:
    versions = await drive.put_all(range(12), 33 * KIB)
    reads: list[str] = []
    drive.on_io = lambda operation, _: reads.append(operation)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(segment_store, "OPEN_SEGMENTS", 4)
        for version in (*versions, *versions[-4:], versions[0]):
            assert (entry := await drive.read(version)) and entry.shard == version.shard
    assert (reads.count("read"), reads.count("open")) == (17, 13)


@on_drive()
async def test_a_full_disk_refuses_only_the_commit_that_does_not_fit(drive: SegmentDrive) -> None:
    old = await drive.put("key", 9 * KIB)
    fail_io(drive, "write", "segments", errno.ENOSPC)
    large, small = drive.new_version("key", 9 * KIB), drive.new_version("small", 100)
    refused, accepted = await asyncio.gather(drive.commit(large), drive.commit(small))
    assert refused.fault == DriveFault.NO_SPACE and accepted.accepted
    assert (await drive.ask(drive_ops.Read(old.key))).highest == old.epoch
    missed = drive.new_version("missed", 9 * KIB)
    refused = await drive.ask(drive_ops.Repair(missed.key, missed.record, missed.shard))
    assert refused.fault == DriveFault.NO_SPACE and await drive.read(missed) is None
    drive.on_io = lambda *_: None
    assert (await drive.commit(large)).accepted
    await drive.power_cycle()
    await drive.check()


@on_drive(segment_bytes=MIB)
async def test_a_torn_tail_drops_only_the_broken_write_and_keeps_its_promise(
    drive: SegmentDrive,
) -> None:
    await drive.put("acknowledged", 9 * KIB)
    torn, intact = drive.new_version("torn", 9 * KIB), drive.new_version("intact", 9 * KIB)
    drive.cut_after = 3  # two appends and their batch
    votes = await asyncio.gather(drive.commit(torn), drive.commit(intact), return_exceptions=True)
    assert all(isinstance(vote, PowerCut) for vote in votes)
    drive.disk.sync(drive.find_shard(torn)[1])
    drive.flip_bit(torn)
    await drive.power_cycle()
    await drive.check()
    assert intact.is_required and await drive.read(torn) is None
    vote = await drive.commit(torn)
    assert (vote.accepted, vote.highest) == (False, torn.epoch)
    await drive.put("next", 9 * KIB)
    assert sorted(drive.list_segments()) == [0, 2], "a new process starts a new segment"
    drive.flip_bit(intact)  # it has been reported, so it is no longer dropped
    await drive.power_cycle()
    assert await drive.read(intact) is not None


@on_drive()
async def test_segment_numbers_are_not_reused(drive: SegmentDrive) -> None:
    await drive.put("key", 9 * KIB)
    await drive.put("key", 0)
    await drive.idle()
    assert not drive.list_segments()
    await drive.power_cycle()
    await drive.put("key", 9 * KIB)
    assert list(drive.list_segments()) == [2]


@on_drive(segment_bytes=MIB)
async def test_a_failed_sync_acknowledges_nothing_and_recent_shards_are_verified(
    drive: SegmentDrive,
) -> None:
    damaged, _ = await drive.put_all(["damaged", "intact"], 9 * KIB)
    fail_io(drive, "fsync", "segments", errno.ENOSPC)
    unsynced = drive.new_version("unsynced", 9 * KIB)
    assert isinstance(await drive.commit(unsynced), drive_ops.Failed)
    drive.on_io = lambda *_: None
    assert (await drive.commit(drive.new_version("later", 100))).fault == DriveFault.CONDEMNED
    drive.flip_bit(damaged)
    drive.flip_bit(unsynced)
    damaged.is_required = False
    drive.process.restart()
    await asyncio.sleep(2)
    await drive.check()
    assert await drive.read(unsynced) is None
    assert await drive.list_repairs() == {damaged.key: (SLOT,)}


# ---- damage ----
@on_drive()
async def test_a_flipped_bit_is_found_and_repaired_and_never_drops_an_entry(
    drive: SegmentDrive,
) -> None:
    await drive.put_all(range(20), 3 * KIB)
    await drive.commit(version := drive.new_version("in doubt", 9 * KIB))
    drive.flip_bit(version)
    await drive.power_cycle()
    assert (entry := await drive.read(version)) and not entry.shard
    assert await drive.scrub() == [version.key]
    await drive.repair(version)
    assert await drive.scrub() == []
    await drive.check()


@on_drive()
async def test_compaction_marks_a_corrupt_shard_as_lost_and_frees_the_segment(
    drive: SegmentDrive,
) -> None:
    corrupt, *_ = await drive.put_all(range(4), 9 * KIB)
    drive.flip_bit(corrupt)
    corrupt.is_required = False
    await drive.put_all([2, 3], 0)
    await drive.idle()
    assert 0 not in drive.list_segments()
    assert await drive.list_repairs() == {corrupt.key: (SLOT,)}
    await drive.check()


@pytest.mark.parametrize("is_transient", [True, False])
def test_compaction_gives_up_a_shard_only_after_a_second_read_error(is_transient: bool) -> None:
    async def scenario(drive: SegmentDrive) -> None:
        version, *_ = await drive.put_all(range(4), 9 * KIB)
        await drive.put_all([1, 2, 3], 0)
        fail_io(drive, "read", "segments")
        await drive.idle(30)
        assert 0 in drive.list_segments() and not await drive.list_repairs()
        if is_transient:
            drive.on_io = lambda *_: None
        version.is_required = is_transient
        await drive.idle(60)
        assert 0 not in drive.list_segments()
        assert bool(await drive.list_repairs()) != is_transient
        await drive.check()

    run_on_drive(scenario)


@pytest.mark.parametrize("restarts", [True, False])
def test_a_missing_file_loses_only_its_shards_and_queues_their_repair(restarts: bool) -> None:
    async def scenario(drive: SegmentDrive) -> None:
        versions = await drive.put_all(range(6), 9 * KIB)
        drive.catalog.segments.seal(2)  # a segment that still takes appends would be restored
        drive.catalog.segments.sync()
        await drive.check()  # opens the descriptors
        del drive.disk.directory("/node/drive/segments").names["0000000002"]
        if restarts:
            await drive.power_cycle()
        await drive.idle(63)
        assert await drive.list_repairs() == {version.key: (SLOT,) for version in versions[4:]}
        page = await drive.ask(drive_ops.ListEntries())
        assert [entry.kind for entry in page.entries] == [1, 1, 1, 1, 0, 0]
        for version in versions[4:]:
            assert (entry := await drive.read(version)) and entry.bare
            await drive.repair(version)
        await drive.idle()
        await drive.check()
        assert not drive.catalog.segments.missing

    run_on_drive(scenario)


@pytest.mark.parametrize("is_restored", [True, False])
@pytest.mark.parametrize(("size", "intact"), [(0, 4), (100, 4), (10 * KIB, 5), (-1, 5)])
def test_a_truncated_file_loses_only_the_shards_beyond_its_end(size, intact, is_restored) -> None:
    async def scenario(drive: SegmentDrive) -> None:
        versions = await drive.put_all(range(6), 9 * KIB)
        await drive.power_cycle()
        _, file, _ = drive.find_shard(versions[4])
        whole = bytes(file.data)
        file.data[:] = file.durable = whole[:size]
        await drive.power_cycle()
        page = await drive.ask(drive_ops.ListEntries())
        assert [entry.kind for entry in page.entries] == [1] * intact + [0] * (6 - intact)
        await drive.idle(63)
        assert await drive.list_repairs() == {version.key: (SLOT,) for version in versions[intact:]}
        if is_restored:
            file.data[:] = file.durable = whole
        else:
            for version in versions[intact:]:
                await drive.repair(version)
        await drive.idle(126)
        await drive.check()
        assert not drive.catalog.segments.missing

    run_on_drive(scenario)


@on_drive()
async def test_a_file_that_the_catalog_does_not_know_is_quarantined(drive: SegmentDrive) -> None:
    drive.cut_after = 3  # the directory, the append and its batch
    with pytest.raises(PowerCut):
        await drive.put("key", 9 * KIB)
    await drive.power_cycle(Fate.FILES_AHEAD)
    assert not drive.list_segments()
    assert list(drive.disk.directory("/node/drive/quarantine").names) == ["segment-0000000000"]


@on_drive()
async def test_compaction_releases_the_shard_of_a_register_that_was_corrupt(
    drive: SegmentDrive,
) -> None:
    version, *_ = await drive.put_all(range(4), 9 * KIB)
    drive.drive.logs[0].rows[b"r" + version.key] = b"corrupt"
    await drive.repair(version)
    await drive.put_all([1, 2, 3], 0)
    await drive.idle()
    assert 0 not in drive.list_segments()
    assert drive.measure_used_bytes() == 9 * KIB + STORED
    await drive.check()


@pytest.mark.parametrize(
    "damage",
    ["index row missing", "index row corrupt", "counter corrupt", "counter 0", "counter high"],
)
def test_wrong_accounts_free_no_live_shard_and_the_scrub_corrects_them(damage: str) -> None:
    async def scenario(drive: SegmentDrive) -> None:
        await drive.put_all(range(6), 100 * KIB)
        await drive.put(3, 0)
        table, log = drive.catalog.segments.table, drive.drive.logs[0]
        if damage.startswith("index"):
            log.write({b"i" + bytes(8): None if "missing" in damage else b"corrupt"}, {})
        elif damage == "counter corrupt":
            log.write({b"e" + bytes(4): b"corrupt"}, {})
        else:
            table.set(0, table.get(0)._replace(live=0 if damage == "counter 0" else 600 * KIB))
            drive.catalog.write_pending_batch()
        await drive.power_cycle()
        await drive.idle()
        assert await drive.scrub() == []
        await drive.idle(66)
        await drive.check()
        assert drive.measure_used_bytes() < 510 * KIB

    run_on_drive(scenario, segment_bytes=MIB)


# ---- freeing space ----
@on_drive()
async def test_a_full_disk_during_compaction_loses_nothing(drive: SegmentDrive) -> None:
    await drive.put_all(range(8), 9 * KIB)
    await drive.put_all([0, 1, 4, 5], 0)
    fail_io(drive, "write", "segments/0000000003", errno.ENOSPC)
    await drive.idle()
    assert any("postponed" in line for line in drive.lines)
    await drive.check()
    drive.on_io = lambda *_: None
    await drive.idle(63)
    await drive.power_cycle()
    await drive.check()
    assert drive.measure_used_bytes() == 4 * (9 * KIB + STORED)


@on_drive(segment_bytes=MIB)
async def test_a_disk_without_room_for_copies_frees_space_with_holes(drive: SegmentDrive) -> None:
    await drive.put_all(range(10), 100 * KIB)
    await drive.put_all(range(1, 7), 0)
    drive.disk.full = True
    for _ in range(3):
        await drive.ask(drive_ops.HealthCheck())  # fails, because its own file cannot be written
        await asyncio.sleep(3)
    assert list(drive.list_segments()) == [0] and drive.measure_used_bytes() < 410 * KIB
    await drive.check()


@pytest.mark.parametrize(
    ("size", "deleted", "can_punch", "copies", "freed"),
    [
        (64 * KIB, 2, True, False, 0.9),
        (64 * KIB, 10, True, False, 0.9),
        (8 * KIB, 10, True, True, 1.0),  # holes would free only half
        (64 * KIB, 10, False, True, 1.0),
        (64 * KIB, 2, False, False, 0.0),  # not worth rewriting the drive
    ],
)
def test_an_idle_drive_frees_deleted_shards(
    size: int, deleted: int, can_punch: bool, copies: bool, freed: float
) -> None:
    async def scenario(drive: SegmentDrive) -> None:
        drive.disk.can_punch_holes = can_punch
        await drive.put_all(range(100), size)
        before = drive.measure_used_bytes()
        await drive.put_all(range(3, 100, 100 // deleted), 0)
        await drive.idle()
        assert before - drive.measure_used_bytes() >= freed * deleted * size
        assert any(number % 2 for number in drive.list_segments()) == copies
        table = drive.catalog.segments.table
        assert table.live_bytes == (100 - deleted) * (size + STORED)
        assert table.garbage_bytes == drive.measure_used_bytes() - table.live_bytes
        await drive.power_cycle()
        drive.io_log.clear()
        await drive.idle()
        assert not [entry for entry in drive.io_log if "segments" in entry], "nothing is repeated"
        await drive.check()

    run_on_drive(scenario, segment_bytes=50 * size)


@on_drive()
async def test_under_writes_only_segments_that_are_half_garbage_are_compacted(
    drive: SegmentDrive,
) -> None:
    await drive.put_all(range(8), 9 * KIB)
    await drive.put_all([0, 4, 5], 0)
    for number in range(5):
        await drive.put(f"new {number}", 3 * KIB)
        await drive.idle(3)
    assert 0 in drive.list_segments() and 2 not in drive.list_segments()


@pytest.mark.system
@on_drive(segment_bytes=128 * KIB)
async def test_overwrites_on_a_slow_drive_that_is_70_percent_full_are_never_refused(
    drive: SegmentDrive,
) -> None:
    size, keys = 16 * KIB, 32 * 64 * 7 // 10
    limit_space(drive, 32 * MIB)
    await drive.idle(0)
    await drive.put_all(range(keys), size)
    drive.disk.device.model = DeviceModel(bytes_per_s=5e6, iops=1000, seek_s=0.0)

    async def overwrite(client: int) -> None:
        for _ in range(150):
            version = await drive.put(drive.rng.randrange(client, keys, 16), size)
            drive.versions[version.key] = [version]

    await asyncio.gather(*map(overwrite, range(16)))
    await drive.check()


@on_drive(segment_bytes=128 * KIB)
async def test_a_full_drive_accepts_writes_soon_after_a_tenth_is_deleted(
    drive: SegmentDrive,
) -> None:
    limit_space(drive, 24 * MIB)
    drive.disk.can_punch_holes = False
    await drive.idle(0)
    count = 0
    while isinstance(
        await drive.commit(version := drive.new_version(count, 60 * KIB)), drive_ops.CommitVote
    ):
        await drive.mark_committed(version)
        count += 1
    await drive.put_all(range(0, count, 10), 0)
    await drive.idle(3)
    await drive.put("fits", 60 * KIB)
    await drive.check()


# ---- conversion ----
@on_drive(segments=False)
async def test_a_drive_keeps_format_1_until_it_is_told_otherwise(drive: SegmentDrive) -> None:
    await drive.put_all(range(5), 9 * KIB)
    report = await drive.idle()
    assert not report.uses_segments and report.unconverted_bytes >= 45 * KIB
    assert "segments" not in drive.disk.root.names
    assert drive.drive.logs[0].rows[b"mformat"][:8] == (1).to_bytes(8)
    await drive.check()
    await drive.expect_done(drive_ops.EnableSegments())
    await drive.power_cycle(Fate.FILES_AHEAD)
    report = await drive.idle()
    assert report.uses_segments and not report.unconverted_bytes
    assert drive.drive.logs[0].rows[b"mformat"][:8] == (2).to_bytes(8)
    await drive.expect_done(drive_ops.EnableSegments())
    assert not (await drive.idle(0)).unconverted_bytes
    await drive.check()


def test_conversion_waits_for_space_resumes_at_its_cursor_and_reports_lost_shards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(conversion, "PAGE_KEYS", 2)

    async def scenario(drive: SegmentDrive) -> None:
        *_, corrupt = await drive.put_all(range(8), 9 * KIB)
        blobs = drive.drive.logs[0].shards
        blobs[corrupt.key + corrupt.epoch] = bytes(9 * KIB)
        corrupt.is_required = False
        drive.disk.used_bytes = int(0.95 * drive.disk.size_bytes)
        await drive.expect_done(drive_ops.EnableSegments())
        assert (await drive.idle()).unconverted_bytes and len(blobs) == 8
        drive.disk.used_bytes = 0
        drive.on_io = lambda *_: setattr(drive, "is_off", len(blobs) <= 2)
        with pytest.raises(PowerCut):
            await drive.idle()
        drive.on_io = lambda *_: None
        await drive.power_cycle()
        assert drive.drive.logs[0].rows[b"mconverting"][:-8] >= b"bucket\x003"
        assert not (await drive.idle()).unconverted_bytes and not blobs
        assert await drive.list_repairs() == {corrupt.key: (SLOT,)}
        await drive.check()

    run_on_drive(scenario, segments=False)
