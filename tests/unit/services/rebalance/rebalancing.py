"""Moves objects between the pools of an in-process cluster."""

from __future__ import annotations

import asyncio

from node.base.limits import MOVE_GRACE_S
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster

TWO_POOLS = {"nodes": 4, "drives": 2, "pools": (2, 2)}


async def move(world: InProcessCluster, timeout_s: float = 900.0) -> None:
    """Runs the rebalancer on every node until the rebalance has finished."""
    async with asyncio.timeout(timeout_s):
        while world.former_weights is not None:
            for node in world.up():
                await world.spawn(node.process, node.maintenance.resolver.run_once())
                await world.spawn(node.process, node.maintenance.rebalancer.run_once())
                world.run_in(node.process, node.maintenance.publish_heartbeat_values)
            await asyncio.sleep(MOVE_GRACE_S / 4)


def live_keys(world: InProcessCluster, pool: int) -> set[str]:
    """Returns the keys whose newest version is an object on some drive of the pool."""
    found = set()
    for erasure_set in world.topology(world.names[0]).sets:
        if erasure_set.pool != pool:
            continue
        for slot in erasure_set.slots:
            engine = world.disk_of(slot.slot_id).engine
            for row, value in engine.scan(
                row_format.REGISTER, row_format.prefix_upper_bound(row_format.REGISTER)
            ):
                entries = row_format.decode_register(row, value).entries
                bucket, key = records.split_catalog_key(row[1:])
                kinds = [records.decode(entry.record).kind for entry in entries]
                if bucket == "bucket" and kinds[-1:] == [RecordKind.OBJECT]:
                    found.add(key)
    return found
