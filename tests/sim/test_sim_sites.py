"""Tests sites with 40 ms round trips between them: reads stay local, no peer counts as slow, and a site may fail."""

from __future__ import annotations

import itertools

import pytest

from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

ROUND_TRIP_S = 0.04
BODIES = {"small": 1000, "large": 3 * 1024 * 1024}


def put_apart(world: SimulatedCluster) -> None:
    site_of = {volume.node: volume.site for volume in world.volumes}
    for source, target in itertools.permutations(world.names, 2):
        if site_of[source] != site_of[target]:
            world.network.clog[source, target] = ROUND_TRIP_S / 2


def body_of(name: str) -> bytes:
    return name.encode() * (BODIES[name.split("-")[0]] // len(name))


async def put(world: SimulatedCluster, number: int, name: str) -> int:
    response = await world.client.request(number, "PUT", f"/bucket/{name}", body=body_of(name))
    return response.status


async def get(world: SimulatedCluster, number: int, name: str) -> int:
    """Returns the status of a GET, and checks its body."""
    response = await world.client.request(number, "GET", f"/bucket/{name}")
    assert response.status != 200 or response.body == body_of(name)
    return response.status


async def started(world: SimulatedCluster) -> None:
    put_apart(world)
    await world.start()
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    for kind in BODIES:
        for number in world.boxes:
            assert await put(world, number, f"{kind}-{number}") == 200
    await world.until(lambda: not world.problems(), 10.0)


def metric(world: SimulatedCluster, number: int, name: str) -> float:
    """Returns the sum of a metric over all labels."""
    running = world.boxes[number].node
    assert running is not None
    lines = running.core.metrics.render().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


@pytest.mark.timeout(600)
def test_two_sites_read_locally_and_serve_reads_after_site_loss() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await started(world)
        for number in (1, 4):
            for _ in range(10):
                for name in ("small-1", "small-4", "large-1", "large-4"):
                    began = world.now
                    assert await get(world, number, name) == 200
                    assert world.now - began < ROUND_TRIP_S, "it went to the other site"
            for turn in range(40):
                assert await put(world, number, f"small-{number}{turn}") == 200
        for number in world.boxes:
            assert metric(world, number, "holdfast_hedges_total") == 0
            assert metric(world, number, "holdfast_peer_slow") == 0
            assert metric(world, number, "holdfast_stragglers_total") == 0
        await world.until(lambda: not world.problems(), 10.0)

        assert await put(world, 1, "small-last") == 200
        world.power_off(1)
        world.power_off(2)
        for name in ("small-1", "small-4", "large-1", "large-4", "small-19"):
            assert await get(world, 3, name) == 200
        # Half of the drives cannot know whether it was acknowledged, so it is neither denied nor lost.
        assert await get(world, 4, "small-last") in (200, 503)
        assert await put(world, 4, "small-refused") == 503
        world.power_on(1)
        world.power_on(2)
        await world.wait_healthy(60.0)
        assert await get(world, 4, "small-last") == 200
        assert await put(world, 4, "small-after") == 200

        for source, target in itertools.permutations(world.names, 2):
            if (source, target) in world.network.clog:
                world.network.block(source, target)
        for number in (1, 4):  # in a partition, neither site may accept writes
            assert await get(world, number, "large-1") == 200
            assert await put(world, number, "small-1") == 503

    assert simulate(scenario, seed=1, drives=2, sites="aabb").anomalies == []


@pytest.mark.timeout(600)
def test_three_sites_serve_writes_after_site_loss() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await started(world)
        last = (world.names[0], world.names[5])
        world.network.clog[last] = 0.1
        for kind in BODIES:
            began = world.now
            assert await put(world, 1, f"{kind}-last") == 200
            assert world.now - began > 0.1, "acknowledged while site a was needed to read it"
        world.power_off(1)
        world.power_off(2)
        for name in ("small-last", "large-last", "small-1", "large-1"):
            assert await get(world, 3, name) == 200
        assert await put(world, 6, "small-new") == 200
        assert await put(world, 6, "large-new") == 200

    assert simulate(scenario, seed=2, nodes=6, drives=1, sites="aabbcc").anomalies == []
