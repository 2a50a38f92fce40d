"""Tests large objects with direct I/O under power-off, and uploads at the minimum client rate."""

from __future__ import annotations

import asyncio
import random
import re

import pytest

from node.base.limits import MIB, MIN_CLIENT_BYTES_PER_S
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


@pytest.mark.ci_cases(0)
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.full) for n in (2, 3))])
def test_direct_writes_survive_power_off_of_all_nodes(seed):
    rng = random.Random(seed)
    answered, in_flight = (rng.randbytes(rng.randrange(2 * MIB, 7 * MIB)) for _ in range(2))

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        request = world.client.request
        assert (await request(1, "PUT", "/bucket")).status == 200
        assert (await request(1, "PUT", "/bucket/key", body=answered)).status == 200
        assert all(drive.disk.direct_writes for drive in world.room.drives.values())
        second = asyncio.ensure_future(request(2, "PUT", "/bucket/key", body=in_flight))
        await asyncio.sleep(rng.uniform(0, 0.03))
        for number in world.boxes:
            world.power_off(number)
        allowed = [in_flight] if (await second).status == 200 else [answered, in_flight]
        for number in world.boxes:
            world.power_on(number)
        await world.until(world.all_serving, 60)
        await world.wait_healthy(60)
        assert (await request(3, "GET", "/bucket/key")).body in allowed

    simulate(scenario, seed=seed)


def test_a_slow_client_may_take_minutes_over_a_large_stripe():
    """The peers receive nothing of the upload meanwhile."""
    part = random.Random(1).randbytes(5 * MIB)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        request = world.client.request
        assert (await request(1, "PUT", "/bucket")).status == 200
        begun = await request(1, "POST", "/bucket/key", query=[("uploads", "")])
        upload = re.search("<UploadId>(.*)</UploadId>", begun.body.decode())[1]
        response = await request(
            1,
            "PUT",
            "/bucket/key",
            query=[("partNumber", "7"), ("uploadId", upload)],
            body=part,
            bytes_per_s=MIN_CLIENT_BYTES_PER_S,
            timeout_s=600,
        )
        assert response.status == 200, response

    simulate(scenario, seed=1)
