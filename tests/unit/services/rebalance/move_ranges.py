"""Runs single ranges of a move, and counts shards without the product's lookups."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from erasure.frame import verify_inline
from node.base.protocol import record as records
from node.services.rebalance import key_mover
from node.storage_engine.errors import DriveError
from tests.fakes.in_process_cluster import InProcessCluster, make_data
from tests.fakes.memory_drive import MemoryDisk, check_frames
from tests.fakes.mixed_pools import MixedPools


async def put_small_keys(world: InProcessCluster, count: int) -> dict[str, bytes]:
    data = {f"k{number}": make_data(1000 + number, number) for number in range(count)}
    for key, value in data.items():
        await world.put(key, value)
    await asyncio.sleep(2)  # until the commit flags are durable
    return data


def seal_move(world: MixedPools) -> None:
    """Starts a move to the second set, and seals the earlier placements."""
    world.set_weights(0, 1)
    world.sealed = world.revision
    world.publish_topology()


async def move_range(world: InProcessCluster, deleter: int = 1) -> None:
    """Copies the bucket's keys out of the first set and deletes them there. It must run in node 1."""
    copy, delete = (
        world.node(number).engine.scheduler.executor.handlers["rebalance"]
        for number in (1, deleter)
    )
    request = key_mover.MoveRequest(world.revision, 0, 0.0, b"bucket", None, 500)
    moved = key_mover.decode_move_result(await copy(key_mover.encode(request))).moved
    await asyncio.sleep(0.1)
    deletion = key_mover.encode(key_mover.DeleteRequest(world.revision, 0, moved))
    await world.spawn(world.node(deleter).process, delete(deletion))


def list_intact_shards(world: MixedPools, pool: int, key: str) -> list[tuple[MemoryDisk, bytes]]:
    """Reads the disks directly. Returns the disk and data id of each intact shard of a key's newest version."""
    catalogs = {drive.disk: drive.catalog for node in world.up() for drive in node.drives}
    name, found = records.catalog_key("bucket", key), []
    for disk in world.list_disks(pool):
        for entry in catalogs[disk].load_key_state(name).entries[-1:]:
            record = records.decode(entry.payload.record)
            for data_id in (part.data_id for part in record.parts):
                if record.inline:
                    shard = catalogs[disk].read_inline_shard(name, entry)
                    if any(verify_inline(shard, data_id=data_id, shard=s) for s in range(record.n)):
                        found.append((disk, data_id))
                elif data_id in disk.files:
                    with suppress(DriveError):
                        check_frames(bytes(disk.files[data_id]), data_id)
                        found.append((disk, data_id))
    return found
