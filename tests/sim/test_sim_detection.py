"""Tests that every kind of node failure is detected in time, pending calls fail, and a returning node is used.

The failures are power-off, a frozen process, and a network cut inbound ("deaf"), outbound ("mute") or both ways.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

import pytest

from node.base.errors import HoldfastError
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import PeerStatus
from tests.sim.branch import run_in_fork
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

GONE = 3
SUSPECT_S, DEAD_S = 2.0, 3.0
USED_AGAIN_S = 2.0  # from its first heartbeat


def cut(world: SimulatedCluster, *, there: bool, back: bool) -> None:
    name = world.boxes[GONE].name
    for other in world.names:
        if other != name:
            if there:
                world.network.block(other, name)
            if back:
                world.network.block(name, other)


def joined(world: SimulatedCluster) -> None:
    name = world.boxes[GONE].name
    for other in world.names:
        world.network.unblock(other, name)
        world.network.unblock(name, other)


Change = Callable[[SimulatedCluster], None]
FAILURES: dict[str, tuple[Change, Change]] = {
    "power-off": (lambda w: w.power_off(GONE), lambda w: w.power_on(GONE)),
    "frozen": (lambda w: w.freeze(GONE), lambda w: w.thaw(GONE)),
    "deaf": (lambda w: cut(w, there=True, back=False), joined),
    "mute": (lambda w: cut(w, there=False, back=True), joined),
    "isolated": (lambda w: cut(w, there=True, back=True), joined),
}


def seen_by(world: SimulatedCluster, number: int) -> PeerStatus:
    running = world.boxes[number].node
    assert running is not None
    return running.core.membership.peer_state(world.boxes[GONE].name).status


async def when(world: SimulatedCluster, what: Callable[[], bool], timeout_s: float) -> float:
    """Returns the time until `what` is true, polling every 10 ms."""
    began = world.now
    while not what():
        assert world.now - began < timeout_s, "timed out"
        await asyncio.sleep(0.01)
    return world.now - began


async def wait_for_it(world: SimulatedCluster, number: int) -> tuple[float, str]:
    """Calls the failed node repeatedly. Returns the time at which a call failed with the node declared offline."""
    running = world.boxes[number].node
    assert running is not None
    name = world.boxes[GONE].name
    while True:
        began = world.now
        try:
            await running.core.peers.call(name, RpcMethod.INFO, b"", deadline=world.now + 30.0)
        except HoldfastError as error:
            if seen_by(world, number) is PeerStatus.DEAD:
                return world.now, f"{type(error).__name__} after {world.now - began:.2f} s"
        await asyncio.sleep(0.01)


@pytest.mark.timeout(300)
def test_node_failure_and_return_are_detected_in_time() -> None:
    found: dict[str, dict[str, float]] = {}

    async def die(world: SimulatedCluster, kill: Change, back: Change) -> dict[str, float]:
        others = [n for n in world.boxes if n != GONE]
        asking = [asyncio.create_task(world.on(n, wait_for_it(world, n))) for n in others]
        await asyncio.sleep(0.05)
        kill(world)
        began = world.now
        suspected_s = await when(world, lambda: all(seen_by(world, n) != "up" for n in others), 9)
        await when(world, lambda: all(seen_by(world, n) == "dead" for n in others), 9)
        dead_s = world.now - began
        failed = [(await task)[0] - began for task in asking]
        await asyncio.sleep(10.0)
        back(world)
        await when(world, lambda: any(seen_by(world, n) == "up" for n in others), 30)
        first = world.now

        async def used(number: int) -> None:
            running = world.boxes[number].node
            assert running is not None
            while True:
                deadline = world.now + 0.5
                try:
                    name = world.boxes[GONE].name
                    await running.core.peers.call(name, RpcMethod.FORMING, b"", deadline=deadline)
                except HoldfastError as error:
                    if getattr(error, "answered", False):  # an error response counts too
                        return
                else:
                    return
                await asyncio.sleep(0.02)

        await asyncio.gather(*(world.on(n, used(n)) for n in others))
        return {
            "suspected": suspected_s,
            "dead": dead_s,
            "failed": max(failed),
            "used": world.now - first,
        }

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for failure, (kill, back) in FAILURES.items():
            found[failure] = await run_in_fork(die(world, kill, back))

    simulate(scenario, seed=1, drives=1)
    for failure, took in found.items():
        assert took["suspected"] <= SUSPECT_S, (failure, took)
        assert took["dead"] <= DEAD_S, (failure, took)
        assert took["failed"] <= took["dead"] + 0.1, (failure, took)
        assert took["used"] <= USED_AGAIN_S, (failure, took)


LOADED_S = 3600.0


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_an_hour_of_cpu_starvation_declares_no_node_offline() -> None:
    """Each process is frozen for a third of the time, for up to 1.5 s at a stretch."""

    async def starve(world: SimulatedCluster, number: int) -> None:
        rng = random.Random(number)
        until = world.now + LOADED_S
        while world.now < until:
            await asyncio.sleep(rng.expovariate(1 / 0.4))
            world.freeze(number)
            await asyncio.sleep(min(1.5, rng.expovariate(1 / 0.2)))
            world.thaw(number)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for number, box in world.boxes.items():
            await world.on(number, world.engine(number).runner.stop())
            assert box.node is not None
            box.node.core.membership.add_peer_status_listener(
                lambda peer, _old, new, by=box.name: verdicts.append((by, peer, new))  # type: ignore[misc]
            )
        await asyncio.gather(*(starve(world, number) for number in world.boxes))

    verdicts: list[tuple[str, str, PeerStatus]] = []
    simulate(scenario, seed=1, drives=1)
    assert [verdict for verdict in verdicts if verdict[2] is PeerStatus.DEAD] == []
