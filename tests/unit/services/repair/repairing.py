"""Removes catalog rows and checks that repair restores them."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from node.base.protocol import drive_ops
from node.services.repair.scan.report import RedundancyReport
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster


async def at(world: InProcessCluster, number: int, work: Coroutine[Any, Any, Any]) -> Any:
    return await world.spawn(world.node(number).process, work)


def lose_row(world: InProcessCluster, slot: int, key: bytes) -> None:
    """Deletes a key's row, as on a drive that ignored a sync."""
    disk = world.disk(slot)
    disk.engine.write({row_format.REGISTER + key: None}, {})
    disk.engine.sync_wal()


async def repair_and_check(world: InProcessCluster, turns: int) -> RedundancyReport | None:
    """Runs repair and the completion check on every node. Returns node 1's last redundancy report."""
    for _ in range(turns):
        for node in world.up():
            await world.spawn(node.process, node.maintenance.repairs.run_once())
            until = world.clock.monotonic() + 30
            await world.spawn(node.process, node.maintenance.completion_check.run_once(until))
        await asyncio.sleep(5.0)
    return world.node(1).maintenance.redundancy_scanner.last


async def count_scrub_faults(world: InProcessCluster) -> int:
    faults: list[str] = []
    for node in world.up():
        scrubber, node.metrics.count_scrub_fault = node.maintenance.scrubber, faults.append
        for drive in node.drives:
            overdue = drive_ops.ScrubState(finished_s=1.0)
            drive.catalog.scrub = scrubber.states[drive.disk.drive_id] = overdue
        await world.spawn(node.process, scrubber.run_once())
    return len(faults)
