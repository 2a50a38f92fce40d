"""Tests operator restarts and stops: only one node at a time, and none that the cluster needs."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from node.base.errors import ALWAYS_NEEDED
from node.base.limits import LOCK_LEASE_S, OFFLINE_AFTER_S
from tests.sim.sample_requests import CONSOLE_PORT
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

HERE = 1


async def end(
    world: SimulatedCluster, action: str, node: int, *, asked: int = HERE, force: bool = False
) -> tuple[int, Any]:
    body = {"node": f"node{node}:9002", "force": force}
    response = await world.client.request(
        asked,
        "POST",
        f"/admin/v1/nodes/{action}",
        headers={"content-type": "application/json"},
        body=json.dumps(body).encode(),
        port=CONSOLE_PORT,
    )
    return response.status, json.loads(response.body)


async def standing(world: SimulatedCluster, node: int) -> tuple[int, Any]:
    response = await world.client.request(
        HERE,
        "GET",
        "/admin/v1/nodes/standing",
        query=(("node", f"node{node}:9002"),),
        port=CONSOLE_PORT,
    )
    return response.status, json.loads(response.body)


async def put(world: SimulatedCluster, number: int = HERE) -> int:
    return (await world.client.request(number, "PUT", "/bucket/key", body=b"x")).status


async def start(world: SimulatedCluster) -> None:
    await world.start()
    assert (await world.client.request(HERE, "PUT", "/bucket")).status == 200
    await asyncio.sleep(1.0)


def lingers(world: SimulatedCluster, node: int) -> None:
    """Keeps a stopping node's peer links open for two more seconds."""
    server: Any = world.boxes[node].node.peer_server
    stop = server.stop

    async def slowly(grace_s: float = 0.0) -> None:
        await asyncio.sleep(2.0)
        await stop(grace_s)

    server.stop = slowly


def test_concurrent_restart_requests_run_one_at_a_time() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start(world)
        lingers(world, 2)
        lingers(world, 3)
        answers = await asyncio.gather(
            end(world, "restart", 2, asked=2), end(world, "restart", 3, asked=4)
        )
        (refused,) = (reply for status, reply in answers if status == 409)
        (going,) = (reply for status, reply in answers if status == 202)
        assert refused["code"] == "NodeNeeded"
        other = 3 if going["node"] == "node2:9002" else 2
        began, waited, tries = world.now, 0.0, 0
        while (await end(world, "restart", other))[0] == 409:
            tries += 1
            assert await put(world) == 200  # a quorum exists while the restart is refused
            waited = world.now - began
            assert waited < 30
        assert tries > 1 and waited > 0.5
        box = world.boxes[2 if other == 3 else 3]
        assert (
            box.serving
            and box.node is not None
            and box.node.core.incarnation > going["incarnation"]
        )
        assert await put(world) == 200
        await world.wait_healthy(60)

    assert simulate(scenario, seed=1, drives=1, console=True).anomalies == []


def test_needed_node_stops_only_when_forced() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start(world)
        world.power_off(4)
        await asyncio.sleep(OFFLINE_AFTER_S + 1.0)
        status, reply = await end(world, "stop", 2)
        assert status == 409 and "set 0 needs" in reply["message"]
        assert "node4:9002" in reply["message"] and ALWAYS_NEEDED not in reply["message"]
        assert await put(world) == 200 and world.boxes[2].serving
        status, reply = await end(world, "stop", 4)
        assert status == 503 and "node4:9002 is not responding" in reply["message"]
        assert (await end(world, "stop", 9))[0] == 400
        assert (await end(world, "restart", 2, force=True))[0] == 202
        await world.until(lambda: not world.boxes[2].serving, 10)
        await world.until(lambda: world.boxes[2].serving, 30)

    assert simulate(scenario, seed=1, drives=1, console=True).anomalies == []


def test_one_of_two_healthy_nodes_restarts_only_when_forced() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start(world)
        status, reply = await end(world, "restart", 2)
        assert status == 409 and ALWAYS_NEEDED in reply["message"]
        assert (await end(world, "restart", 2, force=True))[0] == 202
        await world.until(lambda: not world.boxes[2].serving, 10)
        await world.wait_healthy(60)
        assert await put(world) == 200

    assert simulate(scenario, seed=1, nodes=2, drives=1, console=True).anomalies == []


def test_stopped_node_stays_down_and_blocks_further_stops() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start(world)
        status, before = await standing(world, 2)
        assert status == 200 and before["takes_writes"]
        status, reply = await end(world, "stop", 2)
        assert status == 202 and reply["incarnation"] == before["incarnation"]
        await world.until(lambda: world.boxes[2].proc is None, 10)
        await asyncio.sleep(LOCK_LEASE_S + 1.0)  # until the stop's lock has expired
        assert world.boxes[2].proc is None
        assert (await end(world, "stop", 3))[0] == 409
        assert await put(world) == 200

    assert simulate(scenario, seed=1, drives=1, console=True).anomalies == []


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.full) for n in (2, 3))])
def test_the_next_node_may_restart_as_soon_as_one_is_reported_back(seed: int) -> None:
    """As in `holdfast node restart A && holdfast node restart B`."""

    async def scenario(world: SimulatedCluster) -> None:
        await start(world)
        for node in (2, 3, 4, 2):
            status, before = await end(world, "restart", node)
            assert status == 202, before
            async with asyncio.timeout(30):
                while True:
                    _, now = await standing(world, node)
                    if now.get("takes_writes") and now["incarnation"] > before["incarnation"]:
                        break
                    await asyncio.sleep(0.1)

    assert simulate(scenario, seed=seed, drives=1, console=True).anomalies == []
