"""Tests of tombstones and of the floor that a drive raises when it collects one."""

from __future__ import annotations

import pytest

from node.base.errors import NoSuchKey
from node.base.limits import MIB
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.repair.tombstone_floors import collect, raise_floor_above_missed_write


async def raise_floors(world: InProcessCluster, by: int) -> None:
    """Raises all floors by writing another key `by` times, deleting it and collecting its tombstone."""
    for number in range(by):
        await world.put("other", b"%d" % number)
    await world.delete("other")
    await world.repair()
    await collect(world, "other")


def test_returning_node_does_not_resurrect_deleted_keys() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key, size in (("small", 3_000), ("large", 2 * MIB)):
            await world.put(key, make_data(size))
        await world.repair()
        world.power_off(4)
        await world.detect_failures()
        for key in ("small", "large"):
            await world.delete(key)
        await world.power_on(4)
        for node in (4, 1):
            for key in ("small", "large"):
                with pytest.raises(NoSuchKey):
                    await world.get(key, at=node)
        assert await world.keys(at=4) == []
        await world.repair()
        assert not any(disk.files for disk in world.all_disks())

    simulate(scenario)


def test_keys_stay_usable_after_floors_rise() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"before")
        await raise_floors(world, 5)
        assert await world.get("k", at=3) == b"before"
        await world.put("k", b"after", at=2)
        await world.put("fresh", b"1", at=3)
        assert await world.get("k", at=4) == b"after"
        assert await world.get("fresh", at=1) == b"1"
        assert await world.keys(at=2) == ["fresh", "k"]
        await world.put("other", b"again", at=2)
        assert await world.get("other", at=3) == b"again"
        await world.delete("k")
        await world.delete("fresh")
        assert await world.keys(at=4) == ["other"]

    simulate(scenario)


@pytest.mark.parametrize("size", [3_000, 2 * MIB])
def test_repair_rewrites_live_key_below_floor(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await raise_floor_above_missed_write(world, make_data(size))
        assert (await world.census()).objects_by_shard_count[14] == 1
        for node in world.up():
            node.engine.pause.set_cached_value(False)
        await world.repair(rounds=5)  # the floor is 62 epochs higher
        census = await world.census()
        assert not census.degraded_keys, census
        for node in (1, 4):
            assert await world.get("k", at=node) == make_data(size)

    simulate(scenario)


def test_half_collected_tombstone_still_deletes() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(3_000))
        await world.delete("k")
        await world.repair()
        await collect(world, "k", range(8))
        for node in (1, 2, 3, 4):
            with pytest.raises(NoSuchKey):
                await world.get("k", at=node)
            assert await world.keys(at=node) == []
        await world.put("k", b"again", at=2)
        for node in (1, 2, 3, 4):
            assert await world.get("k", at=node) == b"again"
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario)
