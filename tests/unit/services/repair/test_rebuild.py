"""Tests that a rebuild restores the shards and fences of a replaced drive."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import DataCorrupt
from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.dispatcher import DriveDispatcher
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_drive import MemoryDisk
from tests.unit.services.objects.shard_faults import corrupt_file, corrupt_inline

SMALL, LARGE = 3_000, 2 * MIB + 77
NODE, DRIVE = 4, 1


async def replace(world: InProcessCluster) -> MemoryDisk:
    world.power_off(NODE)
    await world.detect_failures()
    return await world.replace(NODE, DRIVE)


async def rebuild(world: InProcessCluster, turns: int = 1) -> None:
    node = world.node(NODE)
    for _ in range(turns):
        await world.spawn(node.process, node.maintenance.rebuilder.run_once())
        await asyncio.sleep(3.0)
        world.run_in(node.process, node.maintenance.publish_heartbeat_values)


def is_rebuilding(world: InProcessCluster) -> bool:
    return world.node(NODE).drives[DRIVE].catalog.rebuilding


def registers(disk: MemoryDisk) -> dict[bytes, bytes]:
    found = disk.engine.scan(
        row_format.REGISTER, row_format.prefix_upper_bound(row_format.REGISTER)
    )
    return {row[1:]: row_format.decode_register(row, value).highest for row, value in found}


def test_replaced_drive_is_rebuilt_during_writes() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(6):
            await world.put(f"k{number}", make_data(LARGE if number % 3 == 0 else SMALL, number))
        await world.put("gone", make_data(SMALL))
        await world.delete("gone")
        await world.repair()
        before = registers(world.disks[world.names[NODE - 1]][DRIVE])
        fresh = await replace(world)
        assert is_rebuilding(world) and not registers(fresh)
        writing = asyncio.ensure_future(world.put("k1", make_data(SMALL, 99)))
        await rebuild(world, 2)
        await writing
        assert not is_rebuilding(world)
        await world.put("k9", make_data(SMALL, 9))
        await world.repair()
        assert (await world.census()).is_healthy
        after = registers(fresh)
        assert before.keys() <= after.keys()
        assert all(after[key] >= highest for key, highest in before.items()), "no fence was lowered"
        # With two other nodes offline, reads need the rebuilt shards.
        world.power_off(1)
        world.power_off(2)
        await world.detect_failures()
        assert await world.get("k0", at=NODE) == make_data(LARGE, 0)
        assert await world.get("k1", at=NODE) == make_data(SMALL, 99)

    simulate(scenario)


def test_commit_from_before_the_replacement_is_refused() -> None:
    """This is the model's shortest counterexample: the lost vote and a late commit would form a false quorum."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SMALL, 1))
        await world.repair()
        key = b"bucket\0k"
        view = world.node(1).engine.cluster.views[0]
        held = await world.spawn(
            world.node(1).process,
            world.node(1).engine.data_path.repairer.find_current_version(
                view, key, deadline=world.clock.monotonic() + 9
            ),
        )
        base = held.record.epoch
        late = records.replace(
            held.record,
            epoch=ep.make_epoch(ep.epoch_number(base) + 1, bytes(15) + b"\7"),
            base=base,
        )
        await replace(world)
        await rebuild(world, 2)
        assert not is_rebuilding(world)
        for number in (1, 2, 3):
            node = world.node(number)
            for slot in view.by_node[node.name].slots:
                reply = await world.spawn(
                    node.process,
                    refused(node.dispatcher, view.slot_ids[slot], key, records.encode(late)),
                )
                assert reply == DriveFault.OLD_VIEW
        assert await world.get("k") == make_data(SMALL, 1)
        await world.put("k", make_data(SMALL, 2))  # writes in the new view succeed
        assert await world.get("k", at=3) == make_data(SMALL, 2)

    simulate(scenario)


async def refused(dispatcher: DriveDispatcher, drive_id: bytes, key: bytes, record: bytes) -> str:
    """Returns a drive's fault for a commit that was sent before the replacement."""
    deadline = asyncio.get_running_loop().time() + 9
    reply = drive_ops.decode_reply(
        await dispatcher.submit_op(
            drive_id, drive_ops.Commit(key, record, b"s", 0), deadline=deadline
        )
    )
    assert isinstance(reply, drive_ops.Failed), reply
    return reply.fault


def test_fences_without_objects_are_rebuilt() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        node = world.node(1)
        view = node.engine.cluster.views[0]
        highest = ep.make_epoch(7, bytes(16))
        fence = drive_ops.Fence(b"bucket\0never", highest)
        await world.spawn(
            node.process,
            node.engine.data_path.repairer.run_one_op_per_slot(
                view, dict.fromkeys(range(view.n), fence), world.clock.monotonic() + 9
            ),
        )
        await world.spawn(
            node.process,
            node.engine.data_path.repairer.run_one_op_per_slot(
                view,
                dict.fromkeys(range(view.n), drive_ops.BucketFence("dropped", 3)),
                world.clock.monotonic() + 9,
            ),
        )
        fresh = await replace(world)
        await rebuild(world, 2)
        assert not is_rebuilding(world)
        assert registers(fresh)[b"bucket\0never"] == highest
        assert world.node(NODE).drives[DRIVE].catalog.load_bucket_fence(b"dropped") == 3

    simulate(scenario)


def test_rebuild_waits_for_write_quorum_and_for_the_new_view() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SMALL))
        await world.repair()
        await replace(world)
        node = world.node(NODE)
        published = dict(world.node(2).membership.propagated)
        world.node(2).membership.propagated["view"] = 0
        await rebuild(world)
        assert "does not know" in next(iter(node.maintenance.rebuilder.rebuilds.values())).problem
        world.node(2).membership.propagated.update(published)
        world.power_off(1)
        world.power_off(2)
        await world.detect_failures()
        await rebuild(world)
        assert "no quorum" in next(iter(node.maintenance.rebuilder.rebuilds.values())).problem
        assert is_rebuilding(world)
        await world.power_on(1)
        await world.power_on(2)
        for each in world.up():
            world.run_in(
                each.process, lambda e=each: e.engine.apply_topology(world.topology(e.name), ())
            )
            world.run_in(each.process, each.maintenance.publish_heartbeat_values)
        await asyncio.sleep(1.0)
        await rebuild(world, 2)
        assert not is_rebuilding(world)

    simulate(scenario)


def test_failing_key_blocks_no_other_and_is_retried() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(5):
            await world.put(f"k{number}", make_data(SMALL, number))
        await world.repair()
        fresh = await replace(world)
        bad = b"bucket\0k2"
        fresh.refuse = lambda op: (
            DriveFault.IO if isinstance(op, drive_ops.Repair) and op.key == bad else None
        )
        await rebuild(world, 2)
        (walk,) = world.node(NODE).maintenance.rebuilder.rebuilds.values()
        assert is_rebuilding(world) and walk.ended and list(walk.failed_keys) == [bad]
        assert "bucket/k2" in walk.problem
        assert len(registers(fresh)) >= 5, "all others are there"
        counted = walk.keys
        fresh.refuse = lambda op: None
        await rebuild(world)
        assert not is_rebuilding(world) and walk.keys == counted, "no second scan"
        assert await world.get("k2", at=NODE) == make_data(SMALL, 2)

    simulate(scenario)


@pytest.mark.parametrize("together", [1, 10_000])
def test_lost_object_does_not_block_rebuild(together: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.progress.MAX_REBUILD_RETRY_KEYS", together)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key, size in (("small", SMALL), ("large", LARGE), ("kept", SMALL)):
            await world.put(key, make_data(size))
        await world.repair()
        for slot in range(9):
            corrupt_inline(world, world.disk(slot), "small")
            corrupt_file(world.disk(slot))
        fresh = await replace(world)
        await rebuild(world, 2)
        assert not is_rebuilding(world)
        assert {b"bucket\0small", b"bucket\0large"} <= registers(fresh).keys()
        for key in ("small", "large"):
            with pytest.raises(DataCorrupt):
                await world.get(key, at=NODE)
        census = await world.census()
        assert sorted(census.degraded_keys) == [b"bucket\0large", b"bucket\0small"]
        await world.delete("small")
        await world.put("large", make_data(SMALL))
        await world.repair()
        assert (await world.census()).is_healthy
        assert await world.keys() == ["kept", "large"]

    simulate(scenario)
