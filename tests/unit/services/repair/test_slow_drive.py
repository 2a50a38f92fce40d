"""Tests that background jobs finish beside a drive that always lags behind the other drives of its node."""

from __future__ import annotations

import asyncio

import pytest

from node.base.limits import COLLECT_GRACE_S, LATE_DRIVE_S, MIB
from node.base.protocol import drive_ops
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.runtime.guard.breaker import CLOSED
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.repair.rebuilding import assert_rebuilt, replace_drives, start_rebuild
from tests.unit.services.repair.repairing import at
from tests.unit.services.repair.tombstone_collection import KEYS, deleted, run_collector, tombstones

SLOW_S = 2 * LATE_DRIVE_S
SOURCE, TARGET = 1, 13
slow_slots = pytest.mark.parametrize("slow", [(SOURCE,), (TARGET,), (TARGET, TARGET + 1)], ids=str)
sizes = pytest.mark.parametrize("size", [3000, 2 * MIB])


def slow_down(world: InProcessCluster, slots: tuple[int, ...]) -> None:
    for slot in slots:
        world.disk(slot).delay_s = SLOW_S


async def put_objects(world: InProcessCluster, size: int) -> None:
    for number in range(3):
        await world.put(f"k{number}", make_data(size, number))


@slow_slots
def test_tombstones_are_collected_in_one_pass(slow: tuple[int, ...]) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await deleted(world, *KEYS)
        await asyncio.sleep(COLLECT_GRACE_S)
        slow_down(world, slow)
        await run_collector(world)
        assert tombstones(world) == [0] * 16
        assert sum(node.maintenance.collector.collected for node in world.up()) == len(KEYS)

    simulate(scenario)


@sizes
@slow_slots
def test_node_is_rebuilt_in_one_pass(slow: tuple[int, ...], size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_objects(world, size)
        await world.repair()
        lost = await replace_drives(world, 0, 1, 2, 3)
        slow_down(world, slow)
        await start_rebuild(world)
        assert_rebuilt(world, lost)

    simulate(scenario)


@sizes
@slow_slots
def test_repair_queue_drains(slow: tuple[int, ...], size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.repair()
        world.power_off(4)
        await world.detect_failures()
        await put_objects(world, size)
        await world.power_on(4)
        await asyncio.sleep(10)
        slow_down(world, slow)
        assert any(world.pending())
        await world.repair(rounds=3)
        assert (await world.census()).is_healthy

    simulate(scenario)


@slow_slots
def test_scan_counts_the_shard_files_of_slow_drives(slow: tuple[int, ...]) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_objects(world, 2 * MIB)
        await world.repair()
        slow_down(world, slow)
        assert (await world.census()).is_healthy

    simulate(scenario)


def test_repeats_for_a_hung_drive_do_not_count_against_its_node() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        cluster = world.node(1).engine.cluster
        ops = dict.fromkeys(range(16), (drive_ops.CheckTombstoneAges(()),))
        world.disk(TARGET).hung = True

        async def send() -> None:
            deadline = cluster.clock.monotonic() + 30
            found = await run_ops_awaiting_slow_drives(
                cluster, cluster.views[0], ops, deadline=deadline
            )
            failed = [slot for slot, (each,) in found.items() if isinstance(each, drive_ops.Failed)]
            assert failed == [TARGET] and len(found) == 16

        await asyncio.gather(*(at(world, 1, send()) for _ in range(16)))
        peer = world.node(1).guard.get_target("peer", world.names[3], "fast")
        assert peer.breaker.state is CLOSED

    simulate(scenario)
