"""A wrong clock expires no object, upload or retention."""

import asyncio

import pytest

from node.app.clock.keeper import DOCUMENT
from node.services.object_jobs import lifecycle
from tests.sim.timed_data import DAY, YEAR, Owner
from tests.sim.world import simulate

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def poll_often(monkeypatch):
    monkeypatch.setattr(lifecycle, "LIFECYCLE_INTERVAL_S", 1.0)


def run(scenario, *, created_at_s=0, nodes=1, drives=1, workers=1):
    async def main(world):
        owner = Owner(world)
        owner.set_clocks(created_at_s)
        await world.start()
        await scenario(owner)

    world = simulate(main, seed=1, nodes=nodes, drives=drives, workers=workers, console=True)
    assert world.anomalies == []


@pytest.mark.ci_cases("1-2-2")
@pytest.mark.parametrize(("nodes", "drives", "workers"), [(1, 1, 1), (1, 2, 2), (4, 1, 1)])
def test_a_clock_in_the_future_deletes_nothing_until_it_is_confirmed(nodes, drives, workers):
    async def scenario(owner):
        await owner.write()
        owner.set_clocks(10 * DAY)
        await owner.check_kept()
        for _ in range(2):
            await owner.reboot(10 * YEAR)
            await owner.check_kept()
        assert await owner.confirm(time_s=1.7e9) == 400
        assert "ClockJumped" in await owner.list_problems()
        assert await owner.confirm(nodes) == await owner.confirm() == 200
        await owner.reboot(10 * YEAR)
        await owner.check_expired()

    run(scenario, nodes=nodes, drives=drives, workers=workers)


def test_writes_under_a_clock_in_the_past_get_their_whole_time():
    async def scenario(owner):
        await owner.reboot(-10 * YEAR)  # after two weeks off
        await owner.write()
        assert "ClockJumped" in await owner.list_problems() and await owner.confirm() == 400
        await owner.reboot(14 * DAY)
        await owner.check_kept()
        await owner.reboot(20.5 * DAY)
        await owner.check_expired()

    run(scenario)


@pytest.mark.parametrize(("error_s", "keep_ages"), [(-50 * YEAR, False), (-100 * DAY, True)])
def test_a_store_that_was_created_in_the_past(error_s, keep_ages):
    async def scenario(owner):
        await owner.write()
        await owner.reboot(0)
        assert await owner.confirm(keep_ages=keep_ages) == 200
        await owner.check_kept()
        await owner.reboot(14 * DAY)
        await owner.check_expired()

    run(scenario, created_at_s=error_s)


@pytest.mark.ci_cases("missing")
@pytest.mark.parametrize("fault", ["missing", "damaged"])
def test_a_start_without_a_stored_time(fault):
    async def scenario(owner):
        await owner.write()
        world = owner.world
        documents = world.engine(1).data_path.documents
        options = {"expected": None, "deadline": world.now + 9}
        if fault == "missing":  # as after 0.3.0
            await world.on(1, documents.delete(DOCUMENT, **options))
        else:
            await world.on(1, documents.write(DOCUMENT, b"{", **options))
        for _ in range(2):
            await owner.reboot(10 * YEAR)
            await owner.check_kept()
        await owner.reboot(14 * DAY)
        await owner.check_expired()

    run(scenario)


def test_the_other_nodes_outvote_a_leader_with_a_wrong_clock():
    async def scenario(owner):
        await owner.reboot(-10 * DAY, 1)
        await owner.write()
        await owner.reboot(10 * DAY, 1)
        await owner.check_kept()
        assert await owner.list_problems() & {"ClockSkew", "ClockJumped"} == {"ClockSkew"}
        assert await owner.confirm() == 400

    run(scenario, nodes=3)


def test_a_jump_can_be_confirmed_on_a_full_drive():
    async def scenario(owner):
        await owner.write()
        disk = owner.world.drive(1, 1).disk
        disk.used_bytes = disk.size_bytes - (300 << 20)  # within the reserve
        owner.set_clocks(YEAR)
        await asyncio.sleep(10)  # virtual time, for the drive's next check
        await owner.send("PUT", "/data/more", "x" * 500_000, status=507)
        await owner.check_kept()
        assert await owner.confirm() == 200
        await owner.check_expired()

    run(scenario)
