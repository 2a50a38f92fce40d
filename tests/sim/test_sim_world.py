"""Tests the simulator itself: bootstrap, power-off, restart, determinism and the event loop."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from tests.fakes.virtual_loop import Deadlock
from tests.sim.loop import Livelock, run
from tests.sim.object_requests import get, put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


async def first_steps(world: SimulatedCluster) -> None:
    await world.start()
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    large = bytes(range(256)) * 8192
    await put(world, 1, "small", b"one")
    await put(world, 2, "large", large)
    world.power_off(2)
    assert await get(world, 3, "small") == b"one"
    await put(world, 4, "small", b"two")
    world.power_on(2)
    await world.wait_healthy(120)
    assert await get(world, 2, "small") == b"two"
    assert await get(world, 2, "large") == large


def test_nodes_bootstrap_serve_lose_power_and_return() -> None:
    world = simulate(first_steps, seed=1)
    assert world.anomalies == []
    assert any("node serving" in line for line in world.log)


def test_power_off_of_all_nodes_loses_no_acknowledged_write() -> None:
    lost = 0  # writes that the disks lost; random, hence two seeds

    async def scenario(world: SimulatedCluster) -> None:
        nonlocal lost
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        for number in range(8):
            await put(world, 1 + number % 4, f"key{number}", b"value %d" % number)
        await asyncio.sleep(0.15)  # commit notifications have reached the drives but are not synced
        for number in world.boxes:
            world.power_off(number)
        for number in world.boxes:
            world.power_on(number)
        await world.wait_healthy(120)
        for number in range(8):
            assert await get(world, 1 + number % 4, f"key{number}") == b"value %d" % number
        lost += sum(drive.disk.lost["lost"] for drive in world.room.drives.values())

    for seed in (4, 5):
        assert simulate(scenario, seed=seed).anomalies == []
    assert lost > 0


def test_finished_simulation_leaves_no_task_and_is_freed() -> None:
    tasks = []

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        world.freeze(2)
        await asyncio.sleep(1.0)
        world.kill(2)
        await asyncio.sleep(5.0)
        tasks.extend(asyncio.all_tasks())

    world = weakref.ref(simulate(scenario, seed=1, drives=1, workers=2))
    assert [task for task in tasks if not task.done()] == []
    tasks.clear()
    gc.collect()
    assert world() is None


def test_a_request_with_a_wrong_signature_is_refused() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        world.client.secret = "wrong"
        response = await world.client.request(1, "PUT", "/bucket")
        assert (response.status, response.code) == (403, "SignatureDoesNotMatch")

    assert simulate(scenario, seed=3).anomalies == []


@pytest.mark.full  # in CI: the replay in test_sim_seeds
def test_seed_determines_the_run() -> None:
    traces = [simulate(first_steps, seed=seed, drives=1).final_trace for seed in (4, 4, 5)]
    assert traces[0] == traces[1] != traces[2]


def test_waiting_for_nothing_is_a_deadlock() -> None:
    async def forever() -> None:
        await asyncio.get_running_loop().create_future()

    with pytest.raises(Deadlock):
        run(forever())


def test_busy_loop_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.sim.loop.SPIN", 1000)

    async def spin() -> None:
        while True:  # noqa: ASYNC110 - it is what must be found
            await asyncio.sleep(0)

    with pytest.raises(Livelock):
        run(spin())


@pytest.mark.parametrize("what", ["executor", "descriptor", "thread"])
def test_threads_and_descriptors_are_refused(what: str) -> None:
    async def reach() -> None:
        loop = asyncio.get_running_loop()
        if what == "executor":
            await loop.run_in_executor(None, print)
        elif what == "descriptor":
            loop.add_reader(0, print)
        else:
            loop.call_soon_threadsafe(print)

    with pytest.raises((RuntimeError, NotImplementedError)):
        run(reach())
