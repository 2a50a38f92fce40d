"""Tests nodes with 24 and 60 drives: bootstrap, slow starts, rollback detection and node-wide jobs."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from node.base.protocol.drive_ops import FileContents, IdentityRead
from node.cluster.drives.monitored_drive import DriveState
from node.runtime.system.smart_health import SMARTCTL_TIMEOUT_S
from node.services.identity.local_copies import LocalDirectoryCopies
from tests.sim.object_requests import get, keys, put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

OBJECTS = {f"key{number:02}": b"%d" % number * 1000 for number in range(24)}
OBJECTS["large"] = bytes(range(256)) * 8192


async def write_objects(world: SimulatedCluster) -> None:
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    for key, body in OBJECTS.items():
        await put(world, 1, key, body)


async def check_objects(world: SimulatedCluster, number: int) -> None:
    assert await keys(world, number) == sorted(OBJECTS)
    for key, body in OBJECTS.items():
        assert await get(world, number, key) == body


@pytest.mark.parametrize(
    ("drives", "workers"), [(24, 2), pytest.param(60, 1, marks=pytest.mark.full)]
)
def test_four_large_nodes_bootstrap_and_survive_the_loss_of_one(drives: int, workers: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start(30)
        await write_objects(world)
        world.power_off(1)
        await check_objects(world, 2)
        assert (await world.client.request(3, "DELETE", "/bucket/large")).status == 204
        assert (await world.client.request(4, "GET", "/bucket/large")).status == 404

    assert simulate(scenario, seed=drives, drives=drives, workers=workers).anomalies == []


def test_drives_that_start_slowly_together_are_not_declared_hung() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        for drive in world.boxes[1].drives:
            drive.start_delay_s = 20.0
        await world.start(40)
        await write_objects(world)
        world.kill(1)
        await world.wait_healthy(40)
        await check_objects(world, 1)

    world = simulate(scenario, seed=1, nodes=1, drives=60)
    assert world.anomalies == []
    assert not [line for line in world.log if "'now': 'hung'" in line]
    assert sum("'now': 'online'" in line for line in world.log) == 2 * 60


def test_a_drive_that_never_starts_is_declared_hung_and_the_others_serve() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start(30)
        await write_objects(world)
        world.drive(1, 24).start_delay_s = 1000.0
        world.kill(1)
        await asyncio.sleep(20)
        node = world.boxes[1].node
        assert node is not None
        states = [drive.state for drive in node.core.dispatcher.local_drives()]
        assert states == [DriveState.ONLINE] * 23 + [DriveState.HUNG]
        await check_objects(world, 1)

    assert simulate(scenario, seed=2, nodes=1, drives=24).anomalies == []


def test_a_rolled_back_drive_is_detected_in_every_erasure_set() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start(30)
        chosen = [world.drive(1, 1), world.drive(1, 24)]
        images = [drive.snapshot() for drive in chosen]
        await write_objects(world)
        await asyncio.sleep(2.0)
        world.power_off(1)
        for drive, image in zip(chosen, images, strict=True):
            drive.roll_back(image)
        world.power_on(1)
        await world.wait_healthy(120)
        await check_objects(world, 1)
        lost = [line for line in world.log if "it lost acknowledged writes" in line]
        assert all(any(f"'{drive.path}'" in line for line in lost) for drive in chosen)

    assert simulate(scenario, seed=3, nodes=1, drives=24).anomalies == []


def test_smart_reaches_every_drive_even_if_each_query_times_out() -> None:
    queried: set[str] = set()

    async def query_slowly(path: str) -> None:
        await asyncio.sleep(SMARTCTL_TIMEOUT_S)
        queried.add(path)

    async def scenario(world: SimulatedCluster) -> None:
        build = world.machine
        world.machine = lambda box, proc: replace(build(box, proc), smart=query_slowly)
        await world.start(30)
        runner = world.engine(1).runner
        await world.on(1, runner.run_once(next(job for job in runner.jobs if job.name == "smart")))

    assert simulate(scenario, seed=4, nodes=1, drives=64).anomalies == []
    assert len(queried) == 64


def test_identity_copies_reach_every_drive_and_are_loaded_once() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start(30)
        node = world.boxes[1].node
        assert node is not None
        await world.on(
            1, LocalDirectoryCopies(node.core.dispatcher, node.core.clock).write(7, b"directory")
        )
        for drive in node.core.dispatcher.local_drives():
            read = node.core.dispatcher.request_decoded_reply(
                drive.drive_id, IdentityRead(), deadline=node.core.clock.monotonic() + 3
            )
            assert await world.on(1, read) == FileContents(b"directory")
        copies = await world.on(
            1, LocalDirectoryCopies(node.core.dispatcher, node.core.clock).read()
        )
        assert copies == (b"directory",)

    assert simulate(scenario, seed=5, nodes=1, drives=24).anomalies == []
