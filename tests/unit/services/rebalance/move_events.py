"""Advances and disturbs the moves of an in-process cluster."""

from __future__ import annotations

import asyncio

from node.base.protocol.stub import STUB_SHARD
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.memory_drive import MemoryDisk, MemoryDrive
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.objects.shard_faults import corrupt_inline


def corrupt(world: MixedPools, key: str, shards: list[tuple[MemoryDisk, bytes]]) -> None:
    for disk, data_id in shards:
        if data_id in disk.files:
            disk.files[data_id][-5] ^= 1
        else:
            corrupt_inline(world, disk, key)


def list_stubs(world: InProcessCluster) -> list[tuple[MemoryDrive, bytes]]:
    """Reads the drives directly. Returns the drive and the key of each newest entry that has no data."""
    found = []
    for drive in (drive for node in world.up() for drive in node.drives):
        for row, _ in list(drive.catalog.scan_rows(row_format.REGISTER, b"")):
            for entry in drive.catalog.load_key_state(row[1:]).entries[-1:]:
                if drive.catalog.read_inline_shard(row[1:], entry) == STUB_SHARD:
                    found.append((drive, row[1:]))
    return found


async def publish_drive_states(world: MixedPools) -> None:
    await asyncio.sleep(30)
    world.publish_topology()
    await asyncio.sleep(1)


async def run_jobs(world: InProcessCluster) -> None:
    for node in world.up():
        if node.name not in world.uninformed:
            await world.spawn(node.process, node.maintenance.resolver.run_once())
            await world.spawn(node.process, node.maintenance.rebalancer.run_once())
        world.run_in(node.process, node.maintenance.publish_heartbeat_values)
    await asyncio.sleep(0.5)


async def finish_move(world: InProcessCluster, runs: int = 40) -> None:
    for _ in range(runs):
        if world.former_weights is not None:
            await run_jobs(world)
    assert world.former_weights is None, [n.maintenance.rebalancer.status for n in world.up()]
