"""Tests that a rebuild resumes from the checkpoint on its drive, and never skips a key."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_drive import MemoryDisk
from tests.unit.services.repair.rebuilding import (
    NODE,
    WorkCounter,
    assert_rebuilt,
    fill,
    list_drives,
    read_contents,
    replace_drives,
    run_directly,
    start_rebuild,
)

KEYS = 200
SLOT = 13


@pytest.fixture(autouse=True)
def short_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.scan.RANGE_KEYS", 10)
    monkeypatch.setattr("node.services.jobs.ranges.SAVE_INTERVAL_S", 0.001)


def read_checkpoint(disk: MemoryDisk) -> drive_ops.RebuildCheckpoint:
    row = row_format.ROW_REBUILD_CHECKPOINT
    value = disk.engine.get(row)
    return (
        row_format.decode_rebuild_checkpoint(row, value) if value else drive_ops.RebuildCheckpoint()
    )


async def interrupt_rebuild(
    world: InProcessCluster, after: bytes, fault: Callable[[], None]
) -> None:
    """Runs a rebuild, and calls `fault` as soon as the drive has a checkpoint beyond `after`."""

    def check(*_message: str) -> None:
        if read_checkpoint(world.disk(SLOT)).after > after:
            world.on_send = lambda *_: None
            fault()

    world.on_send = check
    await asyncio.wait([start_rebuild(world)])
    world.on_send = lambda *_: None


async def restart(world: InProcessCluster) -> None:
    await world.detect_failures()
    await world.power_on(NODE)
    await asyncio.sleep(4)  # until the drives are checked
    world.publish_topology()
    await asyncio.sleep(1)


def record_repairs(disk: MemoryDisk) -> list[bytes]:
    keys: list[bytes] = []
    disk.seen = lambda op: keys.append(op.key) if isinstance(op, drive_ops.Repair) else None
    return keys


def refuse_keys(disk: MemoryDisk, keys: list[bytes]) -> None:
    disk.refuse = lambda op: (
        DriveFault.IO if isinstance(op, drive_ops.Repair) and op.key in keys else None
    )


@pytest.mark.parametrize("failed_keys_fit", [True, False])
def test_rebuild_resumes_with_its_failed_keys_after_a_power_off(
    failed_keys_fit: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not failed_keys_fit:
        monkeypatch.setattr("node.services.repair.rebuild.progress.CHECKPOINT_KEY_BYTES", 20)

    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, KEYS)
        lost = await replace_drives(world, 1)
        failing = [keys[3], keys[50], keys[60]]
        refuse_keys(world.disk(SLOT), failing)
        await interrupt_rebuild(world, keys[100], lambda: world.power_off(NODE))
        if not failed_keys_fit:
            world.power_off(NODE)
        await restart(world)
        stored = read_checkpoint(world.disk(SLOT))
        if failed_keys_fit:
            assert keys[100] < stored.after < keys[-1] and stored.failed_keys == tuple(failing)
        else:
            assert (stored.after, stored.failed_keys) == (keys[50], tuple(failing[:2]))
        refuse_keys(world.disk(SLOT), [])
        repaired = record_repairs(world.disk(SLOT))
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert sorted(repaired) == [*stored.failed_keys, *(k for k in keys if k > stored.after)]

    simulate(scenario)


@pytest.mark.parametrize("is_checked", [True, False])
def test_drive_that_reopens_without_its_unsynced_keys_gets_them_again(
    is_checked: bool,
) -> None:
    """The case without the check is the negative control."""

    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, KEYS)
        lost = await replace_drives(world, 1)
        node = world.node(NODE)
        drive = node.drives[1]
        drive.disk.engine.sync_wal = lambda: None  # as with relaxed durability

        def reopen() -> None:
            drive.power_off()
            drive.__init__(drive.disk, node.arena.memory, world.clock.now)
            drive.is_running = True
            if not is_checked:
                run_directly(drive, [drive_ops.LoadRebuildCheckpoint()])

        await interrupt_rebuild(world, keys[100], reopen)
        await start_rebuild(world)
        assert not drive.catalog.rebuilding
        assert (read_contents(drive) == lost[1]) is is_checked

    simulate(scenario)


@pytest.mark.parametrize("index", [1, 2], ids=["replaced again", "another drive"])
def test_drive_that_is_replaced_midway_starts_at_the_first_key(index: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, KEYS)
        lost = {at: read_contents(world.node(NODE).drives[at]) for at in (1, index)}
        await replace_drives(world, 1)
        await interrupt_rebuild(world, keys[100], lambda: world.power_off(NODE))
        await world.detect_failures()
        cursor = read_checkpoint(world.disk(SLOT)).after
        await world.replace(NODE, index)
        repaired = record_repairs(world.disk(SLOT))
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert min(repaired) > cursor if index == 2 else set(keys) <= set(repaired)

    simulate(scenario)


def test_range_is_refused_once_another_drive_of_the_set_was_replaced() -> None:
    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, KEYS)
        lost = await replace_drives(world, 1)

        def replace_source() -> None:
            world.disks[world.names[0]][0] = MemoryDisk(bytes(16), replaced=True)
            asyncio.get_running_loop().call_soon(world.publish_topology)

        await interrupt_rebuild(world, keys[20], replace_source)
        (progress,) = world.node(NODE).maintenance.rebuilder.rebuilds.values()
        assert "was replaced" in progress.problem and not progress.ended
        await asyncio.sleep(1)
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert list_drives(world)[5].catalog.view == 2

    simulate(scenario)


def test_drive_that_refuses_everything_does_not_hold_back_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.progress.MAX_REBUILD_RETRY_KEYS", 15)

    async def scenario(world: InProcessCluster) -> None:
        await fill(world, KEYS)
        lost = await replace_drives(world, 1, 2)
        world.disk(SLOT).full = True
        await start_rebuild(world)
        assert_rebuilt(world, {2: lost[2]})
        (report,) = world.node(NODE).engine.scheduler.job("rebuild").build_reports()
        assert report.subject.endswith("disk2") and "cannot be rebuilt" in report.blocked
        assert 15 <= report.done < KEYS <= report.total
        world.disk(SLOT).full = False
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert not world.node(NODE).engine.scheduler.job("rebuild").build_reports()

    simulate(scenario)


def test_floor_of_a_source_is_kept_although_it_is_offline_at_the_end() -> None:
    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, KEYS)
        await replace_drives(world, 1)
        floor = ep.make_epoch(77, bytes(16))
        source = list_drives(world)[0]

        def collect_tombstone_and_fail() -> None:
            source.catalog.advance_epoch_floor(floor)
            source.disk.refuse = lambda op: (
                DriveFault.IO if isinstance(op, drive_ops.AdoptView) else None
            )

        await interrupt_rebuild(world, keys[0], collect_tombstone_and_fail)
        assert list_drives(world)[SLOT].catalog.floor == floor

    simulate(scenario)


def test_large_objects_shorten_ranges_and_slow_ranges_return_a_remainder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.scan.RANGE_SHARD_BYTES", MIB // 2)
    monkeypatch.setattr("node.services.repair.rebuild.ranges.RANGE_RUN_S", 0.002)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(8):
            await world.put(f"k{number}", make_data(MIB + 1, number))
        await world.repair()
        files = [dict(drive.disk.files) for drive in world.node(NODE).drives]
        lost = await replace_drives(world, 0, 1, 2, 3)
        counter = WorkCounter(world)
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert [drive.disk.files for drive in world.node(NODE).drives] == files
        pages = [
            op for op in counter.ops if isinstance(op, drive_ops.ReadRepairPage) and op.records
        ]
        assert sorted((op.after[7:], op.end[7:]) for op in pages) == [
            (b"", b"k3"), (b"k1", b"k3"), (b"k3", b""), (b"k5", b""),
        ]  # fmt: skip
        assert counter.count(drive_ops.Repair) == 4 * len(lost[0])

    simulate(scenario)
