"""Tests that busy or frozen drives slow clients down without failing them, and that one bad drive is still skipped."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import random
from functools import partial

import pytest

from node.base.limits import MIB
from tests.sim.device import HARD_DISK, THROTTLED, DeviceModel
from tests.sim.load import LARGE, SMALL, Load, parametrize_workers, run_with_load
from tests.sim.saturation import freeze_file_systems, hang_drive, limit_drives, list_drives
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system

NO_PROGRESS_S = 15.0
SKIP_S = 0.5  # what one hung drive or dead node may cost a request
HEALTHY_S = 0.05  # the longest request on a healthy simulated cluster
FULL = pytest.mark.full

# A 4 MiB upload writes a quarter as much per drive operation as a 64 MiB upload. At a quarter of the bandwidth, each
# operation takes as long.
SCALED_THROTTLED = dataclasses.replace(THROTTLED, bytes_per_s=THROTTLED.bytes_per_s / 4)
SCALED_HARD_DISK = dataclasses.replace(HARD_DISK, bytes_per_s=HARD_DISK.bytes_per_s / 4)


def count_queued_repairs(world: SimulatedCluster) -> int:
    """Returns the length of the longest repair queue."""
    catalogs = [drive.process.catalog for drive in list_drives(world) if drive.process]
    return max(catalog.queue_depth for catalog in catalogs if catalog is not None)


@pytest.mark.ci_cases("10 s with workers")
@pytest.mark.parametrize(
    ("seconds", "drives", "stagger_s", "workers"),
    [
        pytest.param(5.0, slice(None), 0.0, 1, id="5 s", marks=FULL),
        pytest.param(10.0, slice(None), 0.0, 1, id="10 s", marks=FULL),
        pytest.param(10.0, slice(None), 0.0, 2, id="10 s with workers"),
        pytest.param(5.0, slice(None), 0.1, 1, id="5 s staggered"),
        pytest.param(5.0, slice(0, 8), 0.0, 1, id="5 s on two nodes"),
        pytest.param(5.0, slice(0, None, 2), 0.0, 1, id="5 s on half of each node"),
    ],
)
def test_frozen_file_systems_fail_no_request(
    seconds: float, drives: slice, stagger_s: float, workers: int
) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        clients = asyncio.create_task(load.run_mixed(seconds + 3.0))
        await asyncio.sleep(1.0)
        with freeze_file_systems(list_drives(world)[drives], stagger_s):
            await asyncio.sleep(seconds)
        await clients
        load.assert_no_failures()
        assert max(result.seconds for result in load.results) > seconds / 2, "nothing had to wait"
        load.assert_faster_than(seconds + 4.0)
        await world.wait_healthy(60.0)

    run_with_load(scenario, workers)


@parametrize_workers(in_ci=1)
def test_requests_fail_after_15_s_without_progress_and_resume_after_the_thaw(workers: int) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        with freeze_file_systems(list_drives(world)):
            await asyncio.sleep(0.01)
            await asyncio.gather(*(load.put(body) for body in (SMALL, LARGE) * 4))
            wrong = [
                result
                for result in load.results
                if not result.failure.startswith("503")
                or not NO_PROGRESS_S - 1.0 <= result.seconds <= NO_PROGRESS_S + 3.0
            ]
            assert not wrong, f"expected a 503 after about 15 s, {load.describe(wrong)}"
            await asyncio.sleep(10.0)
            await load.put(SMALL)
            assert load.results[-1].failure.startswith("503")
            load.assert_faster_than(NO_PROGRESS_S + 3.0)
        await asyncio.sleep(5.0)
        load.results.clear()
        await load.run_mixed(1.0)
        load.assert_no_failures()
        await world.wait_healthy(60.0)

    run_with_load(scenario, workers)


@pytest.mark.parametrize(
    ("seed", "workers"),
    [
        pytest.param(seed, workers, marks=() if (seed, workers) == (1, 1) else FULL)
        for seed in range(1, 7)
        for workers in (1, 2)
    ],
)
def test_running_requests_fail_15_s_after_the_last_drive_froze(seed: int, workers: int) -> None:
    """A request that has spent the stall in a queue, or in its first attempt, must not wait once more."""

    async def scenario(world: SimulatedCluster, load: Load) -> None:
        rng, drives = random.Random(seed), list_drives(world)
        rng.shuffle(drives)
        freezing_s = rng.uniform(0.3, 2.0)
        clients = asyncio.gather(*(load.run_mixed(3.0, shared_key=False) for _ in range(2)))
        await asyncio.sleep(rng.uniform(0.3, 1.0))
        with freeze_file_systems(drives, freezing_s / len(drives)):
            await clients
        assert max(result.seconds for result in load.results) > NO_PROGRESS_S - 1.0
        load.assert_faster_than(freezing_s + NO_PROGRESS_S + 1.0)
        await world.wait_healthy(60.0)

    run_with_load(scenario, workers, seed)


@pytest.mark.ci_cases("throttled, 1 MiB, workers", "hard disk, 1 MiB")
@pytest.mark.parametrize(
    ("model", "size", "seconds", "workers"),
    [
        pytest.param(THROTTLED, MIB, 4.0, 1, id="throttled, 1 MiB", marks=FULL),
        pytest.param(THROTTLED, MIB, 4.0, 2, id="throttled, 1 MiB, workers"),
        pytest.param(SCALED_THROTTLED, 4 * MIB, 1.0, 1, id="throttled, large"),
        pytest.param(SCALED_THROTTLED, 4 * MIB, 1.0, 2, id="throttled, large, workers", marks=FULL),
        pytest.param(HARD_DISK, MIB, 0.6, 1, id="hard disk, 1 MiB"),
        pytest.param(SCALED_HARD_DISK, 4 * MIB, 1.0, 1, id="hard disk, large", marks=FULL),
    ],
)
def test_saturated_drives_slow_uploads_down(
    model: DeviceModel, size: int, seconds: float, workers: int
) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        drives, began = list_drives(world), world.now
        with limit_drives(drives, model):
            await load.run_uploads(bytes(size), seconds)
            elapsed_s = world.now - began
        load.assert_no_failures()
        load.assert_no_demotions()
        load.assert_faster_than(2.0, "small GET")
        busy = sum(drive.disk.device.busy_s for drive in drives) / len(drives) / elapsed_s
        assert busy > 0.75, f"the drives were busy for only {busy:.0%} of the time"
        await asyncio.sleep(1.0)
        uploads, repairs = len(load.select("PUT")), count_queued_repairs(world)
        assert repairs <= uploads / 10, f"{repairs} of {uploads} uploads need a repair"

    run_with_load(scenario, workers)


@parametrize_workers(in_ci=2)
def test_one_hung_drive_costs_a_request_at_most_half_a_second(workers: int) -> None:
    async def scenario(world: SimulatedCluster, load: Load) -> None:
        with hang_drive(world.drive(2, 1)):
            await load.run_mixed(7.0, pause_s=1.0, shared_key=False)
        load.assert_no_failures()
        load.assert_faster_than(SKIP_S + HEALTHY_S)

    run_with_load(scenario, workers)


@parametrize_workers(in_ci=1)
def test_one_dead_node_costs_a_request_at_most_half_a_second(workers: int) -> None:
    async def scenario(world: SimulatedCluster, _load: Load) -> None:
        load = Load(world, nodes=(1, 3, 4))
        world.power_off(2)
        await load.run_mixed(5.0, pause_s=1.0, shared_key=False)
        load.assert_no_failures()
        load.assert_faster_than(SKIP_S + HEALTHY_S)

    run_with_load(scenario, workers)


def test_one_hung_drive_among_saturated_drives_costs_at_most_their_delay() -> None:
    longest_s = {}
    delay_s = 4.4  # what the drives need for the first 32 uploads

    async def scenario(world: SimulatedCluster, load: Load, *, hangs: bool) -> None:
        hung = world.drive(2, 1)
        with limit_drives(list_drives(world), SCALED_THROTTLED):
            clients = asyncio.create_task(load.run_uploads(bytes(MIB), 12.0))
            await asyncio.sleep(2.0)
            with hang_drive(hung) if hangs else contextlib.nullcontext():
                await clients
        load.assert_no_failures()
        longest_s[hangs] = max(result.seconds for result in load.results)
        assert bool(load.demotions) is hangs
        assert all(hung.path in line for line in load.demotions), load.demotions

    for hangs in (False, True):
        run_with_load(partial(scenario, hangs=hangs))
    assert longest_s[True] <= longest_s[False] + delay_s
