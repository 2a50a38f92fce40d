"""Corrupts or withholds shards, and checks for leaked buffers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from node.base.limits import MIB
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data
from tests.fakes.memory_drive import MemoryDisk


def corrupt_file(disk: MemoryDisk, at: int = -5) -> None:
    (data,) = disk.files.values()
    data[at] ^= 0x40


def corrupt_inline(world: InProcessCluster, disk: MemoryDisk, key: str) -> None:
    """Flips a bit of an inline shard and keeps the row's checksum valid."""
    name = b"bucket\0" + key.encode()
    row = row_format.REGISTER + name
    old = row_format.decode_register(row, disk.engine.get(row) or b"")
    entry = old.entries[-1]
    shard = bytearray(entry.shard)
    shard[-1] ^= 1
    fresh = row_format.RegisterRow(
        old.highest, (row_format.EntryRow(entry.epoch, entry.base, entry.record, bytes(shard)),)
    )
    disk.engine.write({row: row_format.encode(row, fresh)}, {})
    disk.engine.sync_wal()


async def no_buffer_is_held(world: InProcessCluster) -> None:
    await asyncio.sleep(30)
    for node in world.up():
        assert node.arena.free_bytes == node.arena.size_bytes, node.name


async def upload_parts_that_were_missed(
    world: InProcessCluster, offline_nodes: Sequence[int]
) -> tuple[str, tuple[CompletedPart, ...]]:
    """Uploads one part while each of these nodes is offline. Returns the upload id and the parts."""
    info = await world.on(
        1, lambda o, d: o.create_upload("bucket", "big", NewObjectMetadata(), deadline=d)
    )
    chosen = []
    for number, offline in enumerate(offline_nodes, start=1):
        world.power_off(offline)
        await world.detect_failures()
        part = await world.on(
            offline % 4 + 1,
            lambda o, d, n=number: o.upload_part(
                "bucket", "big", info.upload_id, n, BytesBody(make_data(5 * MIB, n)), deadline=d
            ),
        )
        chosen.append(CompletedPart(number=number, etag=part.etag))
        await world.power_on(offline)
        await world.detect_failures()
    return info.upload_id, tuple(chosen)
