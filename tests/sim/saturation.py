"""Faults that make healthy parts of a simulated cluster slow: drives, the network and CPUs.

Each is a context manager, and the fault ends with its block.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import random
from collections.abc import Iterator, Sequence

from tests.sim.device import DeviceModel
from tests.sim.drive import SimDrive
from tests.sim.loop import SimProcess
from tests.sim.world import SimMachine, SimulatedCluster


def list_drives(world: SimulatedCluster) -> list[SimDrive]:
    return list(world.room.drives.values())


@contextlib.contextmanager
def limit_drives(drives: Sequence[SimDrive], model: DeviceModel) -> Iterator[None]:
    devices = [drive.disk.device for drive in drives]
    for device in devices:
        device.model = model
    try:
        yield
    finally:
        for device in devices:
            device.model = None


@contextlib.contextmanager
def freeze_file_systems(drives: Sequence[SimDrive], stagger_s: float = 0.0) -> Iterator[None]:
    """Freezes the drives one after another, `stagger_s` apart, and thaws them in the same way."""
    loop = asyncio.get_running_loop()
    devices = [drive.disk.device for drive in drives]
    for number, device in enumerate(devices):
        loop.call_later(number * stagger_s, device.freeze)
    try:
        yield
    finally:
        for number, device in enumerate(devices):
            loop.call_later(number * stagger_s, device.thaw)


@contextlib.contextmanager
def hang_drive(drive: SimDrive) -> Iterator[None]:
    device = drive.disk.device
    device.hang()
    try:
        yield
    finally:
        device.thaw()


@contextlib.contextmanager
def slow_network(
    world: SimulatedCluster, *, bits_per_s: float = math.inf, delay_s: float = 0.0
) -> Iterator[None]:
    """Limits what each node sends to its peers, and delays each direction of every link by `delay_s`."""
    network = world.network
    for uplink in network.uplinks.values():
        uplink.bytes_per_s = bits_per_s / 8
    links = list(itertools.permutations(world.names, 2)) if delay_s else []
    network.clog.update(dict.fromkeys(links, delay_s))
    try:
        yield
    finally:
        for uplink in network.uplinks.values():
            uplink.bytes_per_s = math.inf
        for link in links:
            network.clog.pop(link, None)


@contextlib.contextmanager
def starve_cpus(world: SimulatedCluster, longest_pause_s: float = 3.0) -> Iterator[None]:
    """Lets each machine run for only about a tenth of the time, with irregular pauses."""
    rng = random.Random(world.rng.randbytes(16))
    tasks = [
        world.proc.spawn(_starve_machine(box, rng, longest_pause_s)) for box in world.boxes.values()
    ]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()


async def _starve_machine(box: SimMachine, rng: random.Random, longest_pause_s: float) -> None:
    """Pauses all processes briefly, as a CPU quota does. Now and then, some of them wait much longer."""
    while True:
        await _pause(_list_processes(box), rng.uniform(0.02, 0.25))
        await asyncio.sleep(rng.uniform(0.005, 0.03))
        if rng.random() < 0.04:
            share = rng.choice((0.5, 1.0))
            unlucky = [proc for proc in _list_processes(box) if rng.random() < share]
            await _pause(unlucky, rng.uniform(0.2, 1.0) * longest_pause_s)
            await asyncio.sleep(0.03)


def _list_processes(box: SimMachine) -> list[SimProcess]:
    drives = [drive.process.proc for drive in box.drives if drive.process is not None]
    return [*([box.proc] if box.proc is not None else []), *box.workers, *drives]


async def _pause(processes: Sequence[SimProcess], seconds: float) -> None:
    for proc in processes:
        proc.preempt()
    try:
        await asyncio.sleep(seconds)
    finally:
        for proc in processes:
            proc.reschedule()
