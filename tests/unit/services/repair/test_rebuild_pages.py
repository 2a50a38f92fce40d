"""Tests that rebuild and repair move small objects in pages, and counts the work that they do."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.repair.key_repair import RepairResult, RepairTask
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.objects.shard_faults import corrupt_inline
from tests.unit.services.repair.rebuilding import (
    NODE,
    WorkCounter,
    assert_rebuilt,
    fill,
    list_drives,
    replace_drives,
    run_directly,
    start_rebuild,
)


def measure_rebuild(count: int, *indexes: int) -> WorkCounter:
    counters = []

    async def scenario(world: InProcessCluster) -> None:
        await fill(world, count)
        lost = await replace_drives(world, *indexes)
        counters.append(WorkCounter(world))
        await start_rebuild(world)
        assert_rebuilt(world, lost)

    simulate(scenario)
    return counters[0]


@pytest.mark.system
def test_messages_grow_by_pages_and_not_by_keys() -> None:
    small, large = measure_rebuild(250, 1), measure_rebuild(2500, 1)
    assert (small.count(drive_ops.ReadRepairPage), large.count(drive_ops.ReadRepairPage)) == (9, 90)
    assert not large.list_looked_up_keys()
    added = large.messages - small.messages
    assert added["drive op"] <= 0.05 * 2250 and added["DRIVE_OPS"] <= 0.02 * 2250
    reads = [op for op in large.ops if isinstance(op, drive_ops.ReadRepairPage)]
    assert (sum(op.records for op in reads), sum(op.shards for op in reads)) == (10, 80)


def test_drives_of_a_node_share_one_scan_that_the_other_nodes_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.scan.RANGE_KEYS", 20)
    one, four = measure_rebuild(230, 1), measure_rebuild(230, 0, 1, 2, 3)
    assert four.count(drive_ops.ReadRepairPage) == one.count(drive_ops.ReadRepairPage) == 12 * 9
    assert four.count(drive_ops.Repair) == 4 * one.count(drive_ops.Repair)
    assert four.messages["JOB"] == 12
    assert len(four.page_readers) == 4 and min(four.page_readers.values()) >= 6


@pytest.mark.parametrize(("drives", "parity"), [(4, 8), (4, 4), (1, 2), (8, 8)])
def test_objects_of_every_size_are_restored_exactly(drives: int, parity: int) -> None:
    """With eight drives per node there are two erasure sets, and both have replacement drives."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number, size in enumerate((0, 1, 7, 4096, 4097, 40_000, 200_000) * 3):
            await world.put(f"k{number}", make_data(size, number))
        await world.put("large", make_data(2 * MIB))
        await world.delete("k3")
        await world.repair()
        files = [dict(drive.disk.files) for drive in world.node(NODE).drives]
        lost = await replace_drives(world, *range(drives))
        counter = WorkCounter(world)
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert [drive.disk.files for drive in world.node(NODE).drives] == files
        assert counter.list_looked_up_keys() == {b"bucket\0large"}
        kinds = [type(op) for op in counter.ops]
        last_start = len(kinds) - kinds[::-1].index(drive_ops.LoadRebuildCheckpoint)
        assert last_start < kinds.index(drive_ops.Repair), "the sets run concurrently"

    simulate(scenario, drives=drives, parity=parity)


def test_keys_that_are_not_plain_are_looked_up_on_all_drives() -> None:
    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, 10)
        drives, promise = list_drives(world), ep.make_epoch(9, bytes(16))
        # Any nine sources include one of these drives.
        affected = drives[:7]
        for drive in (*affected, drives[13]):
            run_directly(drive, [drive_ops.Fence(keys[1], promise)])
        for drive in affected:
            corrupt_inline(world, drive.disk, "00002")
            damaged = None if drive is affected[0] else b"a corrupt row"  # W drives must respond
            rows = {row_format.REGISTER + keys[3]: None, row_format.REGISTER + keys[4]: damaged}
            drive.disk.engine.write(rows, {})
        lost = await replace_drives(world, 1)
        counter = WorkCounter(world)
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert counter.list_looked_up_keys() == set(keys[1:5])

    simulate(scenario)


def test_keys_that_a_source_missed_share_their_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world, 128, missed=(12, 14, 15))
        lost = await replace_drives(world, 1)
        counter, engine = WorkCounter(world), world.node(NODE).drives[1].disk.engine
        monkeypatch.setattr(engine, "sync_wal", sync := Mock(wraps=engine.sync_wal))
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert len(counter.list_looked_up_keys()) == 128 and 0 < sync.call_count < 128 / 4

    simulate(scenario)


def test_newer_version_wins_over_the_source_of_the_records() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world, 3)
        stale = [
            drive.disk for drive in world.node(NODE).drives if drive.disk is not world.disk(13)
        ]
        for disk in stale:  # the nearest sources
            disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        await world.put("00001", b"newer")
        await asyncio.sleep(2)
        lost = await replace_drives(world, 1)
        await start_rebuild(world)
        assert_rebuilt(world, lost)

    simulate(scenario)


def test_failing_source_is_replaced_by_another() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world, 20)
        lost = await replace_drives(world, 1)
        for slot in (0, 4, 8, 12, 14, 15):
            world.disk(slot).refuse = lambda op: (
                DriveFault.IO if isinstance(op, drive_ops.ReadRepairPage) else None
            )
        counter = WorkCounter(world)
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert not counter.list_looked_up_keys()

    simulate(scenario)


def test_other_replacement_drives_do_not_count_towards_the_quorum() -> None:
    """Six intact drives may all have missed a key."""

    async def scenario(world: InProcessCluster) -> None:
        await fill(world, 1, missed=range(6))
        lost = await replace_drives(world, 0, 1, 2, 3)
        for slot in range(6, 12):
            world.disk(slot).refuse = lambda op: (
                DriveFault.IO
                if isinstance(op, drive_ops.ListEntries | drive_ops.ReadRepairPage)
                else None
            )
        await start_rebuild(world)
        problems = {
            each.problem for each in world.node(NODE).maintenance.rebuilder.rebuilds.values()
        }
        assert problems == {"no quorum for the rebuild: 6 drives responded, 9 needed"}
        assert len(lost) == sum(drive.catalog.rebuilding for drive in list_drives(world))

    simulate(scenario)


def test_keys_are_listed_if_no_page_can_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.scan.RANGE_KEYS", 16)
    monkeypatch.setattr("node.services.repair.rebuild.ranges.PAGE_KEYS", 5)

    async def scenario(world: InProcessCluster) -> None:
        keys = await fill(world, 40)
        lost = await replace_drives(world, 1, 2)
        for disk in world.all_disks():
            disk.refuse = lambda op: (
                DriveFault.IO if isinstance(op, drive_ops.ReadRepairPage) else None
            )
        counter = WorkCounter(world)
        await start_rebuild(world)
        assert_rebuilt(world, lost)
        assert counter.list_looked_up_keys() >= set(keys)
        assert counter.count(drive_ops.Repair) == 2 * len(lost[1]) > 2 * len(keys)

    simulate(scenario)


def test_bucket_fences_are_copied_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.fences.FENCE_PAGE", 10)

    async def scenario(world: InProcessCluster) -> None:
        expected: dict[bytes, int] = {}
        for slot, drive in enumerate(list_drives(world)[:12]):
            fences = {
                f"b{number:03}": 1 + (number + slot) % 5 for number in range(slot, 95, 1 + slot % 3)
            }
            run_directly(drive, [drive_ops.BucketFence(*fence) for fence in fences.items()])
            for name, generation in fences.items():
                expected[name.encode()] = max(generation, expected.get(name.encode(), 0))
        await replace_drives(world, 1, 2)
        counter = WorkCounter(world)
        await start_rebuild(world)
        for drive in list_drives(world)[13:15]:
            assert {name: drive.catalog.load_bucket_fence(name) for name in expected} == expected
        assert counter.count(drive_ops.BucketFence) == 2 * 2 * 95, "before and after the scan"
        view, deadline = world.node(1).engine.cluster.views[0], world.clock.monotonic() + 9
        ops = {0: [drive_ops.AdoptView(2, "b004", 10), drive_ops.AdoptView(2)]}
        asking = run_ops_on_slots(world.node(1).engine.cluster, view, ops, deadline=deadline)
        page, whole = (await world.spawn(world.node(1).process, asking))[0]
        assert (page.generations[0][0], len(page.generations), page.more) == ("b005", 10, True)
        assert (len(whole.generations), whole.more) == (95, False)

    simulate(scenario)


async def repair_keys(world: InProcessCluster, keys: list[bytes], missed: frozenset[int]) -> dict:
    engine = world.node(1).engine
    tasks = [RepairTask(engine.cluster.views[0], key, missed) for key in keys]
    job, until = engine.scheduler.job("repair"), world.clock.monotonic() + 60
    work = engine.data_path.repairer.repair_all(tasks, job, concurrency=4, until=until)
    return await world.spawn(world.node(1).process, work)


def test_listed_keys_are_repaired_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.storage_engine.catalog.repair_pages.PAGE_BYTES", 20_000)

    async def scenario(world: InProcessCluster) -> None:
        missed = frozenset(range(12, 16))
        keys = await fill(world, 600, missed)
        counter = WorkCounter(world)
        results = await repair_keys(world, [*keys[::-1], b"bucket\0absent"], missed)
        assert {results[key] for key in keys} == {RepairResult(missed, frozenset(), size_bytes=100)}
        assert counter.list_looked_up_keys() == {b"bucket\0absent"}
        assert counter.messages["drive op"] <= 0.2 * len(keys)
        world.power_off(1)
        world.power_off(2)
        await world.detect_failures()
        for number in (0, 1, 2, 3, 255, 256, 599):
            assert await world.get(f"{number:05}", at=NODE) == make_data(100, number)

    simulate(scenario)


def test_page_reports_the_slots_that_are_offline_full_or_above_their_floor() -> None:
    async def scenario(world: InProcessCluster) -> None:
        missed = frozenset((0, 1, 12))
        keys = await fill(world, 2, missed)
        world.power_off(NODE)
        await world.detect_failures()
        world.disk(1).full = True
        list_drives(world)[0].catalog.advance_epoch_floor(ep.make_epoch(1, bytes(16)))
        results = await repair_keys(world, keys, missed)
        missing, offline = frozenset((1, 12)), frozenset((12,))
        assert results == {
            keys[0]: RepairResult(frozenset(), missing, frozenset((0,)), offline, 100),
            keys[1]: RepairResult(frozenset((0,)), missing, frozenset(), offline, 100),
        }

    simulate(scenario)
