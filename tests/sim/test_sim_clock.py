"""Tests wall clock jumps of a day in either direction: no data is lost, and ordering does not depend on them."""

from __future__ import annotations

import pytest

from tests.sim.object_requests import get, put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

DAY_S = 86_400.0


def test_clock_jumps_of_a_day_lose_no_data() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        await put(world, 2, "k", b"before")
        world.boxes[2].wall_offset_s = DAY_S
        world.boxes[4].wall_offset_s = -DAY_S
        for number in (2, 4):  # client signatures are a day off
            refused = await world.client.request(number, "GET", "/bucket/k")
            assert (refused.status, refused.code) == (403, "RequestTimeTooSkewed")
        await put(world, 1, "k", b"after")
        await put(world, 3, "other", b"x" * 3_000_000)
        world.boxes[2].wall_offset_s = world.boxes[4].wall_offset_s = 0.0
        await put(world, 4, "k", b"and back")
        await world.wait_healthy(120)
        for number in world.boxes:
            assert await get(world, number, "k") == b"and back"
            assert await get(world, number, "other") == b"x" * 3_000_000

    assert simulate(scenario, seed=11, drives=1).anomalies == []


@pytest.mark.parametrize("offset_s", [DAY_S, -DAY_S])
def test_node_that_starts_with_a_wrong_clock_rejoins(offset_s: float) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        await put(world, 1, "k", b"one")
        for offset in (offset_s, 0.0):  # the second restart has a correct clock
            world.power_off(4)
            world.boxes[4].wall_offset_s = offset
            await put(world, 2, "k", b"%d" % offset)
            world.power_on(4)
            await world.wait_healthy(180)
            assert await get(world, 3, "k") == b"%d" % offset
        assert await get(world, 4, "k") == b"0"

    assert simulate(scenario, seed=12, drives=1).anomalies == []


@pytest.mark.timeout(300)
@pytest.mark.parametrize("jump_s", [-86400.0, 86400.0])
def test_restart_with_an_earlier_clock_takes_a_later_incarnation(jump_s: float) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        world.power_off(2)
        world.boxes[2].wall_offset_s = jump_s
        world.power_on(2)
        await world.wait_healthy(120)
        # Restart with a correct clock, which is a step back after a forward jump.
        world.power_off(2)
        world.boxes[2].wall_offset_s = 0.0
        world.power_on(2)
        await world.wait_healthy(120)
        response = await world.client.request(2, "PUT", "/bucket/key", body=b"value")
        assert response.status == 200, response

    world = simulate(scenario, seed=21, drives=1)
    assert world.anomalies == []
    assert sum("later incarnation" in line for line in world.log) == 1
