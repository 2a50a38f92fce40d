"""Nodes that start again in the middle of writes."""

import asyncio

import pytest

from tests.sim.test_sim_world import put
from tests.sim.world import World, simulate

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 12))]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_restarted_lock_server_keeps_no_lock_that_nobody_holds(seed: int) -> None:
    """It would go unnoticed until another node is lost, and then refuse its key for a lease."""

    async def scenario(world: World) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        world.power_off(3)
        world.power_on(3)
        await world.until(lambda: world.boxes[3].serving, 60)
        table = world.engine(3).locks.table
        assert table.recovering

        async def write(writer: int) -> None:
            while table.recovering:
                await put(world, 1 + writer % 4, f"key{writer}", b"data")

        await asyncio.gather(*map(write, range(8)))
        await asyncio.sleep(1.0)
        assert table.snapshot(world.now) == []

    assert simulate(scenario, seed=seed).anomalies == []
