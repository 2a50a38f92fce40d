"""Tests of the status of the lifecycle, cold storage and inventory jobs."""

import asyncio

from node.base.limits import JOB_RETRY_INTERVAL_S
from tests.fakes.in_process_cluster import InProcessCluster, simulate


def test_quorum_problem_clears_soon_after_recovery() -> None:
    """This happens at every cluster start, when one node is up before the others."""

    async def scenario(world: InProcessCluster) -> None:
        node = world.node(1)
        cold, lifecycle, inventories = (
            node.engine.cold,
            node.engine.lifecycle,
            node.engine.inventories,
        )

        async def problems() -> list[str]:
            for job in (cold, lifecycle, inventories):
                await world.spawn(node.process, job.run_once())
            return [cold.status.problem, lifecycle.status.problem, inventories.problem]

        assert await problems() == ["", "", ""]
        await asyncio.sleep(301)
        for number in (2, 3, 4):
            world.power_off(number)
        await world.detect_failures()
        assert all(await problems())

        for number in (2, 3, 4):
            await world.power_on(number)
        await world.detect_failures()
        await asyncio.sleep(JOB_RETRY_INTERVAL_S)
        assert await problems() == ["", "", ""]

    simulate(scenario)
