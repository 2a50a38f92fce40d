"""Creates and counts tombstones, and runs their collector."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from node.base.errors import NoSuchKey, QuorumLost
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, COLLECT_STRAY_S
from node.base.protocol import record as records
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import FakeNode, InProcessCluster, make_data
from tests.fakes.memory_drive import MemoryDisk


async def run_collector(world: InProcessCluster, *numbers: int) -> None:
    """Runs the collector concurrently on these nodes (default: all online). A lost quorum is ignored."""
    nodes = [world.node(number) for number in numbers] or world.up()

    async def one(node: FakeNode) -> None:
        with contextlib.suppress(QuorumLost):
            await node.maintenance.collector.run_once()

    tasks = [world.spawn(node.process, one(node)) for node in nodes]
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


async def collect(world: InProcessCluster, *numbers: int) -> None:
    """Collects the old tombstones: one run before their grace period has ended, and one after it."""
    await run_collector(world, *numbers)
    await asyncio.sleep(COLLECT_GRACE_S + 1)
    await run_collector(world, *numbers)


async def collect_all(world: InProcessCluster) -> None:
    """Collects all tombstones, including strays that only some drives still have."""
    await asyncio.sleep(COLLECT_STRAY_S)
    await collect(world)
    assert sum(tombstones(world)) == 0, tombstones(world)


def count_tombstones(disk: MemoryDisk) -> int:
    """Counts the registers that hold a tombstone."""
    return sum(
        any(
            records.decode(entry.record).kind == records.RecordKind.TOMBSTONE
            for entry in row_format.decode_register(row, value).entries
        )
        for row, value in disk.engine.scan(
            row_format.REGISTER, row_format.prefix_upper_bound(row_format.REGISTER)
        )
    )


def tombstones(world: InProcessCluster) -> list[int]:
    """Returns the tombstone count of each drive."""
    return [count_tombstones(disk) for disk in world.all_disks()]


async def repaired(world: InProcessCluster) -> None:
    """Repairs until every node has seen empty queues."""
    await world.repair()
    for node in world.up():
        await world.spawn(node.process, node.maintenance.repairs.run_once())


async def deleted(world: InProcessCluster, *keys: str) -> None:
    for key in keys:
        await world.put(key, make_data(3_000))
        await world.delete(key)
    await asyncio.sleep(COLLECT_AFTER_S + 5)


async def absent(world: InProcessCluster, *keys: str) -> None:
    for node in world.up():
        number = world.names.index(node.name) + 1
        for key in keys:
            with pytest.raises(NoSuchKey):
                await world.get(key, at=number)
        assert await world.keys(at=number) == []


KEYS = tuple(f"k{number}" for number in range(12))
