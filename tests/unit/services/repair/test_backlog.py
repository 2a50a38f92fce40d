"""Tests that the cost of repair and of its verification follows the change, and not the backlog or the cluster."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from node.base.config.feature_levels import SCALE
from node.base.errors import QuorumLost
from node.base.limits import MIB, REPAIR_INTERVAL_S, RESOLVE_AFTER_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.state.heartbeat_fields import LEVEL
from node.services.repair import completion_check, in_doubt_resolver, shard_count
from node.services.repair.queue import drain as queue
from node.services.repair.scan import scanner as redundancy_scan
from node.services.repair.work_assignment import TAKEOVER_DELAY_S
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.repair.backlogs import (
    DATA,
    NODE_4,
    DriveWork,
    holds,
    put_missing,
    queue_entries,
    refuse,
    refuse_bad_keys,
    run_repair,
)
from tests.unit.services.repair.repairing import at, lose_row, repair_and_check


async def share_ranges(world: InProcessCluster) -> None:
    world.publish_topology()
    await asyncio.sleep(1)


# ---- the queue ----
def test_entries_of_an_offline_node_cost_nothing_and_hide_no_others() -> None:
    costs = []

    async def scenario(world: InProcessCluster, backlog: int) -> None:
        await world.bucket()
        await put_missing(world, ["k00050a", "k00050b"], 5)
        world.power_off(4)
        await world.detect_failures()
        queue_entries(world, backlog, NODE_4)
        work = DriveWork(world)
        assert await run_repair(world, 1, 2, 3) == 2 and holds(world, 5, "k00050b")
        costs.append((work.rows, work.ops))
        await asyncio.sleep(10 * TAKEOVER_DELAY_S)
        work = DriveWork(world)
        await run_repair(world, 1, 2, 3)
        assert (work.rows, work.ops) == (0, {"ReadBacklog": 12})
        assert world.node(2).maintenance.repairs.status.queue == backlog
        (report,) = [r for n in world.up() for r in n.engine.scheduler.build_reports()]
        assert report.total - report.done == backlog and world.names[3] in report.blocked

    for backlog in (100, 1000):
        simulate(lambda world, backlog=backlog: scenario(world, backlog))
    assert costs[0] == costs[1]


@pytest.mark.parametrize("min_sweep_entries", [40, 5000])
def test_first_pages_cost_the_same_with_ten_times_the_queue(
    monkeypatch: pytest.MonkeyPatch, min_sweep_entries: int
) -> None:
    monkeypatch.setattr(queue, "PAGE_KEYS", 10)
    monkeypatch.setattr(queue, "MIN_SWEEP_ENTRIES", min_sweep_entries)
    costs = []

    async def scenario(world: InProcessCluster, backlog: int) -> None:
        await world.bucket()
        await world.repair()
        queue_entries(world, backlog, NODE_4)
        work, until = DriveWork(world), world.clock.monotonic() + 0.02
        await at(world, 1, world.node(1).maintenance.repairs.run_once(until))
        costs.append((backlog - world.pending()[0], work.rows, work.ops))

    for backlog in (200, 2000):
        simulate(lambda world, backlog=backlog: scenario(world, backlog))
    assert costs[0] == costs[1] and 0 < costs[0][0] < 200


def test_all_nodes_repair_pages_and_each_entry_is_read_once() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number}" for number in range(128)], *NODE_4)
        await share_ranges(world)
        senders: set[str] = set()
        world.on_send = lambda sender, _, what: senders.update([sender] * (what == "DRIVE_OPS"))
        work = DriveWork(world)
        assert await run_repair(world, 1) == 128 and not any(world.pending())
        assert senders == set(world.names)
        assert (work.ops["ListRepairs"], work.ops["Repair"]) == (4, 4 * 128)
        assert (await world.census()).is_healthy

    simulate(scenario)


def test_entry_that_only_the_last_drive_has_is_repaired_without_delay() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, ["k"], 0)
        for drive in [drive for node in world.up() for drive in node.drives][:-1]:
            drive.catalog.dequeue_repair(b"bucket\0k", b"\xff")
        assert await run_repair(world, 1, 2, 3, 4) == 1 and holds(world, 0, "k")

    simulate(scenario)


def test_next_node_takes_over_only_when_nothing_is_removed() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number}" for number in range(4)], 15)
        for number in range(3):  # as if node 1 were repairing them slowly
            assert await run_repair(world, 2) == 0
            await asyncio.sleep(TAKEOVER_DELAY_S - 2)
            for drive in world.node(2).drives:
                drive.catalog.dequeue_repair(b"bucket\0k%d" % number, b"\xff")
        assert await run_repair(world, 2) == 0
        await asyncio.sleep(TAKEOVER_DELAY_S + 1)
        assert await run_repair(world, 2) == 1 and holds(world, 15, "k3")

    simulate(scenario)


def test_failing_entries_back_off_and_block_no_later_one() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"bad{number}" for number in range(40)] + ["good"], 15)
        world.disk(15).refuse = refuse_bad_keys
        assert await run_repair(world, 1) == 1 and holds(world, 15, "good")
        status = world.node(1).maintenance.repairs.status
        await asyncio.sleep(1000)
        await run_repair(world, 1)
        before = status.failed
        for _ in range(30):
            await asyncio.sleep(REPAIR_INTERVAL_S)
            await run_repair(world, 1)
        assert 40 <= status.failed - before <= 2 * 40
        world.disk(15).refuse = refuse()
        await world.repair()
        assert (await world.census()).is_healthy

    simulate(scenario)


def test_failing_entries_do_not_hide_one_that_only_another_drive_has() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, ["bad1", "bad2", "good"], 15)
        for drive in [drive for node in world.up() for drive in node.drives]:
            is_odd = drive is world.node(1).drives[2]
            for key in (b"bad1", b"bad2") if is_odd else (b"good",):
                drive.catalog.dequeue_repair(b"bucket\0" + key, b"\xff")
        world.disk(15).refuse = refuse_bad_keys
        for _ in range(4):
            await run_repair(world, 1)
            await asyncio.sleep(REPAIR_INTERVAL_S)
        assert holds(world, 15, "good")

    simulate(scenario)


def test_entry_stays_until_the_shard_is_counted_and_further_losses_are_queued() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, ["k"], 15)
        lose_row(world, 14, b"bucket\0k")  # no entry names this slot

        def forget_repair(op: drive_ops.DriveOp) -> None:
            if isinstance(op, drive_ops.ReadEntries):
                lose_row(world, 15, b"bucket\0k")

        world.disk(15).seen = forget_repair
        assert await run_repair(world, 1) == 0
        assert world.node(1).drives[0].catalog.get_repair_entry(b"bucket\0k").missed == (14, 15)
        world.disk(15).seen = lambda op: None
        await world.repair()
        assert holds(world, 14, "k") and holds(world, 15, "k")

    simulate(scenario)


def test_repair_is_verified_while_a_node_is_pinned() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.node(1).membership.set_heartbeat_value(LEVEL, SCALE - 1)
        await put_missing(world, ["a", "b"], 15)
        work = DriveWork(world)
        assert await run_repair(world, 2) == 0, "the first node may be repairing them"
        await asyncio.sleep(TAKEOVER_DELAY_S)
        assert await run_repair(world, 2) == 2 and not any(world.pending())
        assert work.ops["ReadEntries"] == 16 and (await world.census()).is_healthy

    simulate(scenario)


# ---- in-doubt writes ----
async def leave_in_doubt(world: InProcessCluster, keys: int) -> None:
    await world.bucket()
    await world.repair()
    for disk in world.all_disks():
        disk.refuse = refuse(drive_ops.MarkCommitted)
    for number in range(keys):
        await world.put(f"k{number}", DATA)
    await asyncio.sleep(RESOLVE_AFTER_S + 5)
    for disk in world.all_disks():
        disk.refuse = refuse()


def test_resolver_lists_nothing_without_a_quorum() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await leave_in_doubt(world, 3)
        for number in (2, 3, 4):
            world.power_off(number)
        await world.detect_failures()
        work, resolver = DriveWork(world), world.node(1).maintenance.resolver
        await at(world, 1, resolver.run_once())
        assert work.ops == {"ReadBacklog": 4} and resolver.status.undecided == 3
        (run,) = world.node(1).engine.scheduler.job("in-doubt").build_reports()
        assert (run.total, run.blocked) == (3, "erasure set 0 has no read quorum")

    simulate(scenario)


def test_nodes_share_a_long_list_of_in_doubt_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(in_doubt_resolver, "RESOLVE_PAGE_KEYS", 4)

    async def scenario(world: InProcessCluster) -> None:
        await leave_in_doubt(world, 40)
        resolvers = [node.maintenance.resolver for node in world.up()]
        await asyncio.gather(*(at(world, n, r.run_once()) for n, r in enumerate(resolvers, 1)))
        await asyncio.sleep(1)
        settled = [resolver.status.settled for resolver in resolvers]
        assert not any(world.pending()) and sum(settled) == 40 and all(settled)
        job = world.node(1).engine.scheduler.job("in-doubt")
        assert [run.done for run in job.build_reports()] == [settled[0]]
        await at(world, 1, resolvers[0].run_once())
        assert not job.build_reports()

    simulate(scenario)


# ---- scans after repair ----
@pytest.fixture
def large_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completion_check, "SMALL_CLUSTER_KEYS", 0)


@pytest.mark.usefixtures("large_cluster")
def test_verifying_a_repair_costs_the_same_with_ten_times_the_objects() -> None:
    costs = []

    async def scenario(world: InProcessCluster, objects: int) -> None:
        await world.bucket()
        await put_missing(world, [f"old{number}" for number in range(objects)])
        await put_missing(world, ["a", "b"], *NODE_4)
        work = DriveWork(world)
        await repair_and_check(world, 8)
        costs.append((work.rows, work.ops["ReadEntries"], work.ops["ListEntries"]))
        assert not any(world.pending()) and (await world.census()).is_healthy

    for objects in (5, 50):
        simulate(lambda world, objects=objects: scenario(world, objects))
    assert costs[0] == costs[1] and costs[0][1:] == (16, 0)


@pytest.mark.usefixtures("large_cluster")
def test_degraded_result_is_corrected_by_counting_only_its_keys() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, ["fine", "small", "gone"])
        await world.put("large", make_data(2 * MIB))
        await world.delete("gone")
        await world.repair()
        lose_row(world, 2, b"bucket\0small")
        lose_row(world, 9, b"bucket\0gone")
        world.disk(5).files.clear()
        assert len((await world.census(3)).degraded_keys) == 3
        work = DriveWork(world)
        await repair_and_check(world, 8)
        assert not work.ops["ListEntries"]
        corrected = world.node(3).maintenance.redundancy_scanner.last
        assert corrected.is_healthy and corrected.sets == (await world.census()).sets

    simulate(scenario)


@pytest.mark.usefixtures("large_cluster")
def test_rebuild_is_followed_by_a_scan_of_its_set_only() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number}" for number in range(8)])
        await repair_and_check(world, 1)
        rebuilt = await rebuild_drive(world)
        assert len(world.node(4).engine.cluster.views) > 1
        assert await repair_and_check(world, 4) is None, "no claim about the other sets"
        results = world.node(1).maintenance.redundancy_scanner.results
        assert list(results) == [rebuilt] and results[rebuilt].is_healthy

    simulate(scenario, drives=8)


async def rebuild_drive(world: InProcessCluster) -> int:
    """Replaces and rebuilds a drive of node 4, and returns the index of its set."""
    world.power_off(4)
    await world.detect_failures()
    fresh = await world.replace(4, 0)
    maintenance = world.node(4).maintenance
    await at(world, 4, maintenance.rebuilder.run_once())
    await asyncio.sleep(4)
    await share_ranges(world)
    return maintenance.engine.cluster.set_for_slot(fresh.drive_id).index


async def restart_leader(world: InProcessCluster) -> None:
    world.power_off(1)
    await world.power_on(1)
    await asyncio.sleep(4)


@pytest.mark.parametrize("small_keys", [0, completion_check.SMALL_CLUSTER_KEYS])
@pytest.mark.parametrize("is_scanning", [False, True])
def test_rebuild_is_scanned_once_whenever_the_leader_loses_power(
    monkeypatch: pytest.MonkeyPatch, small_keys: int, is_scanning: bool
) -> None:
    monkeypatch.setattr(completion_check, "SMALL_CLUSTER_KEYS", small_keys)
    monkeypatch.setattr(redundancy_scan, "RANGE_KEYS", 4)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number:02}" for number in range(40)])
        rebuilt = await rebuild_drive(world)
        if is_scanning:
            maintenance = world.node(1).maintenance
            await at(
                world, 1, maintenance.completion_check.run_once(world.clock.monotonic() + 0.008)
            )
            assert maintenance.redundancy_scanner.is_running
            await asyncio.sleep(1)
        await restart_leader(world)
        await repair_and_check(world, 1)
        assert world.node(1).maintenance.redundancy_scanner.results[rebuilt].is_healthy
        work = DriveWork(world)
        await repair_and_check(world, 5)
        await restart_leader(world)
        await repair_and_check(world, 2)
        assert not work.ops["ListEntries"]

    simulate(scenario)


@pytest.mark.usefixtures("large_cluster")
def test_next_leader_scans_a_rebuilt_set(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, ["k"])
        rebuilt = await rebuild_drive(world)
        maintenance = world.node(2).maintenance
        await at(world, 2, maintenance.completion_check.run_once(world.clock.monotonic() + 30))
        assert not maintenance.redundancy_scanner.results
        # In a cluster with several pools, the first node may leave without affecting this set.
        monkeypatch.setattr(
            type(maintenance.engine.cluster),
            "is_leader",
            lambda each: each is maintenance.engine.cluster,
        )
        await repair_and_check(world, 1)
        assert maintenance.redundancy_scanner.results[rebuilt].is_healthy

    simulate(scenario)


@pytest.mark.usefixtures("large_cluster")
def test_scan_that_began_during_a_rebuild_does_not_verify_it() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, ["k"])
        world.power_off(4)
        await world.detect_failures()
        await world.replace(4, 0)
        await share_ranges(world)
        scanner = world.node(1).maintenance.redundancy_scanner
        scanner.request_scan()
        assert await at(world, 1, scanner.run_once(world.clock.monotonic() + 30))
        await at(world, 4, world.node(4).maintenance.rebuilder.run_once())
        await asyncio.sleep(4)
        await share_ranges(world)
        await restart_leader(world)
        await repair_and_check(world, 4)
        assert world.node(1).maintenance.redundancy_scanner.results[0].is_healthy

    simulate(scenario)


@pytest.mark.usefixtures("large_cluster")
@pytest.mark.parametrize("is_scanning", [False, True])
def test_leader_scans_after_its_own_power_off_with_relaxed_durability(
    monkeypatch: pytest.MonkeyPatch, is_scanning: bool
) -> None:
    strict = InProcessCluster.topology
    monkeypatch.setattr(
        InProcessCluster, "topology", lambda *args: replace(strict(*args), durability="relaxed")
    )
    monkeypatch.setattr(redundancy_scan, "RANGE_KEYS", 4)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number:02}" for number in range(40)])
        if is_scanning:
            scanner = world.node(1).maintenance.redundancy_scanner
            scanner.request_scan()
            await at(world, 1, scanner.run_once(world.clock.monotonic() + 0.008))
            assert scanner.progress.cursor[1] > b"bucket\0k00"
            await asyncio.sleep(1)
        world.power_off(1)
        await world.power_on(1)
        lose_row(world, 0, b"bucket\0k00")
        await asyncio.sleep(4)
        await repair_and_check(world, 8)
        assert holds(world, 0, "k00")

    simulate(scenario)


# ---- the job "scan" ----
def test_scan_is_shared_and_resumes_after_a_power_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redundancy_scan, "RANGE_KEYS", 4)
    monkeypatch.setattr(shard_count, "REDUNDANCY_SCAN_PAGE", 2)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number:02}" for number in range(80)])
        lose_row(world, 9, b"bucket\0k01")
        expected = (await world.census(2)).sets[0]
        await share_ranges(world)
        senders: set[str] = set()
        world.on_send = lambda sender, _, what: senders.update([sender] * (what == "DRIVE_OPS"))
        scanner = world.node(1).maintenance.redundancy_scanner
        scanner.request_scan()
        assert await at(world, 1, scanner.run_once(world.clock.monotonic() + 0.008)) is None
        cursor = scanner.progress.cursor[1]
        assert b"bucket\0k01" < cursor < b"bucket\0k70" and senders == set(world.names)
        await asyncio.sleep(1)
        world.power_off(1)
        await world.power_on(1)
        await asyncio.sleep(4)
        starts: list[bytes] = []
        world.disk(7).seen = lambda op: starts.append(getattr(op, "after", cursor))
        scanner = world.node(1).maintenance.redundancy_scanner
        report = await at(world, 1, scanner.run_once(world.clock.monotonic() + 60))
        assert min(starts) == cursor
        assert report.sets[0].by_shards == expected.by_shards and not report.is_healthy
        assert any(world.pending()), "its repair was queued before the power-off"
        await asyncio.sleep(1)
        world.power_off(1)
        await world.power_on(1)
        scanner = world.node(1).maintenance.redundancy_scanner
        assert await at(world, 1, scanner.run_once(world.clock.monotonic() + 60)) is None

    simulate(scenario)


def test_failed_range_is_not_counted_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redundancy_scan, "RANGE_KEYS", 4)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"k{number:02}" for number in range(40)])
        expected = (await world.census(2)).sets
        await share_ranges(world)
        for slot in range(4, 16):
            world.disk(slot).refuse = lambda op: (
                DriveFault.NO_SPACE
                if b"bucket\0k10" < getattr(op, "after", b"") < b"bucket\0k15"
                else None
            )
        scanner = world.node(1).maintenance.redundancy_scanner
        scanner.request_scan()
        with pytest.raises(QuorumLost):
            await at(world, 1, scanner.run_once(world.clock.monotonic() + 60))
        for disk in world.all_disks():
            disk.refuse = refuse()
        assert (await at(world, 1, scanner.run_once(world.clock.monotonic() + 60))).sets == expected

    simulate(scenario)
