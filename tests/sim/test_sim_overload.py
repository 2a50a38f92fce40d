"""Tests that an overloaded node serves every upload, even while some clients send almost nothing."""

from __future__ import annotations

import asyncio

import pytest

from node.base.limits import UPLOAD_CONCURRENCY
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

HERE = 1
UPLOADS = 256
BODY = bytes(1_100_000)  # too large to be inline, so it needs stripe buffers
TIMEOUT_S = 90.0


@pytest.mark.full  # in CI: unit/api/s3/test_overload and test_admission
@pytest.mark.timeout(400)
def test_256_concurrent_uploads_finish_despite_slow_clients() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(HERE, "PUT", "/bucket")).status == 200
        slow_clients = [
            asyncio.create_task(
                world.client.request(HERE, "PUT", f"/bucket/slow{n}", body=BODY, trickles=True)
            )
            for n in range(UPLOAD_CONCURRENCY + 4)
        ]
        await asyncio.sleep(2.0)
        began = world.now

        refusals_s: list[float] = []

        async def upload(number: int) -> None:
            """Retries after SlowDown, as S3 clients do."""
            while True:
                asked = world.now
                response = await world.client.request(
                    HERE, "PUT", f"/bucket/key{number}", body=BODY, timeout_s=TIMEOUT_S
                )
                if response.status == 200:
                    return
                assert response.code == "SlowDown", response
                refusals_s.append(world.now - asked)
                await asyncio.sleep(int(response.headers["retry-after"]))

        async def small_requests(work: asyncio.Future[list[None]]) -> float:
            longest_s = 0.0
            while not work.done():
                asked = world.now
                assert (
                    await world.client.request(HERE, "PUT", "/bucket/s", body=b"1")
                ).status == 200
                longest_s = max(longest_s, world.now - asked)
                await asyncio.sleep(0.2)
            return longest_s

        work = asyncio.gather(*map(upload, range(UPLOADS)))
        longest_s = await small_requests(work)
        await work
        assert world.now - began < TIMEOUT_S
        assert longest_s < 1.0, "small requests wait for large ones"
        assert refusals_s and max(refusals_s) < 0.1, "refusals must be immediate"
        codes = [(await slow_client).code for slow_client in slow_clients]
        # Slow clients without a permit were refused, and slow clients are evicted only while others wait.
        assert codes.count("RequestTimeout") > UPLOAD_CONCURRENCY // 4

    assert simulate(scenario, seed=1).anomalies == []
