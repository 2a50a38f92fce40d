"""Moves finish without a node, which harms nothing when it returns one or two changes later."""

import asyncio

import pytest

from node.cluster.drives.members import MemberState
from node.cluster.layout.changes import set_code
from tests.sim.growth import Operator
from tests.sim.world import simulate

pytestmark = pytest.mark.system
MOVE_S = 60.0  # of virtual time


async def change_without_first_node(operator, k, m):
    def has_ended():
        layout = operator.layout
        others = (drive for drive in layout.drives if drive.node != "node1:9002")
        is_emptied = all(drive.state is MemberState.ACTIVE for drive in others)
        return is_emptied and len(layout.slots_by_drive) == k + m

    await operator.begin(set_code, k, m)
    await operator.world.until(has_ended, MOVE_S)


@pytest.mark.parametrize(
    "seed", [1, 2, *(pytest.param(n, marks=pytest.mark.full) for n in range(3, 17))]
)
def test_the_leader_is_frozen_or_off_during_moves(seed):
    async def scenario(world):
        await world.start()
        operator = Operator(world)
        clients = operator.clients
        await clients.prepare()
        for number in (2, 3, 4):
            await operator.add_drive(number)
        stop, resume = (world.freeze, world.thaw) if seed % 2 else (world.power_off, world.power_on)
        clients.nodes, operator.running = [2, 3, 4], [2, 3, 4]
        async with clients.run_clients("client"):
            writes = (clients.write(f"late {key}", 1, key, size=900) for key in clients.history)
            interrupted = asyncio.gather(*writes)
            await asyncio.sleep(operator.rng.uniform(0, 0.004))
            stop(1)
            await asyncio.sleep(12)
            clients.failures.clear()
            await change_without_first_node(operator, 2, 1)
            if seed % 4 < 2:
                await change_without_first_node(operator, 1, 1)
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
