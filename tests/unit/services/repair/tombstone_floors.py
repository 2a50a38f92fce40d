"""Purges tombstones directly, to raise the floors of drives."""

from __future__ import annotations

import asyncio

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from tests.fakes.in_process_cluster import InProcessCluster


async def collect(world: InProcessCluster, key: str, slots: range = range(16)) -> None:
    """Collects a tombstone in these slots, after checking that it is every drive's only, committed entry."""
    name = b"bucket\0" + key.encode()
    view = world.node(1).engine.cluster.views[0]
    node = world.node(1)
    states = await world.spawn(
        node.process,
        node.engine.data_path.repairer.run_one_op_per_slot(
            view, {slot: drive_ops.Read(name) for slot in range(16)}, world.clock.monotonic() + 5
        ),
    )
    (epoch,) = {state.entries[-1].epoch for state in states.values()}
    assert all(len(state.entries) == 1 and state.entries[0].decided for state in states.values())
    ask = {slot: drive_ops.PurgeTombstones(((name, epoch),)) for slot in slots}
    await world.spawn(
        node.process,
        node.engine.data_path.repairer.run_one_op_per_slot(view, ask, world.clock.monotonic() + 5),
    )


async def raise_floor_above_missed_write(world: InProcessCluster, data: bytes) -> None:
    """Lets two drives miss the write of "k", and leaves repair paused."""
    for disk in world.disks[world.names[3]][:2]:
        disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
    await world.put("k", data)
    for disk in world.disks[world.names[3]]:
        disk.refuse = lambda op: None
    for node in world.up():
        node.engine.pause.set_cached_value(True)
    for number in range(5):
        await world.put("other", b"%d" % number)
    await world.delete("other")
    await asyncio.sleep(2)
    await collect(world, "other")
