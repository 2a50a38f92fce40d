"""Jobs that look for work every few minutes."""

import asyncio

from node.limits import JOB_RETRY_INTERVAL_S
from tests.fakes.cluster_world import ClusterWorld, simulate


def test_a_job_that_found_no_quorum_soon_stops_saying_so() -> None:
    """As after every start, when the first node is there before the others."""

    async def story(world: ClusterWorld) -> None:
        node = world.node(1)
        cold, lifecycle, inventories = (
            node.engine.cold,
            node.engine.lifecycle,
            node.engine.inventories,
        )

        async def problems() -> list[str]:
            for job in (cold, lifecycle, inventories):
                await world.spawn(node.life, job.run_once())
            return [cold.status.problem, lifecycle.status.problem, inventories.problem]

        assert await problems() == ["", "", ""]
        await asyncio.sleep(301)
        for number in (2, 3, 4):
            world.power_off(number)
        await world.notice()
        assert all(await problems())

        for number in (2, 3, 4):
            await world.power_on(number)
        await world.notice()
        await asyncio.sleep(JOB_RETRY_INTERVAL_S)
        assert await problems() == ["", "", ""]

    simulate(story)
