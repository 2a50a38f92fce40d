"""Moves finish without a node, which harms nothing when it returns one or three steps later."""

import asyncio

import pytest

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from node.cluster.drives.set_edits import set_plan
from tests.sim.growth import Operator
from tests.sim.world import simulate

pytestmark = pytest.mark.system
MOVE_S = 60.0  # of virtual time


async def change_without_first_node(operator, *quarters):
    """Divides the keys between a set of 2+1 and one of 1+1, which share the other nodes' drives."""
    drives = tuple(operator.find_drive(f"/node{number}/disk1") for number in (2, 3, 4))
    plan = tuple(
        PlannedSet(drives=drives[skipped:], parity=1, share=count * POINTS // 4)
        for skipped, count in enumerate(quarters)
    )
    await operator.begin(lambda layout, _: set_plan(layout, plan))
    await operator.world.until(lambda: not operator.layout.is_placement_changing, MOVE_S)
    assert sorted(operator.layout.shares.values()) == [each.share for each in plan[::-1]]


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.full) for n in range(2, 17))]
)
def test_the_leader_is_frozen_or_off_during_moves(seed):
    async def scenario(world):
        await world.start()
        operator = Operator(world)
        clients = operator.clients
        await clients.prepare()
        stop, resume = (world.freeze, world.thaw) if seed % 2 else (world.power_off, world.power_on)
        clients.nodes, operator.running = [2, 3, 4], [2, 3, 4]
        async with clients.run_clients("client"):
            writes = (clients.write(f"late {key}", 1, key, size=900) for key in clients.history)
            interrupted = asyncio.gather(*writes)
            await asyncio.sleep(operator.rng.uniform(0, 0.004))
            stop(1)
            await asyncio.sleep(12)
            clients.failures.clear()
            await change_without_first_node(operator, 4)
            if seed % 4 < 2:
                await change_without_first_node(operator, 2, 2)
                await change_without_first_node(operator, 3, 1)  # some keys return
            assert [each for each in clients.failures if " at 1:" not in each] == []
            reads = asyncio.gather(
                *(clients.read(f"stale {key}", 1, key) for key in clients.history)
            )
            resume(1)
            await asyncio.gather(interrupted, reads)
            clients.nodes, operator.running = [1, 2, 3, 4], [1, 2, 3, 4]
            await operator.wait_for_end()
        await operator.check_objects()

    workers = 2 if seed % 3 == 2 else 1
    assert simulate(scenario, seed=seed, nodes=4, drives=1, workers=workers).anomalies == []
