"""Compares the claims of the status with what clients experience, on unequal, full and rolled-back drives."""

from __future__ import annotations

import asyncio
import json
import random
from typing import Any

import pytest

from node.api.admin import models
from node.base.limits import MIB
from tests.sim.object_requests import put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


async def call_admin(world: SimulatedCluster, path: str) -> Any:
    response = await world.client.request(1, "GET", f"/admin/v1/{path}", port=9001)
    assert response.status == 200, response.body
    return json.loads(response.body)


async def fetch_status(world: SimulatedCluster) -> models.ClusterStatus:
    await asyncio.sleep(10)  # for drive checks and status reports
    return models.ClusterStatus(**await call_admin(world, "cluster"))


async def send(
    world: SimulatedCluster, method: str, path: str, body: bytes = b"", **query: str
) -> int:
    return (await world.client.request(1, method, path, body=body, query=[*query.items()])).status


@pytest.mark.ci_cases("1-1", "1-2", "3-1")
@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (1, 4), (3, 1)])
def test_free_space_tolerance_and_readiness_match_reality(nodes: int, drives: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        disks = [drive.disk for box in world.boxes.values() for drive in box.drives]
        sizes = random.Random(world.seed).sample(range(8, 28, 5), len(disks))
        for disk, size in zip(disks, sizes, strict=True):
            disk.limit(size * MIB)
        await world.start()
        await send(world, "PUT", "/bucket")
        empty = await fetch_status(world)
        assert empty.write_ready and not empty.actions
        stored, k, n = 0, empty.sets[0].k, len(disks)
        while (code := await send(world, "PUT", f"/bucket/{stored}", bytes(MIB))) == 200:
            stored += 1
        assert code == 507
        assert 0 <= stored * MIB - empty.capacity.free_bytes <= 2 * k * MIB

        full = await fetch_status(world)
        by_shards = (await call_admin(world, "heal/census"))["by_shards"]
        assert by_shards[str(n)] * MIB >= empty.capacity.protected_free_bytes > 0
        assert full.sets[0].read_tolerance == min(map(int, by_shards)) - k
        assert (full.write_ready, full.capacity.free_bytes) == (False, 0)
        assert [action.kind for action in full.actions] == ["space"]
        node = world.boxes[1].node
        assert not node.health.check_cluster_accepts_uploads()[0]
        assert node.health.check_write_ready()[0], "a load balancer must still pass deletes on"
        metrics = node.core.metrics.render().decode()
        assert 'holdfast_set_full{set="0"} 1' in metrics
        assert f'holdfast_set_read_tolerance{{set="0"}} {full.sets[0].read_tolerance}' in metrics

        for number in range(stored):
            assert await send(world, "DELETE", f"/bucket/{number}") == 204
        await asyncio.sleep(80)  # until the files are unlinked
        freed = await fetch_status(world)
        assert freed.write_ready and not freed.actions and freed.sets == empty.sets
        await put(world, 1, "again", bytes(MIB))
        assert await send(world, "DELETE", "/bucket/again") == 204
        assert (await fetch_status(world)).capacity.reclaimable_bytes >= MIB

    assert (
        simulate(scenario, seed=nodes + drives, nodes=nodes, drives=drives, console=True).anomalies
        == []
    )


@pytest.mark.parametrize("is_versioned", [False, True])
def test_objects_lost_to_staggered_snapshots_are_named_until_they_are_replaced(
    is_versioned: bool,
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await send(world, "PUT", "/bucket")
        if is_versioned:
            body = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
            assert await send(world, "PUT", "/bucket", body, versioning="") == 200
        box, images, keys = world.boxes[1], [], []
        for drive in box.drives:
            for size in (100, 50_000, MIB):
                keys.append(f"key{len(keys):02}")
                await put(world, 1, keys[-1], bytes(size))
            await asyncio.sleep(5)
            images.append(drive.snapshot())
        world.power_off(1)
        for drive, image in zip(box.drives, images, strict=True):
            drive.roll_back(image)
        world.power_on(1)
        for drive in reversed((await fetch_status(world)).nodes[0].drives):
            if drive.state != "online":
                admin = box.node.local_admin
                await world.on(1, admin.put_drive_into_service(drive.path, rebuild=False))
        await asyncio.sleep(40)

        async def list_keys() -> list[str]:
            return [each["key"] for each in (await call_admin(world, "heal/unreadable"))["objects"]]

        listed = await list_keys()
        lost = [key for key in keys if await send(world, "GET", f"/bucket/{key}") != 200]
        assert listed == lost == keys[-3:]
        world.power_off(1)
        world.power_on(1)
        status = await fetch_status(world)
        assert (status.unreadable, status.sets[0].read_tolerance) == (3, 0)
        assert [action.kind for action in status.actions] == ["unreadable"]
        for at, each in enumerate((await call_admin(world, "heal/unreadable"))["objects"]):
            if is_versioned or at == 0:
                path = f"/bucket/{each['key']}"
                assert await send(world, "DELETE", path, versionId=each["version"]) == 204
            if at:
                await put(world, 1, each["key"], b"restored")
            assert await list_keys() == lost[at + 1 :]
        await asyncio.sleep(30)
        status = await fetch_status(world)
        assert (status.unreadable, status.sets[0].read_tolerance, status.actions) == (0, 2, ())

    assert simulate(scenario, seed=1, nodes=1, drives=4, console=True).anomalies == []


def test_usage_includes_the_last_write() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert await send(world, "PUT", "/bucket") == 200
        for count in (1, 2, 3):
            assert await send(world, "PUT", f"/bucket/{count}", b"data") == 200
            await asyncio.sleep(0.5)  # for the commit notification
            assert (await call_admin(world, "cluster"))["holds"]["objects"] == count

    assert simulate(scenario, seed=1, nodes=1, drives=1, console=True).anomalies == []
