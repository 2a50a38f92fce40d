"""Tests that a node or drive that is ten times slower at most doubles the p99 latency once it is detected.

The latencies are those of the simulated network and drives, so they are reproducible.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from node.app.status.cluster_status import ClusterStatusReporter
from tests.sim.branch import run_in_fork
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

HERE = 1
KNOWN_AFTER_S = 5.0
MEASURED_S = 4.0
LARGE_BYTES = 4 * 1024 * 1024
Times = dict[str, list[float]]
Fault = Callable[[SimulatedCluster, int], None]

# name: (method, path, body size, pause between requests); "#" is replaced by a counter
KINDS = {
    "read": ("GET", "/bucket/small#", 0, 0.03),
    "write": ("PUT", "/bucket/new#", 500, 0.04),
    "list": ("GET", "/bucket", 0, 0.06),
    "large read": ("GET", "/bucket/large", 0, 0.15),
    "large write": ("PUT", "/bucket/large#", LARGE_BYTES, 0.2),
}


async def load(world: SimulatedCluster, seconds: float) -> Times:
    """Sends each kind of request repeatedly to one node, and returns the latencies."""
    until = world.now + seconds
    times: Times = {kind: [] for kind in KINDS}

    async def client(kind: str) -> None:
        method, path, size, pause_s = KINDS[kind]
        while world.now < until:
            began = world.now
            number = str(len(times[kind]) % 10)
            response = await world.client.request(
                HERE, method, path.replace("#", number), body=bytes(size)
            )
            assert response.status == 200, (kind, response)
            times[kind].append(world.now - began)
            await asyncio.sleep(pause_s)

    await asyncio.gather(*map(client, KINDS))
    return times


def slow_node(world: SimulatedCluster, number: int) -> None:
    """Makes a node's links and drives ten times slower."""
    name = world.boxes[number].name
    for other in world.names:
        if other != name:
            world.network.clog[other, name] = world.network.clog[name, other] = 0.006
    for drive in world.boxes[number].drives:
        drive.slowness = 10.0


def slow_drive(world: SimulatedCluster, number: int) -> None:
    world.drive(number, 1).slowness = 10.0


def p99_ms(times: list[float]) -> float:
    return 1000 * sorted(times)[int(0.99 * len(times))]


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("node", "drive_of"),
    [
        pytest.param(2, HERE, id="the node asked first, a drive of its own"),
        pytest.param(3, 4, id="another node, another's drive", marks=pytest.mark.full),
    ],
)
def test_slow_node_or_drive_at_most_doubles_p99(node: int, drive_of: int) -> None:
    async def slowed(world: SimulatedCluster, fault: Fault, number: int) -> Times:
        fault(world, number)
        await load(world, KNOWN_AFTER_S)
        shown = world.boxes[HERE].node
        assert shown is not None
        assert (
            sum(
                each.slow
                for each in ClusterStatusReporter(shown, shown.status_exchange)
                .cluster_status()
                .nodes
            )
            == 1
        )
        return await load(world, MEASURED_S)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(HERE, "PUT", "/bucket")).status == 200
        for name in ("large", *(f"small{n}" for n in range(10))):
            body = bytes(LARGE_BYTES if name == "large" else 1000)
            await world.client.request(HERE, "PUT", f"/bucket/{name}", body=body)
        await load(world, 1.0)
        healthy = await run_in_fork(load(world, MEASURED_S))
        for fault, number in ((slow_node, node), (slow_drive, drive_of)):
            for kind, times in (await run_in_fork(slowed(world, fault, number))).items():
                ratio = p99_ms(times) / p99_ms(healthy[kind])
                assert ratio <= 2.0, (
                    f"{fault.__name__}, {kind}: {p99_ms(times):.1f} ms, {ratio:.1f} times the healthy"
                )

    assert simulate(scenario, seed=1).anomalies == []
