"""Counts the steps of a write in a versioned bucket, and tests the drives' own copy of the replaced version."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import Unavailable
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from tests.fakes.catalog_rows import count_work, raise_floors
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.objects.versioning import delete, get, put, versioned, versions

OLD, NEW = make_data(4096, 1), make_data(4096, 2)


async def prepare(world: InProcessCluster, data: bytes = OLD) -> str:
    await world.bucket()
    await versioned(world)
    version = await put(world, "k", data)
    await asyncio.sleep(1)
    return version


def fail(kind: type, fault: DriveFault):
    return lambda op: fault if isinstance(op, kind) else None


@pytest.mark.parametrize("has_floor", [False, True])
@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (1, 4), (4, 4)])
def test_write_takes_one_read_and_one_commit_for_each_record(
    nodes: int, drives: int, has_floor: bool
) -> None:
    async def count(world: InProcessCluster, request) -> list[int]:
        with count_work(world) as work:
            await request
            await asyncio.sleep(0.1)
        return [work.ops[name] for name in ("Read", "Fence", "CommitCopy", "Commit")]

    async def scenario(world: InProcessCluster) -> None:
        await prepare(world)
        if has_floor:
            raise_floors(world)
        n = nodes * drives
        checks = 2 * max(n // 2, drives) if has_floor and n > 2 else 0
        assert await count(world, put(world, "other", NEW)) == [n, 0, 0, n]
        for _ in range(3):
            assert await count(world, put(world, "k", NEW)) == [n + checks, 0, n, n]
            assert await count(world, delete(world, "k", at=1)) == [n + checks, 0, n, n]
        assert all(node.engine.locks.table.size == 0 for node in world.up())

    simulate(scenario, nodes=nodes, drives=drives)


@pytest.mark.parametrize("size", [0, 10, 100_000, 3_000_000])
@pytest.mark.parametrize("failing", [0, 3, 8, 16])
def test_replaced_version_is_complete_although_drives_cannot_copy_it(
    failing: int, size: int
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        old = await prepare(world, make_data(size))
        for slot in range(failing):
            world.disk(slot).refuse = fail(drive_ops.CommitCopy, DriveFault.NOT_FOUND)
        new = await put(world, "k", NEW)
        await world.repair()
        assert [one.version_id for one in await versions(world)] == [new, old]
        world.power_off(3)
        world.power_off(4)
        await world.detect_failures()
        assert await get(world, "k", old) == make_data(size)

    simulate(scenario)


def test_version_that_drives_missed_is_saved_on_all_of_them() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await prepare(world)
        for node in world.up():
            node.engine.pause.set_cached_value(True)
        for slot in range(0, 16, 4):
            world.disk(slot).refuse = fail(drive_ops.Commit, DriveFault.IO)
        old = await put(world, "missed", OLD)
        for slot in range(0, 16, 4):
            world.disk(slot).refuse = lambda op: None
        await put(world, "missed", NEW)
        world.power_off(3)
        world.power_off(4)
        await world.detect_failures()
        assert await get(world, "missed", old) == OLD

    simulate(scenario)


@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (4, 1)])
def test_version_that_cannot_be_saved_stays_current(nodes: int, drives: int) -> None:
    def refuse_noncurrent(op: drive_ops.DriveOp) -> DriveFault | None:
        is_commit = isinstance(op, drive_ops.Commit | drive_ops.CommitCopy)
        return DriveFault.IO if is_commit and not op.key.startswith(b"bucket") else None

    async def scenario(world: InProcessCluster) -> None:
        old = await prepare(world)
        for disk in world.all_disks():
            disk.refuse = refuse_noncurrent
        with pytest.raises(Unavailable):
            await put(world, "k", NEW)
        assert await get(world, "k", at=1) == OLD
        for disk in world.all_disks():
            disk.refuse = lambda op: None
        await put(world, "k", NEW)
        assert await get(world, "k", old, at=1) == OLD

    simulate(scenario, nodes=nodes, drives=drives)
