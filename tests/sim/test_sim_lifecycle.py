"""A lifecycle scan on whole nodes with workers, in which a node loses power."""

from __future__ import annotations

import asyncio
import base64
import hashlib
from dataclasses import replace

import pytest

from node.services.jobs import ranges
from node.services.object_jobs import bucket_ranges
from node.services.object_jobs.lifecycle_actions import LifecycleActions
from tests.sim.world import simulate

pytestmark = pytest.mark.system

DAY_S = 10.0
RULES = (
    b"<LifecycleConfiguration><Rule><ID>r</ID><Prefix>due/</Prefix><Status>Enabled</Status>"
    b"<Expiration><Date>2000-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"
)


@pytest.mark.ci_cases("executor")
@pytest.mark.parametrize("victim", [1, 3], ids=["coordinator", "executor"])
def test_objects_expire_while_a_node_is_without_power(victim, monkeypatch):
    monkeypatch.setattr(bucket_ranges, "RANGE_KEYS", 2)
    monkeypatch.setattr(ranges, "SAVE_INTERVAL_S", 0.1)
    processes, run_range = [], LifecycleActions.run_range

    async def run_slowly(actions, request):
        processes.append(id(actions))
        await asyncio.sleep(0.3)
        return await run_range(actions, request)

    monkeypatch.setattr(LifecycleActions, "run_range", run_slowly)

    async def scenario(world):
        settings, request = world.settings, world.client.request
        world.settings = lambda box: replace(settings(box), lifecycle_day_s=DAY_S)
        await world.start()
        assert (await request(1, "PUT", "/bucket")).status == 200
        for key in ("kept", *(f"due/{number:03}" for number in range(100))):
            assert (await request(2, "PUT", f"/bucket/{key}", body=b"1")).status == 200

        async def count_keys(node):
            response = await request(node, "GET", "/bucket")
            assert response.status == 200 and b"<Key>kept</Key>" in response.body
            return response.body.count(b"<Key>")

        headers = {"content-md5": base64.b64encode(hashlib.md5(RULES).digest()).decode()}
        query = [("lifecycle", "")]
        response = await request(4, "PUT", "/bucket", query=query, headers=headers, body=RULES)
        assert response.status == 200
        await world.until(lambda: len(processes) > 20, 30)
        assert len(set(processes)) == 8, "every worker of every node takes ranges"
        world.power_off(victim)
        assert await count_keys(2) > 1
        await asyncio.sleep(20)
        assert await count_keys(2) == 1
        world.power_on(victim)
        await world.wait_healthy(120)
        assert await count_keys(victim) == 1

    assert simulate(scenario, seed=1, drives=1, workers=2).anomalies == []
