"""Tests node restarts during writes."""

import asyncio
import random
from itertools import permutations

import pytest

from tests.sim.object_requests import put
from tests.sim.world import SimMachine, SimulatedCluster, simulate

pytestmark = pytest.mark.system

LARGE = bytes(1_200_000)
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 12))]


@pytest.mark.parametrize(
    ("seed", "drives"), [(0, 1), *(pytest.param(n, 4, marks=pytest.mark.full) for n in range(12))]
)
def test_restarted_lock_server_keeps_no_stale_lock(seed: int, drives: int) -> None:
    """A stale lock would go unnoticed until another node fails, and then block its key for a lease."""

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        world.power_off(3)
        world.power_on(3)
        await world.until(lambda: world.boxes[3].serving, 60)
        table = world.engine(3).locks.table
        assert table.recovering

        async def write(writer: int) -> None:
            while table.recovering:
                await put(world, 1 + writer % 4, f"key{writer}", b"data")

        await asyncio.gather(*map(write, range(8)))
        await asyncio.sleep(1.0)
        assert table.snapshot(world.now) == []

    assert simulate(scenario, seed=seed, drives=drives).anomalies == []


def failures_while_nodes_take_turns(seed: int) -> list[str]:
    """Fails each node as soon as the cluster can spare it, and returns the failed requests."""
    rng, failed = random.Random(seed), []

    async def client(world: SimulatedCluster, number: int) -> None:
        box = world.boxes[at := 1 + number % 4]
        while True:
            await asyncio.sleep(rng.uniform(0.0, 0.4))
            if not is_ready(box):
                continue
            method = rng.choice(("PUT", "PUT", "PUT", "GET", "DELETE"))
            body = b"" if method != "PUT" else LARGE if rng.random() < 0.05 else b"small"
            cuts, began = box.cuts, world.now
            path = f"/bucket/{number}-{cuts}-{rng.randrange(3)}"
            response = await world.client.request(at, method, path, body=body)
            if response.status not in (200, 204, 404) and box.cuts == cuts:
                failed.append(f"{began:.3f} to {world.now:.3f} {method} {path}: {response.code}")

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        for pair in permutations(world.names, 2):  # as on a busy machine
            world.network.clog[pair] = rng.uniform(0.0, 0.02)
        clients = [asyncio.ensure_future(client(world, number)) for number in range(8)]
        for number in rng.sample(list(world.boxes), 4):
            await asyncio.sleep(rng.uniform(0.0, 2.0))
            away_s = rng.choice((0.0, 0.5, 1.0, 2.0, 4.0))
            if rng.random() < 0.6:
                world.power_off(number)
                await asyncio.sleep(away_s)
                world.power_on(number)
            else:
                world.kill(number, away_s + 0.3)
            await world.until(lambda: all(map(may_be_spared, world.boxes.values())), 120)
        await asyncio.sleep(6.0)
        for each in clients:
            each.cancel()

    world = simulate(scenario, seed=seed)
    return failed + world.anomalies


def is_ready(box: SimMachine) -> bool:
    return box.serving and box.node.health.check_write_ready()[0]


def may_be_spared(box: SimMachine) -> bool:
    return box.serving and box.node.health.check_cluster_write_quorum(True)[0]


@pytest.mark.full  # in CI: cluster/test_poweroff and containers/test_poweroff
@pytest.mark.parametrize("seed", SEEDS)
def test_no_request_fails_during_rolling_node_loss(seed: int) -> None:
    assert failures_while_nodes_take_turns(seed) == []


def test_read_does_not_split_the_votes_of_a_write_while_a_node_is_off() -> None:
    """A fence that overtook the commit on one node would leave the write in doubt until the other node returns."""
    statuses = []

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        request = world.client.request
        assert (await request(1, "PUT", "/bucket")).status == 200
        world.power_off(3)
        await asyncio.sleep(10.0)
        first, second, _, fourth = world.names
        world.network.clog[fourth, first], world.network.clog[fourth, second] = 0.04, 0.005
        world.network.clog[first, second] = 0.008  # so that the reader prefers the writer's node
        for delay_ms in range(0, 100, 4):
            path = f"/bucket/{delay_ms}"
            writing = asyncio.ensure_future(request(4, "PUT", path, body=b"data"))
            await asyncio.sleep(delay_ms / 1000)
            read = await request(2, "GET", path)
            statuses.append(((await writing).status, read.status))

    assert simulate(scenario, seed=0).anomalies == []
    assert set(statuses) == {(200, 404), (200, 200)}
