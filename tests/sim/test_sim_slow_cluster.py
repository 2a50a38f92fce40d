"""Tests that a slow network and starved CPUs take nothing out of service, and that real failures are still detected."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
from collections.abc import Callable

import pytest

from node.base.limits import MIB
from node.cluster.quorum.cluster import Cluster
from node.cluster.rpc.methods import LINK_LANES
from node.cluster.state.delay_history import CALM_S
from node.cluster.state.membership import Membership
from tests.sim.load import LARGE, SMALL, Load, parametrize_workers, run_with_load
from tests.sim.saturation import slow_network, starve_cpus
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system

Fault = Callable[[SimulatedCluster], contextlib.AbstractContextManager[None]]

OFFLINE_S = 3.0
SLOWEST_OFFLINE_S = 15.0
HIGH_LATENCY: Fault = functools.partial(slow_network, delay_s=0.6)


def get_membership(world: SimulatedCluster, number: int) -> Membership:
    node = world.boxes[number].node
    assert node is not None
    return node.core.membership


async def wait_until_offline(world: SimulatedCluster, gone: int, timeout_s: float) -> None:
    """Waits until all other running nodes have declared a node offline."""
    others = [get_membership(world, n) for n, box in world.boxes.items() if n != gone and box.node]
    name = world.boxes[gone].name
    await world.until(lambda: all(each.is_offline(name) for each in others), timeout_s)


def count_worker_restarts(world: SimulatedCluster) -> int:
    return sum("worker exited" in line for line in world.log)


async def starve_increasingly(world: SimulatedCluster, seconds: float) -> None:
    """Lets the pauses grow, because a first pause of 3 s looks exactly like a power failure."""
    for longest_pause_s, for_s in ((1.5, 20.0), (2.5, 20.0), (4.0, seconds)):
        with starve_cpus(world, longest_pause_s):
            await asyncio.sleep(for_s)


@pytest.mark.ci_cases("workers")
@pytest.mark.parametrize(
    ("size", "workers"),
    [pytest.param(MIB, 1, marks=pytest.mark.full), (MIB, 2), (len(LARGE), 1)],
    ids=["1 MiB", "workers", "large"],
)
def test_10_mbit_per_node_slows_uploads_down(size: int, workers: int) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        began = world.now
        with slow_network(world, bits_per_s=10e6):
            await load.run_uploads(bytes(size), 15.0)
        load.assert_no_failures()
        load.assert_no_demotions()
        # A coordinator sends three quarters of twice the object's size to its peers.
        used = len(load.select("PUT")) * 1.5 * size * 8 / (world.now - began) / (4 * 10e6)
        assert used > 0.5, f"the uploads used {used:.0%} of the bandwidth"

    run_with_load(scenario, workers)


@parametrize_workers(in_ci=2)
def test_sudden_high_latency_fails_no_request(workers: int) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        # A contended key takes one write in about four round trips, so more writers would outlast a DELETE's deadline.
        clients = asyncio.gather(
            load.run_mixed(20.0, shared_key=False),
            load.repeat(lambda: load.put(SMALL, "shared"), 20.0, 0.5),
            load.repeat(lambda: load.put(LARGE, "shared"), 20.0, 0.5),
            load.repeat(lambda: load.delete_object("shared"), 20.0, 0.5),
        )
        await asyncio.sleep(1.0)
        with HIGH_LATENCY(world):
            await clients
        load.assert_no_failures()
        load.assert_no_demotions()
        await world.wait_healthy(60.0)

    run_with_load(scenario, workers)


@parametrize_workers(in_ci=1)
def test_starved_cpus_fail_no_request(workers: int) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        await asyncio.gather(starve_increasingly(world, 20.0), load.run_mixed(55.0, pause_s=2.0))
        load.assert_no_failures()
        load.assert_no_demotions()
        await world.wait_healthy(60.0)

    run_with_load(scenario, workers)


def test_an_overwrite_that_left_out_a_node_counts_the_late_votes_of_the_others(monkeypatch) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        monkeypatch.setattr(Cluster, "is_straggler", lambda self, node: node != self.me)
        for link in itertools.permutations(world.names, 2):
            world.network.clog[link] = 0.5 if world.boxes[4].name in link else 0.03
        # Each node expects its own last write, so its first attempt is refused.
        for turn, number in enumerate((1, 2, 1, 2, 1)):
            body = bytes([turn]) * len(LARGE)
            response = await world.client.request(number, "PUT", "/bucket/key", body=body)
            assert response.status == 200, response.reason
            assert (await world.client.request(3, "GET", "/bucket/key")).body == body
        world.network.clog.clear()

    run_with_load(scenario)


@parametrize_workers(in_ci=2)
def test_starved_cpus_take_no_node_or_worker_out_of_service(workers: int) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        await starve_increasingly(world, 60.0)
        load.assert_no_demotions()
        assert count_worker_restarts(world) == 0

    run_with_load(scenario, workers, drives=1)


def test_links_reconnect_and_nodes_stay_online_while_latency_grows() -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        for delay_s in (0.6, 1.2, 2.5):
            with slow_network(world, delay_s=delay_s):
                await asyncio.sleep(10.0)
        with slow_network(world, delay_s=2.5):
            assert world.network.drop_connections(world.names[0], world.names[3])
            await asyncio.sleep(12.0)
            for number, peer in ((1, world.names[3]), (4, world.names[0])):
                node = world.boxes[number].node
                assert node is not None
                assert all(node.core.peers.is_connected(peer, lane) for lane in LINK_LANES)
        load.assert_no_demotions()

    run_with_load(scenario, drives=1)


@pytest.mark.parametrize("fault", [HIGH_LATENCY, starve_cpus], ids=["latency", "starved"])
def test_slow_cluster_detects_a_dead_node_and_becomes_quick_again(fault: Fault) -> None:
    async def scenario(world: SimulatedCluster, _load: Load) -> None:
        with fault(world):
            await asyncio.sleep(20.0)
            world.power_off(4)
            # A starved node does not count the time in which it could not listen.
            await wait_until_offline(
                world, 4, SLOWEST_OFFLINE_S * (2 if fault is starve_cpus else 1)
            )
        await asyncio.sleep(CALM_S + 4.0)
        world.power_off(3)
        await wait_until_offline(world, 3, OFFLINE_S)

    run_with_load(scenario, drives=1)


def test_one_slow_node_is_skipped_and_extends_no_timeout() -> None:
    async def scenario(world: SimulatedCluster, _load: Load) -> None:
        load, slow = Load(world, nodes=(1, 3, 4)), world.names[1]
        for other in world.names:
            world.network.clog[slow, other] = world.network.clog[other, slow] = 0.6
        await load.run_mixed(6.0, pause_s=1.0, shared_key=False)
        load.assert_no_failures()
        load.results.clear()
        await load.run_mixed(3.0, pause_s=1.0, shared_key=False)
        load.assert_faster_than(1.0)  # its round trip takes 1.2 s
        assert [get_membership(world, n).timeout_extension_s for n in (1, 3, 4)] == [0.0] * 3

    run_with_load(scenario)


def test_two_dead_nodes_extend_no_timeout_and_give_an_immediate_503() -> None:
    async def scenario(world: SimulatedCluster, _load: Load) -> None:
        load = Load(world, nodes=(1, 2))
        world.power_off(3)
        world.power_off(4)
        await wait_until_offline(world, 3, OFFLINE_S)
        await wait_until_offline(world, 4, 0.2)
        await load.repeat(lambda: load.put(SMALL), 3.0)
        assert all(result.failure.startswith("503") for result in load.results)
        load.assert_faster_than(0.1)

    run_with_load(scenario)


@pytest.mark.parametrize("is_deaf", [True, False], ids=["deaf", "mute"])
def test_partitioned_node_notices_on_a_slow_network(is_deaf: bool) -> None:
    async def scenario(world: SimulatedCluster, _load: Load) -> None:
        with HIGH_LATENCY(world):
            await asyncio.sleep(10.0)
            alone, *others = world.names
            for other in others:
                world.network.block(*((other, alone) if is_deaf else (alone, other)))
            membership = get_membership(world, 1)
            await world.until(lambda: not membership.online_peers(), SLOWEST_OFFLINE_S)
            await wait_until_offline(world, 1, SLOWEST_OFFLINE_S)

    run_with_load(scenario, drives=1)
