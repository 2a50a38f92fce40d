"""The list of unreadable objects has exactly those whose GET fails."""

from __future__ import annotations

import asyncio
import errno
import random

import pytest

from node.app.status.unreadable import describe_page
from node.base.errors import DataCorrupt, HoldfastError, Unavailable
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.cluster.shards.upload_bodies import BytesBody
from node.services.repair import unreadable
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_segments import MemorySegment
from tests.unit.services.objects import versioning
from tests.unit.services.objects.shard_faults import corrupt_file, corrupt_inline
from tests.unit.services.repair.repairing import at


async def fetch_page(world: InProcessCluster, after: bytes = b"") -> unreadable.UnreadablePage:
    finder = world.node(1).maintenance.unreadable
    return await at(world, 1, finder.list_page(after, 2, deadline=world.clock.monotonic() + 20))


async def list_keys(world: InProcessCluster) -> list[str]:
    keys, after = [], b""
    while after is not None:
        page = await fetch_page(world, after)
        assert len(page.keys) <= 2 and not page.gaps
        keys += [each.key.decode().removeprefix("bucket\0") for each in page.keys]
        after = page.next_after
    return keys


async def is_readable(world: InProcessCluster, key: str) -> bool:
    try:
        await world.get(key)
    except HoldfastError:
        return False
    return True


async def put_and_damage(world: InProcessCluster, key: str, kind: str, slots: list[int]) -> None:
    before = set(world.disk(0).files)
    await world.put(key, make_data(600_000 if "file" in kind else 500))
    await asyncio.sleep(1)
    data_id = next(iter(world.disk(0).files.keys() - before), None)
    for disk in map(world.disk, slots):
        if kind == "missing file":
            del disk.files[data_id]
        elif kind == "corrupt file":
            disk.files[data_id][-5] ^= 1
        elif kind == "corrupt row":
            disk.engine.write({row_format.REGISTER + b"bucket\0" + key.encode(): bytes(40)}, {})
            disk.engine.sync_wal()
        else:
            corrupt_inline(world, disk, key)


@pytest.mark.parametrize("finder", ["scrub", "scan", "read"])
@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (1, 4), (3, 1)])
def test_random_damage_is_listed_if_reads_fail(nodes: int, drives: int, finder: str) -> None:
    kinds = {
        "scrub": ["missing file", "corrupt file", "corrupt shard", "corrupt row"],
        "scan": ["missing file", "corrupt row"],
        "read": ["missing file", "corrupt file", "corrupt shard"],
    }[finder]

    async def scenario(world: InProcessCluster) -> None:
        rng, n = random.Random(f"{nodes}/{drives}/{finder}"), nodes * drives
        await world.bucket()
        keys = []
        for kind in sorted(kinds):
            for count in range(n + 1):
                keys.append(f"{kind} {count}")
                await put_and_damage(world, keys[-1], kind, rng.sample(range(n), count))
        assert await list_keys(world) == []
        for number in range(1, nodes + 1):
            jobs = world.node(number).maintenance
            if finder == "scrub":
                jobs.scrubber.request_scrub()
                await at(world, number, jobs.scrubber.run_once())
            elif finder == "scan":
                jobs.redundancy_scanner.request_scan()
                until = world.clock.monotonic() + 60
                await at(world, number, jobs.redundancy_scanner.run_once(until))
        for key in keys if finder == "read" else ():
            await is_readable(world, key)
        await asyncio.sleep(2)
        await at(world, 1, world.node(1).maintenance.repairs.run_once())
        world.power_off(1)
        await world.power_on(1)
        await asyncio.sleep(5)
        world.publish_topology()
        listed = await list_keys(world)
        assert listed == [key for key in keys if not await is_readable(world, key)] != []
        await world.put(listed[-1], b"restored")
        assert await list_keys(world) == listed[:-1]

    simulate(scenario, nodes=nodes, drives=drives)


def test_an_in_doubt_write_is_listed_until_it_can_be_resolved() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", b"old")
        await asyncio.sleep(1)
        for slot in (1, 2):
            world.disk(slot).refuse = lambda op: (
                drive_ops.DriveFault.NO_SPACE
                if isinstance(op, drive_ops.Commit | drive_ops.Fence)
                else None
            )
        world.power_off(3)
        with pytest.raises(HoldfastError):
            await world.put("key", b"new")
        await asyncio.sleep(unreadable.STUCK_AFTER_S)
        assert not await is_readable(world, "key")
        assert [each.reason for each in (await fetch_page(world)).keys] == ["in doubt"]
        for slot in (1, 2):
            world.disk(slot).refuse = lambda op: None
        await world.power_on(3)
        assert (await fetch_page(world)).keys == [] and await is_readable(world, "key")

    simulate(scenario, nodes=3, drives=1)


def test_an_incomplete_list_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unreadable, "MAX_SUSPECTS", 1)
    monkeypatch.setattr(unreadable, "READ_ENTRIES", 1)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key in "ab":
            await put_and_damage(world, key, "corrupt shard", [0, 1, 2])
            await is_readable(world, key)
        await asyncio.sleep(1)
        page = await fetch_page(world)
        assert len(page.keys) == 1 and page.gaps
        world.power_off(2)
        world.power_off(3)
        await world.detect_failures()
        page = await fetch_page(world)
        assert not page.keys and page.gaps

    simulate(scenario, nodes=3, drives=1)


async def change_versions(world: InProcessCluster, step: str, newer: list[str]) -> None:
    """Changes the key "k". `newer` holds the ids of the versions that follow its first one."""
    if step == "overwrite":
        newer.append(await versioning.put(world, "k", make_data(600_000, 1)))
    elif step == "hide":
        newer.append(await versioning.delete(world, "k", at=1))
    elif step == "undo":
        await versioning.delete(world, "k", newer.pop(), at=1)
    else:

        def tag(record: records.Record) -> records.Record:
            return records.replace(record, tags={"a": "b"})

        await world.on(1, lambda o, d: o.update_metadata("bucket", "k", tag, deadline=d))
    await asyncio.sleep(1)


@pytest.mark.parametrize("kind", ["corrupt file", "missing file"])
@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (3, 1)])
def test_a_damaged_version_is_listed_until_it_is_deleted(
    nodes: int, drives: int, kind: str
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        rng, newer = random.Random(f"{nodes}/{drives}/{kind}"), []
        await world.bucket()
        if drives == 1:  # otherwise the null version is damaged
            await versioning.versioned(world)
        await put_and_damage(world, "k", kind, list(range(nodes * drives)))
        await versioning.versioned(world)
        assert not await is_readable(world, "k")
        await asyncio.sleep(1)
        (damaged,) = [each.record.version_id for each in (await fetch_page(world)).keys]
        for step in ("tag", "overwrite", "overwrite", "undo", "undo", "hide", "undo", "overwrite"):
            await change_versions(world, step, newer)
            if rng.random() < 0.5:
                await at(world, 1, world.node(1).maintenance.repairs.run_once())
            assert [each.record.version_id for each in (await fetch_page(world)).keys] == [damaged]
        await versioning.delete(world, "k", damaged or "null", at=1)
        assert await list_keys(world) == []

    simulate(scenario, nodes=nodes, drives=drives)


def test_a_version_is_repaired_although_it_was_overwritten_first() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioning.versioned(world)
        await put_and_damage(world, "k", "missing file", [0])
        scrubber = world.node(1).maintenance.scrubber
        scrubber.request_scrub()
        await at(world, 1, scrubber.run_once())
        await change_versions(world, "overwrite", [])
        await world.repair()
        assert world.disk(0).files.keys() == world.disk(1).files.keys()

    simulate(scenario, nodes=1, drives=2)


@pytest.mark.parametrize("size", [30_000, 600_000])
@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (3, 1)])
def test_a_read_error_is_not_reported_as_loss(nodes: int, drives: int, size: int) -> None:
    def fail(*_: object) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    def refuse(op: drive_ops.DriveOp) -> drive_ops.DriveFault | None:
        return drive_ops.DriveFault.IO if isinstance(op, drive_ops.ShardRead) else None

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(size))
        await asyncio.sleep(1)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(MemorySegment, "read", fail)
            for disk in world.all_disks():
                patch.setattr(disk, "refuse", refuse)
            with pytest.raises(Unavailable):
                await world.get("k")
        await world.repair()
        assert await world.get("k") == make_data(size) and await list_keys(world) == []
        for disk in world.all_disks():
            for data in (*disk.files.values(), *(s.data for s in disk.segments.files.values())):
                data[-20] ^= 1
        with pytest.raises(DataCorrupt):
            await world.get("k")

    simulate(scenario, nodes=nodes, drives=drives)


@pytest.mark.parametrize("kind", ["corrupt file", "missing file", "corrupt shard"])
@pytest.mark.parametrize(("nodes", "drives"), [(1, 2), (3, 1)])
def test_damage_that_a_rebuild_finds_is_listed(nodes: int, drives: int, kind: str) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_and_damage(world, "lost", kind, [1])
        await put_and_damage(world, "intact", kind, [])
        world.power_off(1)
        await world.replace(1, 0)
        for _ in range(10):
            await at(world, 1, world.node(1).maintenance.rebuilder.run_once())
            await asyncio.sleep(10)
        assert not world.node(1).drives[0].catalog.rebuilding
        assert await list_keys(world) == ["lost"]
        with pytest.raises(DataCorrupt):
            await world.get("lost")

    simulate(scenario, nodes=nodes, drives=drives)


def test_an_object_that_waits_for_a_node_is_not_called_lost() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(2)
        await world.detect_failures()
        await world.put("k", make_data(600_000))
        await world.power_on(2)
        await world.detect_failures()
        world.power_off(3)
        await world.detect_failures()
        for _ in range(3):
            (found,) = describe_page(await fetch_page(world), None).objects
            assert found.reason == "drives offline" and "do not delete" in found.remedy
            await at(world, 1, world.node(1).maintenance.repairs.run_once())
            await asyncio.sleep(5)
        await world.power_on(3)
        await world.repair()
        assert await list_keys(world) == [] and await is_readable(world, "k")

    simulate(scenario, nodes=3, drives=1)


def test_a_damaged_part_names_its_upload() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        new, body = NewObjectMetadata(), BytesBody(make_data(600_000))
        info = await world.on(1, lambda o, d: o.create_upload("bucket", "k", new, deadline=d))
        upload = "bucket", "k", info.upload_id
        await world.on(1, lambda o, d: o.upload_part(*upload, 1, body, deadline=d))
        await asyncio.sleep(1)
        corrupt_file(world.disk(0))
        scrubber = world.node(1).maintenance.scrubber
        scrubber.request_scrub()
        await at(world, 1, scrubber.run_once())
        await asyncio.sleep(1)
        (found,) = describe_page(await fetch_page(world), None).objects
        assert f"abort-upload {info.upload_id}`" in found.remedy
        await world.on(1, lambda o, d: o.abort_upload(*upload, deadline=d))
        await asyncio.sleep(5)
        assert await list_keys(world) == []

    simulate(scenario, nodes=1, drives=1)
