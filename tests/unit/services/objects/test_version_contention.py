"""Requests of all kinds for one versioned key queue behind each other instead of failing."""

import asyncio
import random

import pytest

from tests.fakes.in_process_cluster import simulate
from tests.sim.version_reference import UNKNOWN
from tests.sim.version_requests import KeyHistory


@pytest.mark.system
@pytest.mark.parametrize(("nodes", "drives"), [(1, 2), (4, 1)])
@pytest.mark.parametrize("others", [["tag latest"], ["bulk-delete latest", "bulk-mark"]])
def test_no_request_for_a_busy_key_fails(nodes, drives, others):
    async def scenario(world):
        history = KeyHistory(lambda n, work: world.on(n % nodes + 1, work), "bucket", "locked")
        await history.create(with_upload=False)
        rng = random.Random(1)

        async def client(node):
            for _ in range(15):
                await history.run(node, rng.choice(["put", "put", "delete latest", *others]))

        await asyncio.gather(*map(client, range(8)))
        assert len(history.events) > 60
        assert [event for event in history.events if event.result == UNKNOWN] == []

    simulate(scenario, nodes=nodes, drives=drives)
