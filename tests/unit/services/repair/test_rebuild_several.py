"""Tests of rebuilding several drives of one erasure set at the same time."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import Unavailable, Undecided
from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_drive import MemoryDisk

SMALL, LARGE = 3_000, 2 * MIB + 77


async def replace(world: InProcessCluster, count: int) -> None:
    """Replaces the last `count` drives with empty ones."""
    lost = [divmod(number, 4) for number in range(16 - count, 16)]
    nodes = sorted({node for node, _ in lost})
    for node in nodes:
        world.power_off(node + 1)
    await world.detect_failures()
    for node, drive in lost:
        world.disks[world.names[node]][drive] = MemoryDisk(bytes((node, drive)) * 8, replaced=True)
    for node in nodes:
        await world.replace(node + 1, 3)  # every such node's last drive is replaced


async def rebuild(world: InProcessCluster, turns: int = 2) -> None:
    for _ in range(turns):
        for node in world.up():
            await world.spawn(node.process, node.maintenance.rebuilder.run_once())
        await asyncio.sleep(3.5)  # until the next drive check
        for node in world.up():
            world.run_in(node.process, node.maintenance.publish_heartbeat_values)


def count_rebuilding(world: InProcessCluster) -> int:
    return sum(drive.catalog.rebuilding for node in world.up() for drive in node.drives)


@pytest.mark.parametrize("count", [2, 7])
def test_drives_are_rebuilt_while_a_write_quorum_remains(count: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("small", make_data(SMALL))
        await world.put("large", make_data(LARGE))
        await world.repair()
        await replace(world, count)
        assert count_rebuilding(world) == count
        assert await world.get("small") == make_data(SMALL)
        await world.put("new", make_data(SMALL, 2))
        await rebuild(world)
        assert not count_rebuilding(world)
        await world.repair()
        assert (await world.census()).is_healthy
        assert await world.get("large", at=4) == make_data(LARGE)

    simulate(scenario)


def test_set_below_write_quorum_is_read_only_until_rebuilt() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("small", make_data(SMALL))
        await world.put("large", make_data(LARGE))
        await world.repair()
        await replace(world, 8)
        assert await world.get("small") == make_data(SMALL)
        assert await world.get("large") == make_data(LARGE)
        with pytest.raises(Unavailable):
            await world.put("new", make_data(SMALL, 2))
        await rebuild(world)
        assert not count_rebuilding(world)
        await world.put("new", make_data(SMALL, 2))
        world.power_off(1)
        world.power_off(2)
        await world.detect_failures()
        assert await world.get("small", at=3) == make_data(SMALL)
        assert await world.get("large", at=4) == make_data(LARGE)

    simulate(scenario)


async def half_written(world: InProcessCluster, name: str, holders: int) -> None:
    """Leaves a newer version in doubt on the first `holders` drives, and fences it on the others."""
    node = world.node(1)
    view, key = node.engine.cluster.views[0], f"bucket\0{name}".encode()
    deadline = world.clock.monotonic() + 9
    found = await world.spawn(
        node.process,
        node.engine.data_path.repairer.find_current_version(view, key, deadline=deadline),
    )
    assert found.record is not None
    base = found.record.epoch
    late = records.replace(
        found.record, epoch=ep.make_epoch(ep.epoch_number(base) + 1, bytes(15) + b"\7"), base=base
    )
    shards = node.engine.data_path.repairer.rebuild_inline_shards(found, range(view.n))
    asked: dict[int, drive_ops.DriveOp] = {
        slot: drive_ops.Commit(key, records.encode(late), shards[slot], view.number)
        for slot in range(holders)
    }
    fence = drive_ops.Fence(key, ep.make_epoch(ep.epoch_number(base) + 2, bytes(16)))
    asked |= dict.fromkeys(range(holders, view.n), fence)
    await world.spawn(
        node.process, node.engine.data_path.repairer.run_one_op_per_slot(view, asked, deadline)
    )


@pytest.mark.parametrize(
    ("replaced", "holders", "known"),
    [(1, 7, True), (1, 8, False), (2, 6, True), (2, 7, False), (2, 8, False)],
)
def test_write_that_lost_drives_may_have_committed_is_kept_if_readable(
    replaced: int, holders: int, known: bool
) -> None:
    """A write quorum is 9 of 16, so the lost drives may have completed it."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SMALL, 1))
        await world.put("other", make_data(SMALL, 2))
        await world.repair()
        before = await world.on(1, lambda o, d: o.head("bucket", "k", deadline=d))
        await half_written(world, "k", holders)
        await replace(world, replaced)
        if known:
            assert await world.get("k") == make_data(SMALL, 1)
        else:
            with pytest.raises(Undecided):
                await world.get("k")
        await rebuild(world)
        assert not count_rebuilding(world)
        assert await world.get("k", at=4) == make_data(SMALL, 1)
        after = await world.on(4, lambda o, d: o.head("bucket", "k", deadline=d))
        assert (after.epoch > before.epoch) == (holders >= 8)
        assert await world.get("other", at=4) == make_data(SMALL, 2)
        await world.put("k", make_data(SMALL, 3))
        assert await world.get("k", at=4) == make_data(SMALL, 3)

    simulate(scenario)


def test_reads_do_not_ask_a_node_that_is_rebuilding() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("small", make_data(SMALL))
        await world.repair()
        world.power_off(2)
        await world.detect_failures()
        await world.replace(2, 0)
        for _ in range(2):  # the second round acts on the heartbeats of the first
            for node in world.up():
                world.run_in(node.process, node.maintenance.publish_heartbeat_values)
            await asyncio.sleep(1)
        assert count_rebuilding(world) == 1
        assert await world.get("small") == make_data(SMALL)
        asked: set[str] = set()
        world.on_send = lambda sender, target, _: asked.add(target)
        assert await world.get("small") == make_data(SMALL)
        assert asked - {world.names[0]} == {world.names[2]}

    simulate(scenario)
