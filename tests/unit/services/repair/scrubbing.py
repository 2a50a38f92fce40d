"""Runs the scrubbers of an in-process cluster."""

from __future__ import annotations

import asyncio

from node.base.limits import DRIVE_STATE_CHECK_S, SCRUB_EVERY_S
from node.base.protocol import drive_ops
from tests.fakes.in_process_cluster import InProcessCluster


async def register_drives(world: InProcessCluster) -> None:
    """Lets the scrubber register every drive. The first pass is due SCRUB_EVERY_S later."""
    await asyncio.sleep(DRIVE_STATE_CHECK_S + 1)
    await scrub(world)


async def make_due(world: InProcessCluster) -> None:
    """Backdates the last pass so that the next is due."""
    for node in world.up():
        for drive in node.drives:
            scrubber = node.maintenance.scrubber
            state = drive.catalog.scrub
            past = drive_ops.ScrubState(finished_s=state.finished_s - SCRUB_EVERY_S - 1)
            drive.catalog.scrub = past
            scrubber.states[drive.disk.drive_id] = past


async def scrub(world: InProcessCluster, *numbers: int) -> None:
    nodes = [world.node(number) for number in numbers] or world.up()
    for node in nodes:
        await world.spawn(node.process, node.maintenance.scrubber.run_once())
