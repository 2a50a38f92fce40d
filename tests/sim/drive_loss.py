"""The last phase of a run on a small layout: as many drives as the parity allows fail under load and are replaced."""

from __future__ import annotations

import asyncio
import errno
import os
from random import Random
from typing import TYPE_CHECKING

from node.cluster.quorum.cluster import LASTING_FAILURE_S
from tests.sim.faults import FaultInjector, power_off_all_nodes

if TYPE_CHECKING:
    from tests.sim.drive import SimDrive
    from tests.sim.scenario import Workload

DETECTED_S = 20.0  # until failed drives are known, and restarted nodes serve


async def lose_and_replace_drives(work: Workload) -> None:
    world, layout = work.world, work.plan.layout
    faults = FaultInjector(world, Random(f"{world.seed}/drive loss"))
    rng = faults.rng
    places = rng.sample(layout.places, layout.parity)
    drives = [world.boxes[number].drives[index] for number, index in places]
    async with work.run_clients("failure"):
        await faults.pause(0.5, 1)
        for drive in drives:
            faults.note("lost drive", drive.path)
            fail_drive(drive, hangs=rng.random() < 0.3)
        await faults.pause(1, 3)
    if rng.random() < 0.5:
        await power_off_all_nodes(faults)
    await asyncio.sleep(DETECTED_S)
    # Decision 0045 explains why a key of a larger cluster may have to wait for the replacement.
    waits = layout.nodes > 1 and len(layout.places) == 2 and world.seed % 2 == 0
    await asyncio.sleep(LASTING_FAILURE_S * waits)
    if layout.nodes == 1 or waits:
        await work.read_everything("without the lost drives")
    async with work.run_clients("replacement"):
        await faults.pause(0, 1)
        for (number, _), drive in zip(places, drives, strict=True):
            faults.cut_power(number)
            drive.wipe()
            faults.restore_power(number)
            await faults.pause(0, 5)
        if rng.random() < 0.5:
            await power_off_all_nodes(faults)
        await faults.pause(2, 4)


def fail_drive(drive: SimDrive, *, hangs: bool) -> None:
    def fail(_operation: str, path: str) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO), path)

    drive.disk.before = fail
    if hangs and drive.process is not None:
        drive.process.proc.freeze()
