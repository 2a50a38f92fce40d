"""Tests of the repair queue, the redundancy scan, the completion check, priorities and pausing."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from node.base import limits
from node.base.errors import HoldfastError
from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.services.repair.key_repair import RepairResult
from node.services.repair.queue import drain as queue
from node.services.repair.scan.report import RedundancyReport
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.repair.repairing import at, lose_row, repair_and_check

SMALL, LARGE = 3_000, 2 * MIB + 77


async def background_scan(world: InProcessCluster, number: int = 1) -> RedundancyReport:
    scanner = world.node(number).maintenance.redundancy_scanner
    scanner.request_scan()
    done = await at(world, number, scanner.run_once(world.clock.monotonic() + 60))
    assert isinstance(done, RedundancyReport)
    return done


# ---- repair queue ----
def test_each_missed_write_is_repaired_by_one_node() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(4)
        await world.detect_failures()
        for number in range(12):
            await world.put(f"k{number}", make_data(SMALL), at=1 + number % 3)
        await asyncio.sleep(120)  # every node's grace period has passed
        await world.power_on(4)
        await asyncio.sleep(3)
        repairs = [world.node(number).maintenance.repairs for number in (1, 2, 3)]
        await asyncio.gather(*(at(world, n, r.run_once()) for n, r in enumerate(repairs, 1)))
        assert sum(each.status.repaired for each in repairs) == 12
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario)


# ---- redundancy scan ----
def test_redundancy_scan_counts_objects_by_shards() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("small", make_data(SMALL))
        await world.put("large", make_data(LARGE))
        await world.put("gone", make_data(SMALL))
        await world.delete("gone")
        await world.repair()
        found = (await background_scan(world)).sets[0]
        assert (found.n, found.k, found.is_healthy, found.all_drives_responded) == (
            16,
            8,
            True,
            True,
        )
        assert found.tombstones == 1 and not found.degraded_tombstones
        for slot in range(9):
            lose_row(world, slot, b"bucket\0small")
        world.disk(15).files.clear()  # the large object's shard
        lose_row(world, 3, b"bucket\0gone")
        found = (await background_scan(world)).sets[0]
        assert found.by_shards[7] == 1 and found.by_shards[15] == 1 and found.unreadable == 1
        assert found.degraded_tombstones == 1 and not found.is_healthy

    simulate(scenario)


def test_offline_node_is_never_reported_healthy() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SMALL))
        await world.repair()
        world.power_off(4)
        await world.detect_failures()
        found = (await background_scan(world)).sets[0]
        assert not found.all_drives_responded and not found.is_healthy and found.by_shards[12] >= 1
        world.power_off(3)
        world.power_off(2)
        await world.detect_failures()
        scanner = world.node(1).maintenance.redundancy_scanner
        scanner.request_scan()
        with pytest.raises(HoldfastError):
            await at(world, 1, scanner.run_once(world.clock.monotonic() + 60))
        assert "4 of 16" in scanner.problem and scanner.is_running
        for number in (2, 3, 4):
            await world.power_on(number)
        done = await at(world, 1, scanner.run_once(world.clock.monotonic() + 60))
        assert done is not None and not scanner.problem, "the scan resumes"

    simulate(scenario)


def test_write_in_progress_is_not_reported_degraded() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(5):
            await world.put(f"k{number}", make_data(SMALL))
        await world.repair()
        slow = True

        def lose(sender: str, target: str, what: str) -> bool:
            return slow and target == world.names[3] and what == "COMMIT"

        world.lose = lose
        await world.put("k1", make_data(SMALL, 2))  # node 4 is missing it during the scan
        slow = False
        await asyncio.sleep(1.0)
        taking = asyncio.ensure_future(background_scan(world))
        await world.put("k1", make_data(SMALL, 3))
        assert (await taking).is_healthy

    simulate(scenario)


# ---- completion check ----


def test_leader_runs_redundancy_scan_after_repair() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await repair_and_check(world, 2)
        assert world.node(1).maintenance.redundancy_scanner.last is None, "no repair, so no scan"
        world.power_off(4)
        await world.detect_failures()
        await world.put("k", make_data(SMALL))
        assert await repair_and_check(world, 3) is None, "postponed while a node is offline"
        await world.power_on(4)
        census = await repair_and_check(world, 8)
        assert census is not None and census.is_healthy and census.object_count >= 1
        assert all(
            world.node(other).maintenance.redundancy_scanner.last is None for other in (2, 3, 4)
        )

    simulate(scenario)


def test_degraded_objects_found_by_scan_are_repaired_and_rescanned() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("small", make_data(SMALL))
        await world.put("large", make_data(LARGE))
        await world.delete("small")
        await world.repair()
        # No repair queue has these faults.
        lose_row(world, 2, b"bucket\0large")
        lose_row(world, 9, b"bucket\0small")
        world.disk(5).files.clear()
        world.node(1).maintenance.repairs.status.repaired += 1  # triggers the completion check
        census = await repair_and_check(world, 14)
        assert census is not None and census.is_healthy, census
        assert (await world.census()).is_healthy
        assert await world.get("large") == make_data(LARGE)

    simulate(scenario)


def test_queue_check_does_not_query_membership_per_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A node that was offline for an hour may have missed a million writes."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(4)
        await world.detect_failures()
        for number in range(60):
            await world.put(f"k{number}", make_data(SMALL))
        await asyncio.sleep(5)  # hints reach the drives after a delay
        maintenance = world.node(1).maintenance
        looks, before = [], maintenance.engine.cluster.online_members
        monkeypatch.setattr(
            maintenance.engine.cluster,
            "online_members",
            lambda view: looks.append(view) or before(view),
        )
        assert await at(world, 1, maintenance.repairs.find_due_groups()) == []
        assert maintenance.repairs.status.queue == 60
        assert len(looks) < 30

    simulate(scenario)


def test_small_objects_are_repaired_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """A batch needs few messages and does not skip large objects or tombstones."""
    keys = [f"k{number}" for number in range(64)]

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("gone", make_data(SMALL))
        await world.repair()
        world.power_off(4)
        await world.detect_failures()
        for key in keys:
            await world.put(key, make_data(SMALL))
        await world.put("empty", b"")
        await world.put("large", make_data(LARGE))
        await world.delete("gone")
        await world.power_on(4)
        await asyncio.sleep(60.0)  # every node's grace period has passed
        maintenance = world.node(1).maintenance
        sent, before = [], maintenance.engine.cluster.run_drive_ops

        def counted(member: Any, items: Any, *, deadline: float) -> Any:
            sent.append(member)
            return before(member, items, deadline=deadline)

        monkeypatch.setattr(maintenance.engine.cluster, "run_drive_ops", counted)
        await at(world, 1, maintenance.repairs.run_once())
        assert maintenance.repairs.status.repaired == len(keys) + 3
        assert len(sent) < 3 * len(keys)
        assert (await world.census()).is_healthy
        for node in (1, 2):  # reads now depend on the repaired node
            world.power_off(node)
            await world.detect_failures()
            assert await world.get("k7", at=4) == make_data(SMALL)
            assert await world.get("large", at=4) == make_data(LARGE)
            await world.power_on(node)

    simulate(scenario)


# ---- priority and pause -----------------------------------------------------------------------------------
async def enqueue(world: InProcessCluster, key: str, missed: tuple[int, ...]) -> None:
    """Queues a hint that the `missed` slots lack the key's newest version."""
    engine, name = world.node(1).engine, b"bucket\0" + key.encode()
    view, deadline = engine.cluster.views[0], world.clock.monotonic() + 9
    found = await at(
        world, 1, engine.data_path.repairer.find_current_version(view, name, deadline=deadline)
    )
    entry = drive_ops.EnqueueRepair(name, found.record.epoch, missed)
    engine.cluster.send_one_way_ops(view, range(8), entry, deadline=deadline)


def test_unrepairable_objects_block_no_other_repair(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "PAGE_KEYS", 2)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        lost = [f"lost{number}" for number in range(5)]
        for key in lost:
            await world.put(key, make_data(LARGE))
        await world.repair()
        for slot in range(9):
            world.disk(slot).files.clear()
        await world.put("k", make_data(LARGE))
        await world.repair()
        for key in lost:
            await enqueue(world, key, (0, 1, 2))
        await enqueue(world, "k", (15,))
        await asyncio.sleep(60.0)  # every node's grace period has passed
        repairs = world.node(1).maintenance.repairs
        for _ in range(4):
            await at(world, 1, repairs.run_once())
            await asyncio.sleep(limits.REPAIR_INTERVAL_S)
        assert repairs.status.repaired == 1

    simulate(scenario)


def test_fewest_spare_shards_are_repaired_first() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        lost = {"one": 1, "six": 6, "three": 3, "two": 2}
        for key in lost:
            await world.put(key, make_data(SMALL))
        await world.repair()
        for key, count in lost.items():
            await enqueue(world, key, tuple(range(15, 15 - count, -1)))
        await asyncio.sleep(60.0)  # every node's grace period has passed
        repairs = world.node(1).maintenance.repairs
        work = await at(world, 1, repairs.find_due_groups())
        assert [len(each.missed) for each in work] == [6, 3, 2, 1]
        assert [each.spare_shards for each in work] == [2, 5, 6, 7]
        sent: list[bytes] = []
        world.disk(15).seen = lambda op: sent.extend(
            [op.key] if isinstance(op, drive_ops.Repair) else []
        )
        await at(world, 1, repairs.run_once())
        assert sent == [b"bucket\0six", b"bucket\0three", b"bucket\0two", b"bucket\0one"]

    simulate(scenario)


def test_pause_stops_a_running_round() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(4)
        await world.detect_failures()
        for number in range(12):
            await world.put(f"k{number}", make_data(LARGE))
        await world.power_on(4)
        await asyncio.sleep(60.0)  # every node's grace period has passed
        repairs = world.node(1).maintenance.repairs
        brought, before = [], world.node(1).engine.data_path.repairer.repair

        async def first_ones(*args: Any, **named: Any) -> RepairResult:
            brought.append(args)
            if len(brought) == 2:
                world.node(1).engine.pause.set_cached_value(True)
            return await before(*args, **named)

        world.node(1).engine.data_path.repairer.repair = first_ones
        await at(world, 1, repairs.run_once())
        assert 0 < repairs.status.repaired < 12
        world.node(1).engine.pause.set_cached_value(False)
        await world.repair()
        assert (await world.census()).is_healthy

    simulate(scenario)


def test_pause_is_persistent_and_does_not_stop_the_resolver() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(4)
        await world.detect_failures()
        await world.put("k", make_data(SMALL))
        deadline = world.clock.monotonic() + 9
        await at(world, 2, world.node(2).engine.pause.save(True, deadline=deadline))
        await world.power_on(4)
        await asyncio.sleep(60)
        for node in world.up():
            await world.spawn(
                node.process, node.engine.pause.refresh(deadline=world.clock.monotonic() + 9)
            )
            assert node.engine.pause.paused
            for _ in range(3):
                await world.spawn(node.process, node.maintenance.resolver.run_once())
                await world.spawn(node.process, node.maintenance.repairs.run_once())
        assert any(world.pending()), "paused: the entry stays"
        assert not any(d.catalog.in_doubt for n in world.up() for d in n.drives)
        await at(
            world,
            1,
            world.node(1).engine.pause.save(False, deadline=world.clock.monotonic() + 9),
        )
        for node in world.up():
            await world.spawn(
                node.process, node.engine.pause.refresh(deadline=world.clock.monotonic() + 9)
            )
        await world.repair()
        assert (await world.census()).is_healthy

    simulate(scenario)
