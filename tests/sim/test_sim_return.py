"""Tests that a returning node is used and repaired within seconds."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from locks.messages import LockMode
from tests.sim.object_requests import get, put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

GONE = 4
REPAIR_BEGINS_S = 5.0
REBUILT_S = 4.0  # for a nearly empty drive, from its first health check
SERVES_S = 6.0  # from the start of the last node's process; less than a lock lease


def repaired(world: SimulatedCluster) -> float:
    running: list[Any] = [box.node for box in world.boxes.values() if box.node is not None]
    return sum(node.core.metrics.repair.repaired_shards.cell().value for node in running)


def test_returning_node_is_repaired_and_cluster_serves_soon_after_blackout() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        world.power_off(GONE)
        await asyncio.sleep(4.0)
        for number in range(8):
            await put(world, 1, f"missed{number}", b"x")
        before = repaired(world)
        world.power_on(GONE)
        running: Any = world.boxes[1].node
        name = world.boxes[GONE].name
        await world.until(lambda: running.core.membership.peer_state(name).status == "up", 30)
        await world.until(lambda: repaired(world) > before, REPAIR_BEGINS_S)
        await world.wait_healthy(60)
        assert not (await world.on(1, census(world))).degraded_keys

        for number in world.boxes:
            world.power_off(number)
        for number in world.boxes:
            world.power_on(number)
        await world.until(lambda: all(box.proc for box in world.boxes.values()), 10)
        await world.until(lambda: all(map(takes_writes, world.boxes.values())), SERVES_S)
        assert await get(world, 2, "missed7") == b"x"

    assert simulate(scenario, seed=1).anomalies == []


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.full)])
def test_replaced_drive_is_rebuilt_and_repaired_without_idle_waits(seed: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        world.power_off(GONE)
        await asyncio.sleep(4.0)
        await put(world, 1, "missed", b"x")
        world.drive(GONE, 1).wipe()
        world.power_on(GONE)
        await world.until(lambda: world.boxes[GONE].serving, 30)
        rebuilding = world.boxes[GONE].node.core.dispatcher.rebuilding_drives_bitmask
        await world.until(rebuilding, 30)
        await world.until(lambda: not rebuilding(), REBUILT_S)
        await world.wait_healthy(REPAIR_BEGINS_S)

    assert simulate(scenario, seed=seed).anomalies == []


def test_returning_node_does_not_keep_the_locks_of_an_offline_node() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()

        async def take(number: int) -> Any:
            service = world.engine(number).lock_service
            return await service.acquire(("object:bucket/key",), LockMode.WRITE, world.now + 2)

        await world.on(1, take(1))
        world.power_off(1)
        world.power_off(2)
        world.power_on(2)
        await world.until(lambda: takes_writes(world.boxes[2]), 9)
        (await world.on(3, take(3))).release()

    assert simulate(scenario, seed=1).anomalies == []


async def census(world: SimulatedCluster) -> Any:
    taker = world.maintenance(1).redundancy_scanner
    await taker.scan_now(deadline=world.now + 60)
    return taker.last


def takes_writes(box: Any) -> bool:
    return box.serving and box.node.health.check_write_ready()[0]


@pytest.mark.parametrize("outage_s", [0.0, 1.5])
def test_a_lock_release_that_is_lost_with_its_link_is_sent_again(outage_s):
    """With one more node offline, every lock server is needed, also the one that missed the release."""

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        writer, server = world.boxes[1].name, world.boxes[2].name
        await put(world, 1, "key", b"first")
        world.network.block(writer, server)
        await asyncio.sleep(0.1)  # the release is in flight and cannot arrive
        assert world.engine(2).locks.table.claims.size
        assert world.network.drop_connections(writer, server)
        await asyncio.sleep(outage_s)
        world.network.unblock(writer, server)
        await asyncio.sleep(1.5)
        world.power_off(GONE)
        await put(world, 3, "key", b"second")
        assert await get(world, 2, "key") == b"second"

    assert simulate(scenario, seed=1).anomalies == []
