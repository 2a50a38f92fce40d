"""Tests drives that return as older copies of themselves while the cluster keeps running."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from node.base.limits import BOOTSTRAP_REPORT_S, WATERMARK_INTERVAL_S
from tests.sim.monitors import collect_tombstones
from tests.sim.object_requests import get, keys, put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

LARGE = bytes(range(256)) * 8192


@pytest.mark.ci_cases("True-1", "True-8")
@pytest.mark.parametrize(
    ("collected", "drives"),
    [
        *((True, 1), (False, 4), (True, 8)),
        *(
            pytest.param(*case, marks=pytest.mark.full)
            for case in ((False, 1), (True, 4), (False, 8))
        ),
    ],
)
def test_rolled_back_drives_resurrect_nothing(drives: int, collected: bool) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        await put(world, 1, "kept", LARGE)
        for number in range(6):
            await put(world, 1, f"deleted{number}", b"old")
            await put(world, 1, f"replaced{number}", b"old")
        await world.wait_healthy(60)
        chosen = (world.boxes[2].drives + world.boxes[3].drives)[:drives]
        images = [drive.snapshot() for drive in chosen]
        for number in range(6):
            assert (
                await world.client.request(3, "DELETE", f"/bucket/deleted{number}")
            ).status == 204
            await put(world, 3, f"replaced{number}", b"new")
        await world.wait_healthy(60)
        if collected:
            collecting = asyncio.ensure_future(collect_tombstones(world))
            await asyncio.sleep(2.0)
            collecting.cancel()
            assert world.faults["tombstone collected"] >= 6
        await asyncio.sleep(2.0)
        gone = (2, 3) if drives > 4 else (2,)
        for number in gone:
            world.power_off(number)
        for drive, image in zip(chosen, images, strict=True):
            drive.roll_back(image)
        for number in gone:
            world.power_on(number)
        left = ["kept", *(f"replaced{number}" for number in range(6))]
        for _ in range(20):
            await asyncio.sleep(0.5)
            for number in (1, 4):
                assert await keys(world, number) == left
                assert await get(world, number, "replaced5") == b"new"
        await world.wait_healthy(240)
        census = await world.on(
            1, world.maintenance(1).redundancy_scanner.scan_now(deadline=world.now + 60)
        )
        assert census.is_healthy and census.object_count >= len(left)
        world.power_off(3)
        world.power_off(4)
        assert await get(world, 2, "kept") == LARGE
        assert await keys(world, 2) == left
        assert await get(world, 1, "replaced0") == b"new"

    world = simulate(scenario, seed=11 + drives)
    assert world.anomalies == []
    assert sum("lost acknowledged writes; rebuilding" in line for line in world.log) == drives


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.full) for n in (2, 3))])
def test_half_of_the_drives_roll_back_during_writes(seed: int) -> None:
    """Earlier acknowledged writes survive, and the cluster accepts writes again."""

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        for number in range(6):
            await put(world, 1, f"key{number}", b"first")
        await world.wait_healthy(60)
        chosen = world.boxes[2].drives + world.boxes[3].drives
        images = [drive.snapshot() for drive in chosen]

        async def write(key: int) -> None:
            for turn in range(40):
                body = b"%d" % turn
                await world.client.request(1 + turn % 4, "PUT", f"/bucket/key{key}", body=body)

        writing = [asyncio.ensure_future(write(key)) for key in range(3)]
        await asyncio.sleep(0.3 + seed / 50)
        for number in (2, 3):
            world.power_off(number)
        for drive, image in zip(chosen, images, strict=True):
            drive.roll_back(image)
        for number in (2, 3):
            world.power_on(number)
        await asyncio.gather(*writing)
        await world.wait_healthy(240)
        for number in range(3, 6):
            assert await get(world, 2, f"key{number}") == b"first"
        for number in range(6):
            await put(world, 3, f"key{number}", b"last")
            assert await get(world, 1, f"key{number}") == b"last"

    assert simulate(scenario, seed=seed).anomalies == []


async def roll_back_without_quorum(world: SimulatedCluster) -> None:
    """Restarts nodes 2 and 3 with rolled-back drives while node 4 is off, and waits for several drive checks."""
    await world.start()
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    await put(world, 1, "kept", b"kept")
    await world.wait_healthy(60)
    chosen = world.boxes[2].drives + world.boxes[3].drives
    images = [drive.snapshot() for drive in chosen]
    await put(world, 1, "later", b"later")
    await asyncio.sleep(2 * WATERMARK_INTERVAL_S)
    for number in (2, 3, 4):
        world.power_off(number)
    for drive, image in zip(chosen, images, strict=True):
        drive.roll_back(image)
    for number in (2, 3):
        world.power_on(number)
    await asyncio.sleep(3 * BOOTSTRAP_REPORT_S)


def test_rolled_back_drives_are_rebuilt_once_enough_others_return() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await roll_back_without_quorum(world)
        assert not any("lost acknowledged writes; rebuilding" in line for line in world.log)
        world.power_on(4)
        await world.wait_healthy(60)
        world.power_off(1)
        world.power_off(4)
        assert await get(world, 2, "later") == b"later"

    assert simulate(scenario, seed=5).anomalies == []


def test_rolled_back_drives_serve_when_the_operator_accepts_them() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await roll_back_without_quorum(world)
        node = world.boxes[2].node
        for path in node.core.settings.local_drive_paths:
            await world.on(2, node.local_admin.put_drive_into_service(path, rebuild=False))
        await asyncio.sleep(2 * BOOTSTRAP_REPORT_S)
        assert await get(world, 1, "kept") == b"kept"

    assert simulate(scenario, seed=5).anomalies == []


@pytest.mark.ci_cases("1-2", "1-4")
@pytest.mark.parametrize(("nodes", "drives"), [(1, 2), (1, 3), (1, 4), (3, 1)])
def test_no_forgotten_write_replaces_one_that_accepted_drives_acknowledged(
    nodes: int, drives: int
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await world.client.request(1, "PUT", "/bucket")
        keys = [f"key{number}" for number in range(8)]
        await asyncio.sleep(5)
        _, *chosen = [(n, drive) for n, box in world.boxes.items() for drive in box.drives]
        images = [drive.snapshot() for _, drive in chosen]
        for key in 3 * keys:
            await put(world, 1, key, b"forgotten")
        for key in keys[::2]:
            await world.client.request(1, "DELETE", f"/bucket/{key}")
        await asyncio.sleep(5)
        for number in world.boxes:
            world.power_off(number)
        for (_, drive), image in zip(chosen, images, strict=True):
            drive.roll_back(image)
        for number in world.boxes:
            world.power_on(number)
        await asyncio.sleep(10)
        for number, drive in chosen:
            admin = world.boxes[number].node.local_admin
            await world.on(number, admin.put_drive_into_service(drive.disk.path, rebuild=False))

        async def overwrite(key: str) -> None:
            async with asyncio.timeout(60):
                send = partial(world.client.request, nodes, "PUT", f"/bucket/{key}", body=b"new")
                while (await send()).status != 200:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

        await asyncio.gather(*map(overwrite, keys))
        await asyncio.sleep(40)
        assert [await get(world, 1, key) for key in keys] == [b"new"] * len(keys)

    assert simulate(scenario, seed=5, nodes=nodes, drives=drives).anomalies == []


def test_accepting_a_drive_succeeds_while_its_rebuild_starts_automatically() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await world.client.request(1, "PUT", "/bucket")
        await put(world, 1, "before", b"kept")
        await asyncio.sleep(5)
        drives = {number: world.boxes[number].drives[0] for number in (2, 3, 4)}
        images = {number: drive.snapshot() for number, drive in drives.items()}
        await put(world, 1, "after", b"only one shard remains")
        await asyncio.sleep(5)
        for number, drive in drives.items():
            world.power_off(number)
            drive.roll_back(images[number])
        for number in drives:
            world.power_on(number)
        await asyncio.sleep(10)

        async def accept(number: int) -> None:
            activate = world.boxes[number].node.local_admin.put_drive_into_service
            await world.on(number, activate(drives[number].disk.path, rebuild=False))

        await accept(2)
        cluster = world.boxes[1].node.engine.cluster
        async with asyncio.timeout(120):
            while cluster.views[0].number < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        for _ in range(20):
            await asyncio.gather(accept(3), accept(4), asyncio.sleep(0.25))
        assert await get(world, 1, "before") == b"kept"

    assert simulate(scenario, seed=5, nodes=4, drives=1).anomalies == []
