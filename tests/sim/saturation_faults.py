"""Keeps a random run saturated, one fault after another, while the usual nemeses continue beside it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from tests.sim.device import HARD_DISK, THROTTLED, DeviceModel
from tests.sim.drive import SimDrive
from tests.sim.faults import FaultInjector
from tests.sim.saturation import (
    freeze_file_systems,
    limit_drives,
    list_drives,
    slow_network,
    starve_cpus,
)

Fault = contextlib.AbstractContextManager[None]

_CRAWLING = DeviceModel(
    bytes_per_s=200_000, iops=10
)  # saturated even by a run's few small requests


def _choose_drives(faults: FaultInjector) -> list[SimDrive]:
    """Returns all drives, or a random subset that may or may not leave a quorum."""
    drives = list_drives(faults.world)
    count = len(drives) if faults.rng.random() < 0.6 else faults.rng.randrange(1, len(drives))
    return faults.rng.sample(drives, count)


def _limit_drives(faults: FaultInjector) -> Fault:
    model = faults.rng.choice((THROTTLED, HARD_DISK, _CRAWLING, _CRAWLING))
    return limit_drives(_choose_drives(faults), model)


def _freeze_file_systems(faults: FaultInjector) -> Fault:
    return freeze_file_systems(_choose_drives(faults), faults.rng.choice((0.0, 0.001, 0.1)))


def _limit_bandwidth(faults: FaultInjector) -> Fault:
    return slow_network(faults.world, bits_per_s=faults.rng.choice((1e6, 3e6, 10e6)))


def _add_latency(faults: FaultInjector) -> Fault:
    return slow_network(faults.world, delay_s=faults.rng.choice((0.2, 0.6, 1.5)))


def _starve_cpus(faults: FaultInjector) -> Fault:
    return starve_cpus(faults.world, faults.rng.choice((1.0, 3.0, 6.0)))


_FAULTS: dict[str, Callable[[FaultInjector], Fault]] = {
    "saturated drives": _limit_drives,
    "frozen file systems": _freeze_file_systems,
    "low bandwidth": _limit_bandwidth,
    "high latency": _add_latency,
    "starved CPUs": _starve_cpus,
}


async def saturate(faults: FaultInjector) -> None:
    """Runs until it is cancelled. A fault may outlast the lock lease, a write attempt and the stall timeout."""
    while True:
        await faults.pause(0.5, 3)
        name = faults.rng.choice(list(_FAULTS))
        faults.note(name, "begins")
        with _FAULTS[name](faults):
            await faults.pause(3, 20)
            if faults.rng.random() < 0.4:
                await _cut_power_briefly(faults)


async def _cut_power_briefly(faults: FaultInjector) -> None:
    """Cuts the power of one node or all, while queues are full of unsynced writes."""
    numbers = list(faults.world.boxes) if faults.rng.random() < 0.4 else [faults.node()]
    for number in numbers:
        faults.cut_power(number)
    await faults.pause(0.1, 2)
    for number in numbers:
        faults.restore_power(number)
