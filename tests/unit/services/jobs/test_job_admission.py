"""The scheduler's rules for starting steps, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from node.runtime.guard.targets import RequestCounts
from node.services.jobs.admission import MAX_STEP_GAP_S, StepAdmission
from node.services.jobs.catalog import JOB_SPECS, compute_repair_share
from node.services.jobs.client_load import OCCUPANCY, UTILIZATION, ClientLoad
from node.services.jobs.progress import RATE_WINDOW_S, Progress
from tests.fakes.virtual_time import LoopClock, run_virtual

STEP_S = 0.01
RUN_S = 10.0


def measure_concurrency(load, jobs, share=None):
    """Returns the average number of running steps of each job, if each always has eight to run."""
    done = Counter()

    async def scenario():
        admission = StepAdmission(
            LoopClock(), lambda: load, lambda name: share or JOB_SPECS[name].share
        )

        async def work(name):
            while True:
                async with admission.admit(JOB_SPECS[name]):
                    await asyncio.sleep(STEP_S)
                done[name] += 1

        tasks = [asyncio.ensure_future(work(name)) for name in jobs for _ in range(8)]
        await asyncio.sleep(RUN_S)
        for task in tasks:
            task.cancel()

    run_virtual(scenario())
    return {name: done[name] * STEP_S / RUN_S for name in jobs}


@pytest.mark.parametrize("load", [0.0, 0.02, 0.1])
def test_a_light_load_does_not_slow_a_job(load):
    assert measure_concurrency(load, ["rebuild"])["rebuild"] == pytest.approx(8, rel=0.01)


def test_every_job_keeps_its_share_under_full_load():
    expected = {name: spec.share / 100 for name, spec in JOB_SPECS.items()}
    assert measure_concurrency(1.0, list(JOB_SPECS)) == pytest.approx(expected, rel=0.05)


@pytest.mark.parametrize("share", [1, 60, 100])
def test_a_changed_share_applies(share):
    measured = measure_concurrency(1.0, ["scrub"], share)["scrub"]
    assert measured == pytest.approx(share / 100, rel=0.1)


def test_a_job_gets_less_as_the_load_rises():
    rates = [measure_concurrency(load, ["scan"])["scan"] for load in (0.2, 0.5, 0.7, 0.9, 1.0)]
    assert rates == sorted(set(rates), reverse=True)


def test_spare_capacity_goes_to_the_higher_priority():
    measured = measure_concurrency(0.25, ["scrub", "rebuild"])
    assert measured["rebuild"] > 3 and measured["scrub"] == pytest.approx(0.1, rel=0.1)


def test_jobs_of_one_priority_take_turns():
    measured = measure_concurrency(0.25, ["repair", "rebuild"])
    assert measured["repair"] == pytest.approx(measured["rebuild"], rel=0.05)


def test_long_steps_of_a_low_priority_do_not_hold_up_repair():
    async def scenario():
        clock = LoopClock()
        admission = StepAdmission(clock, lambda: 0.5, lambda _name: 10)

        async def step(name, seconds):
            async with admission.admit(JOB_SPECS[name]):
                await asyncio.sleep(seconds)

        slow = [asyncio.ensure_future(step("migration", 3600)) for _ in range(4)]
        await asyncio.sleep(1)
        began = clock.monotonic()
        for _ in range(10):
            await step("repair", 1)
        assert clock.monotonic() - began == pytest.approx(10)
        for task in slow:
            task.cancel()

    run_virtual(scenario())


@pytest.mark.parametrize("turns", range(4))
def test_failed_and_cancelled_steps_return_the_reservation(turns):
    async def scenario():
        admission = StepAdmission(LoopClock(), lambda: 1.0, lambda _name: 100)

        async def fail():
            async with admission.admit(JOB_SPECS["scan"]):
                await asyncio.sleep(0)
                raise OSError

        tasks = [asyncio.ensure_future(fail()) for _ in range(4)]
        for _ in range(turns):  # cancels them while waiting, just admitted, and running
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        with pytest.raises(OSError):
            await asyncio.wait_for(fail(), MAX_STEP_GAP_S)

    run_virtual(scenario())


def test_the_repair_share_rises_as_redundancy_falls():
    shares = [compute_repair_share(30, spare, 8) for spare in range(8, -2, -1)]
    assert shares == [30, 30, 30, 30, 30, 47, 65, 82, 100, 100]
    assert [compute_repair_share(30, spare, 1) for spare in (1, 0)] == [30, 100]


@pytest.mark.parametrize(
    ("counts", "utilization", "peer", "load"),
    [
        (RequestCounts(), 1.0, {}, 0.0),
        (RequestCounts(0, 4, 0.02), 1.0, {}, 0.02),  # four short GETs
        (RequestCounts(32, 900, 31.0), 1.0, {}, 1.0),
        (RequestCounts(1, 0, 0.0), 1.0, {}, 1.0),  # one long transfer
        (RequestCounts(1, 0, 0.0), 0.2, {}, 0.0),  # the same with a slow client
        (RequestCounts(), 0.1, {OCCUPANCY: 100, UTILIZATION: 95}, 1.0),
        (RequestCounts(0, 4, 0.3), 1.0, {OCCUPANCY: 30}, 0.6),
    ],
)
def test_client_load(counts, utilization, peer, load):
    now = [0.0]
    values = peer or {UTILIZATION: 0}
    membership = SimpleNamespace(
        set_heartbeat_value=lambda *_: None,
        online_peers=lambda: ["peer"],
        peer_state=lambda _peer: SimpleNamespace(versions=values),
    )
    clock = SimpleNamespace(monotonic=lambda: now[0])
    clients = ClientLoad(clock, membership, lambda: counts, lambda: utilization)
    now[0] = 1.0
    clients.sample()
    assert clients.load == pytest.approx(load)


def test_the_rate_is_that_of_the_last_minute_and_ignores_resumed_work():
    now = [0.0]
    progress = Progress(SimpleNamespace(monotonic=lambda: now[0]), "scan", "", 10**6, lambda: None)
    for rate in (100, 10):
        for _ in range(200):
            now[0] += 1
            progress.add(rate)
        assert progress.build_report().rate_per_s == pytest.approx(rate)
    now[0] += RATE_WINDOW_S + 1
    assert progress.build_report().rate_per_s == 0
    assert progress.done == 10**6 + 22_000
