"""Runs scenarios that change the drives of a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from node.app.storage_node import Node
from node.cluster.drives.format_file import ClusterLayout, decode_format
from node.cluster.layout.controller import is_changing
from tests.sim.drive import SimDrive
from tests.sim.object_requests import get, put
from tests.sim.world import SimulatedCluster, simulate

OBJECTS = {"small": b"small", "large": bytes(range(256)) * 4096}


def run(
    scenario: Callable[[SimulatedCluster], Awaitable[None]], seed: int = 1, **shape: Any
) -> None:
    """Runs the scenario on a cluster with objects, which must end healthy and without notices."""

    async def checked(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        for key, body in OBJECTS.items():
            await put(world, 1, key, body)
        await scenario(world)
        await settle(world)
        await put(world, 1, "last", b"last")
        assert {key: await get(world, 1, key) for key in OBJECTS} == OBJECTS
        scan = world.maintenance(1).redundancy_scanner.scan_now(deadline=world.now + 60)
        assert (await world.on(1, scan)).is_healthy
        assert not any(node(world, n).formation.bootstrap.waiting_for for n in world.boxes)

    assert simulate(checked, seed=seed, **shape).anomalies == []


def node(world: SimulatedCluster, number: int = 1) -> Node:
    running = world.boxes[number].node
    assert running is not None
    return running


def layout(world: SimulatedCluster) -> ClusterLayout:
    found = node(world).formation.bootstrap.cluster
    assert found is not None
    return found


def stored(drive: SimDrive) -> ClusterLayout:
    return decode_format(bytes(drive.disk.file(f"{drive.path}/format.json").data))


async def settle(world: SimulatedCluster) -> None:
    await asyncio.sleep(7)  # virtual time, in which every node reviews its drives
    await world.wait_healthy(90)
    await world.until(lambda: not is_changing(layout(world)), 180)


def swap(world: SimulatedCluster, one: SimDrive, two: SimDrive) -> None:
    one.disk, two.disk = two.disk, one.disk
    for drive in (one, two):
        drive.disk.path = drive.path
        world.room.files.disks[drive.path] = drive.disk
