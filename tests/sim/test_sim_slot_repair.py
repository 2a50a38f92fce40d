"""Rebuild, scrub and repair cover every slot of a drive, and are limited and reported for the drive as a whole."""

import asyncio
from functools import partial

import pytest

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from node.base.limits import SCRUB_EVERY_S
from node.cluster.drives.set_edits import set_plan
from node.cluster.layout.controller import is_changing
from tests.sim.object_requests import put
from tests.sim.world import simulate

pytestmark = pytest.mark.system
KEYS, SIZE = [f"key{number}" for number in range(24)], 20_000
SHARED = "/node4/disk1"


def plan_three_sets(layout):
    """Each set omits one of the first three nodes, so the fourth has a shard of every key."""
    ids = [drive.id for drive in layout.drives]
    sets = (
        PlannedSet(drives=(*ids[:at], *ids[at + 1 :]), parity=1, share=POINTS // divisor)
        for at, divisor in enumerate((2, 4, 4))
    )
    return set_plan(layout, tuple(sets))


def get_layout(world):
    return world.boxes[1].node.formation.bootstrap.cluster


def list_runs(world, job):
    return world.engine(4).scheduler.job(job).build_reports() if world.boxes[4].serving else []


async def set_paused(world, job, paused):
    controls = world.engine(1).scheduler.controls
    await world.on(1, controls.set_paused(job, paused, deadline=world.now + 30))
    for number in world.boxes:
        controls = world.engine(number).scheduler.controls
        await world.on(number, controls.refresh(deadline=world.now + 30))


async def write_keys(world):
    for key in KEYS:
        await put(world, 1, key, world.rng.randbytes(SIZE))


async def share_drives(world):
    await world.change_layout(plan_three_sets)
    await world.until(lambda: not is_changing(get_layout(world)), 120)
    await write_keys(world)


async def require_all_shards(world):
    await asyncio.sleep(3)  # for the heartbeats
    scanner = world.maintenance(1).redundancy_scanner
    scan = await world.on(1, scanner.scan_now(deadline=world.now + 30))
    assert scan.all_drives_responded and scan.object_count >= len(KEYS)
    assert [c for each in scan.sets for c in each.degraded if c.key.startswith(b"bucket")] == []


def run(story):
    async def scenario(world):
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        await story(world)

    assert simulate(scenario, seed=1, nodes=4, drives=1).anomalies == []


@pytest.mark.parametrize("loss", ["emptied", pytest.param("rolled back", marks=pytest.mark.full)])
def test_slots_that_are_lost_during_their_first_step_get_a_full_rebuild(loss):
    async def story(world):
        # Repair would hide a rebuild that has only copied the bucket fences.
        for job in ("rebalance", "repair", "rebuild"):
            await set_paused(world, job, True)
        await world.change_layout(plan_three_sets)
        await world.until(lambda: get_layout(world).former_ranges, 60)
        drive = world.drive(4, 1)
        lose = drive.wipe if loss == "emptied" else partial(drive.roll_back, drive.snapshot())
        await write_keys(world)
        await asyncio.sleep(10)  # the peers store its watermarks
        world.power_off(4)
        lose()
        world.power_on(4)
        await world.until(
            lambda: any(r.total >= len(KEYS) for r in list_runs(world, "rebuild")), 90
        )
        # Each slot begins once it has passed its own rollback check.
        await world.until(lambda: len(world.maintenance(4).rebuilder.rebuilds) == 4, 10)
        assert [each.subject for each in list_runs(world, "rebuild")] == [SHARED]
        await set_paused(world, "rebuild", False)
        await world.until(lambda: not list_runs(world, "rebuild"), 60)
        await require_all_shards(world)

    run(story)


def test_slots_share_the_scrub_rate_and_the_queue_gauge_of_their_drive(monkeypatch):
    rate = 20_000
    monkeypatch.setattr("node.services.repair.scrub.SCRUB_BYTES_PER_S", rate)

    async def story(world):
        scrubber = world.maintenance(4).scrubber
        drive_id = bytes.fromhex(get_layout(world).drives[3].id)
        get_state = partial(scrubber.get_drive_state, drive_id)
        await world.until(lambda: get_state() and get_state().finished_s, 30)
        added_s = get_state().finished_s
        await share_drives(world)
        await world.until(lambda: len(scrubber.states) == 3, 30)
        assert get_state().finished_s == added_s  # a change does not postpone the scrub

        monkeypatch.setattr("node.services.repair.scrub.SCRUB_EVERY_S", 1)
        await world.until(lambda: get_state().started_s, 30)
        monkeypatch.setattr("node.services.repair.scrub.SCRUB_EVERY_S", SCRUB_EVERY_S)
        began = world.now
        assert [each.subject for each in list_runs(world, "scrub")] == [SHARED]
        await world.until(lambda: not get_state().started_s, 60)
        assert len(KEYS) * SIZE / 2 <= get_state().size_bytes <= (world.now - began + 1) * rate
        assert get_state().faults == 0

        world.power_off(4)
        await write_keys(world)
        queues = [world.maintenance(number).repairs.status for number in (1, 2, 3)]
        await world.until(lambda: sum(each.queue for each in queues) == 2 * len(KEYS), 30)
        world.power_on(4)
        await world.wait_healthy(120)
        await require_all_shards(world)

    run(story)
