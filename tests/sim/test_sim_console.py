"""Tests the console's routes, lock list and traces during faults."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from locks.messages import LockMode
from node.app import storage_node
from node.services.identity.service import derive_node_keks
from tests.sim.branch import run_in_fork
from tests.sim.client import Response
from tests.sim.hangs import Call, Hang, intercept_calls
from tests.sim.sample_requests import CONSOLE_PORT, SampleRequest, console_requests
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

HERE, OTHER, GONE = 1, 2, 4
ANSWER_S = 1.0
# A redundancy scan runs while the caller waits, and adding a pool needs every node.
TAKES_LONGER = frozenset({"GET /admin/v1/heal/census", "POST /admin/v1/pools"})


async def answered(world: SimulatedCluster, ask: SampleRequest) -> tuple[str, int, float]:
    began = world.now
    response = await world.client.request(
        HERE,
        ask.method,
        ask.path,
        query=ask.query,
        headers=ask.headers,
        body=ask.body,
        port=CONSOLE_PORT,
    )
    return ask.name, response.status, world.now - began


def test_console_responds_within_a_second_after_node_loss() -> None:
    """The failure is not detected yet. Reads run concurrently, and each change in its own branch."""

    async def cut(world: SimulatedCluster, *asks: SampleRequest) -> list[tuple[str, int, float]]:
        world.power_off(GONE)
        await asyncio.sleep(0.05)
        return await asyncio.gather(*(answered(world, ask) for ask in asks))

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for path in ("/bucket", "/bucket/small"):
            assert (await world.client.request(HERE, "PUT", path)).status == 200
        await world.wait_healthy(60)
        app = await world.boxes[HERE].served(CONSOLE_PORT)[1].load_app()
        asks = [ask for ask in console_requests(app) if ask.name not in TAKES_LONGER]
        looks = [ask for ask in asks if ask.method == "GET"]
        found = await run_in_fork(cut(world, *looks))
        for ask in asks:
            if ask.method != "GET":
                found += await run_in_fork(cut(world, ask))
        assert len(found) > 40
        late = [row for row in found if row[1] >= 500 or row[2] > ANSWER_S + 0.05]
        assert late == []

    assert simulate(scenario, seed=1, console=True).anomalies == []


def test_command_that_arrives_during_the_start_waits_for_it(monkeypatch) -> None:
    async def derive_slowly(*arguments: Any) -> Any:
        await asyncio.sleep(2)
        return await derive_node_keks(*arguments)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        world.power_off(HERE)
        monkeypatch.setattr(storage_node, "derive_node_keks", derive_slowly)
        world.power_on(HERE)
        await asyncio.sleep(1.5)
        assert world.boxes[HERE].node.engine is None
        response = await world.client.request(HERE, "GET", "/admin/v1/cluster", port=CONSOLE_PORT)
        assert response.status == 200

    assert simulate(scenario, seed=1, nodes=1, drives=2, console=True).anomalies == []


async def locks(world: SimulatedCluster, number: int) -> list[dict[str, Any]]:
    """Returns the locks that a node's admin API lists."""
    response = await world.client.request(number, "GET", "/admin/v1/locks", port=CONSOLE_PORT)
    found: list[dict[str, Any]] = json.loads(response.body)["locks"]
    return found


async def stop(world: SimulatedCluster, number: int) -> None:
    """Stops a node as SIGTERM does, cancelling the unfinished requests first."""
    proc, running = world.boxes[number].proc, world.boxes[number].node
    assert proc is not None and running is not None
    requests = [task for task in proc.tasks if task.get_name() == "request"]
    for task in requests:
        task.cancel()
    if requests:
        await asyncio.wait(requests)
    await world.on(number, running.stop())


async def put(world: SimulatedCluster, number: int) -> Response:
    return await world.client.request(number, "PUT", "/bucket/key", body=b"x")


def test_held_lock_is_listed_and_released_by_force_or_shutdown() -> None:
    async def hold(world: SimulatedCluster) -> Any:
        running: Any = world.boxes[OTHER].node
        deadline = running.core.clock.monotonic() + 5.0
        return await running.engine.lock_service.acquire(
            ("object:bucket/key",), LockMode.WRITE, deadline
        )

    async def released(world: SimulatedCluster) -> None:
        query = (("resource", "object:bucket/key"),)
        response = await world.client.request(
            HERE, "DELETE", "/admin/v1/locks", query=query, port=CONSOLE_PORT
        )
        assert response.status == 204
        began = world.now
        assert (await put(world, 3)).status == 200
        assert world.now - began < 0.5

    async def stopped(world: SimulatedCluster) -> None:
        await stop(world, OTHER)
        for number in (1, 3, 4):
            assert await locks(world, number) == []

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(HERE, "PUT", "/bucket")).status == 200
        await asyncio.sleep(1.0)
        held = await world.on(OTHER, hold(world))
        for number in (1, 3, 4):
            (lock,) = await locks(world, number)
            assert (lock["resource"], lock["holder"]) == ("object:bucket/key", "node2:9002")
        assert (await put(world, 3)).status == 503
        assert held.valid()
        await run_in_fork(released(world))
        await run_in_fork(stopped(world))

    assert simulate(scenario, seed=1, console=True).anomalies == []


def test_write_cancelled_by_shutdown_leaves_no_lock() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(HERE, "PUT", "/bucket")).status == 200
        for number in (1, 3, 4):  # the write of a job would also hang with its lock
            await world.on(number, world.engine(number).runner.stop())
        await asyncio.sleep(1.0)
        drives.hang = Hang(call=Call("drive", "Commit"))
        writing = asyncio.create_task(put(world, OTHER))
        await asyncio.sleep(0.3)
        for number in (1, 3, 4):
            assert [lock["holder"] for lock in await locks(world, number)] == ["node2:9002"]
        await stop(world, OTHER)
        for number in (1, 3, 4):
            assert await locks(world, number) == []
        drives.resume()
        writing.cancel()

    with intercept_calls() as drives:
        assert simulate(scenario, seed=1, console=True).anomalies == []


def test_peer_trace_is_shown_and_offline_peer_is_reported() -> None:
    async def ask(world: SimulatedCluster, path: str, *query: tuple[str, str]) -> tuple[int, Any]:
        response = await world.client.request(
            HERE, "GET", f"/admin/v1/{path}", query=query, port=CONSOLE_PORT
        )
        return response.status, json.loads(response.body)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(OTHER, "PUT", "/bucket")).status == 200
        assert (await world.client.request(OTHER, "GET", "/bucket/none")).status == 404
        other = ("node", "node2:9002")
        status, trace = await ask(world, "trace", other)
        assert status == 200 and trace["node"] == "node2:9002"
        assert [each["operation"] for each in trace["requests"]][-2:] == [
            "CreateBucket",
            "GetObject",
        ]
        _, failed = await ask(world, "trace", other, ("failed", "true"))
        assert failed["requests"][-1]["code"] == "NoSuchKey"
        assert {each["status"] for each in failed["requests"]} & {200} == set()
        _, newer = await ask(world, "trace", other, ("after", str(trace["next_after"])))
        assert newer["requests"] == [] and newer["next_after"] == trace["next_after"]
        assert (await ask(world, "logs", other))[0] == 200
        assert (await ask(world, "logs", ("node", "unknown:1")))[0] == 400
        world.power_off(GONE)
        began = world.now
        status, body = await ask(world, "logs", ("node", "node4:9002"))
        assert status == 503 and "node4:9002" in body["message"]
        assert world.now - began < 2.1

    assert simulate(scenario, seed=1, console=True).anomalies == []


def test_alerts_name_a_node_from_the_moment_it_is_suspect() -> None:
    async def not_reporting(world: SimulatedCluster) -> dict[str, str]:
        response = await world.client.request(HERE, "GET", "/admin/v1/alerts", port=CONSOLE_PORT)
        return {each["node"]: each["reason"] for each in json.loads(response.body)["silent"]}

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        node, gone = world.boxes[HERE].node, world.boxes[GONE].name
        await world.until(lambda: len(node.status_exchange.reports_of_online_nodes()) == 4, 30)
        assert await not_reporting(world) == {}
        world.freeze(GONE)
        await world.until(lambda: node.core.membership.is_suspect_or_offline(gone), 10)
        assert await not_reporting(world) == {gone: "not responding"}
        await world.until(lambda: node.core.membership.is_offline(gone), 10)
        assert await not_reporting(world) == {gone: "offline"}

    assert simulate(scenario, seed=1, console=True).anomalies == []
