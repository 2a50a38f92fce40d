"""Tests of `revise`, which writes a new record over the same data to change tags, ACLs and similar metadata."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import CodedError, NoSuchKey
from node.base.limits import MIB
from node.base.model.objects import NewObjectMetadata
from node.base.protocol.record import Record, replace
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate

SIZES = (0, 10, 200_000, 3 * MIB + 17)


async def tag(world: InProcessCluster, key: str, name: str, *, at: int = 1) -> Record:
    """Adds a tag."""
    return await world.on(
        at,
        lambda o, d: o.update_metadata(
            "bucket", key, lambda r: replace(r, tags={**r.tags, name: str(at)}), deadline=d
        ),
    )


async def tags(world: InProcessCluster, key: str, *, at: int = 1) -> dict[str, str]:
    record = await world.on(at, lambda o, d: o.head("bucket", key, deadline=d))
    return record.tags


def test_revise_changes_metadata_and_keeps_data() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for size in SIZES:
            key, data = f"k{size}", make_data(size)
            before = await world.on(
                1,
                lambda o, d, key=key, data=data: o.put(
                    "bucket", key, BytesBody(data), NewObjectMetadata(tags={"a": "0"}), deadline=d
                ),
            )
            after = await tag(world, key, "b", at=2)
            assert (after.etag, after.mtime_ns) == (before.etag, before.mtime_ns)
            for node in (1, 2, 3, 4):
                assert await world.get(key, at=node) == data
                assert await tags(world, key, at=node) == {"a": "0", "b": "2"}
        await world.repair()  # drops the old records and their references to the shard files
        assert not (await world.census()).degraded_keys
        for size in SIZES:
            assert await world.get(f"k{size}", at=3) == make_data(size)
            await world.delete(f"k{size}")
        await world.repair()
        assert not any(disk.files for disk in world.all_disks())

    simulate(scenario)


def test_concurrent_revisions_all_apply() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(2 * MIB))
        await asyncio.gather(*(tag(world, "k", f"t{at}", at=at) for at in (1, 2, 3, 4)))
        assert await tags(world, "k") == {f"t{at}": str(at) for at in (1, 2, 3, 4)}
        assert await world.get("k") == make_data(2 * MIB)

    simulate(scenario)


def test_concurrent_overwrite_is_not_undone() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        seen: list[str] = []

        async def overwrite_once(objects, deadline):  # type: ignore[no-untyped-def]
            def change(record: Record) -> Record:
                seen.append(record.etag)
                return replace(record, tags={"of": record.etag})

            find = world.node(1).engine.objects.reader.find

            async def find_then_lose(*arguments, **named):  # type: ignore[no-untyped-def]
                found = await find(*arguments, **named)
                if not seen:
                    await world.put("k", b"newer", at=2)
                return found

            world.node(1).engine.objects.reader.find = find_then_lose
            return await objects.update_metadata("bucket", "k", change, deadline=deadline)

        record = await world.on(1, overwrite_once)
        assert len(seen) == 2 and record.tags == {"of": seen[1]}
        assert await world.get("k", at=3) == b"newer"

    simulate(scenario)


def test_missing_key_or_failing_change_writes_nothing() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        with pytest.raises(NoSuchKey):
            await tag(world, "none", "a")
        await world.put("k", b"x")

        def refuse(record: Record) -> Record:
            raise CodedError("InvalidTag")

        with pytest.raises(CodedError):
            await world.on(1, lambda o, d: o.update_metadata("bucket", "k", refuse, deadline=d))
        assert await tags(world, "k") == {}

    simulate(scenario)


def test_missing_shards_are_rebuilt_to_reach_write_quorum() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(4)
        await world.detect_failures()
        await world.put("k", make_data(2 * MIB))
        await world.power_on(4)
        world.power_off(3)  # leaves k drives with the data, one short of a write quorum
        await world.detect_failures()
        await tag(world, "k", "a")
        for node in (1, 2, 4):
            assert await world.get("k", at=node) == make_data(2 * MIB)
            assert await tags(world, "k", at=node) == {"a": "1"}

    simulate(scenario, parity=8)
