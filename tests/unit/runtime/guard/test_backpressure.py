"""Tests how timeouts, blame and windows follow the delay of a write quorum, in virtual time."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from node.base.errors import DeadlineExceeded
from node.base.limits import MAX_CALL_S, MAX_QUEUE_WAIT_S, STALL_TIMEOUT_S
from node.runtime.guard.adaptive_window import AdaptiveWindow
from node.runtime.guard.backpressure import Backpressure, QuorumDelays
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.calls import PENDING
from tests.fakes.virtual_time import LoopClock, run_virtual
from tests.unit.runtime.guard.fake_drives import FakeDrives

ATTEMPT_S = 2.0


def report_delay(backpressure: Backpressure, seconds: float) -> None:
    delays = QuorumDelays(drives_s=seconds, calls_s=seconds, streams_s=seconds)
    backpressure.measure = lambda: delays


def now() -> float:
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize(
    ("delay_s", "expected_s"), [(0.0, ATTEMPT_S), (1.0, 5.0), (30.0, STALL_TIMEOUT_S)]
)
def test_timeout_grows_with_the_quorum_delay_up_to_the_stall_timeout(delay_s, expected_s):
    async def scenario():
        world = FakeDrives()
        report_delay(world.guard.backpressure, delay_s)
        began = now()
        (answer,) = await world.call_group([world.send(0, None)], attempt_s=ATTEMPT_S)
        assert isinstance(answer, DeadlineExceeded)
        assert now() - began == pytest.approx(expected_s, abs=0.05)

    run_virtual(scenario())


def test_time_in_the_queue_of_a_drive_that_makes_progress_is_not_held_against_it():
    async def scenario():
        world = FakeDrives()
        # The drive completes one operation a second, so the last waits for 40 s.
        groups = [
            world.call_group([world.send(0, float(place))], attempt_s=ATTEMPT_S, max_running=64)
            for place in range(1, 41)
        ]
        assert await asyncio.gather(*groups) == [[b"/d0"]] * 40
        assert world.states()[0] is BreakerState.CLOSED

    run_virtual(scenario())


def test_prompt_responses_are_no_progress_because_they_may_come_from_a_cache():
    async def scenario():
        world = FakeDrives()
        began = now()
        write = world.call_group([world.send(0, None)], attempt_s=ATTEMPT_S)
        while not write.done():
            assert await world.call_group([world.send(0, 0.01)]) == [b"/d0"]
        assert now() - began == pytest.approx(ATTEMPT_S, abs=0.05)

    run_virtual(scenario())


def test_lost_call_ends_although_its_drive_keeps_making_progress():
    async def scenario():
        world = FakeDrives()
        began = now()
        lost = world.call_group([world.send(0, None)], deadline_s=3600.0, attempt_s=ATTEMPT_S)
        while not lost.done():
            await world.call_group([world.send(0, 0.5)], attempt_s=ATTEMPT_S)
        assert now() - began == pytest.approx(MAX_CALL_S, abs=0.6)

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("delay_s", "state"), [(0.0, BreakerState.OPEN), (2.0, BreakerState.CLOSED)]
)
def test_missed_deadlines_count_against_a_drive_only_if_its_peers_are_fast(delay_s, state):
    async def scenario():
        world = FakeDrives()
        report_delay(world.guard.backpressure, delay_s)
        for _ in range(3):
            await world.call_group([world.send(0, None)], deadline_s=1.5, attempt_s=ATTEMPT_S)
        assert world.states()[0] is state

    run_virtual(scenario())


@pytest.mark.parametrize(("delay_s", "last"), [(0.0, PENDING), (1.0, b"/d3")])
def test_lagging_drive_is_awaited_only_while_drives_are_slow_in_general(delay_s, last):
    async def scenario():
        world = FakeDrives()
        report_delay(world.guard.backpressure, delay_s)
        sends = [*(world.send(i, 0.01) for i in range(3)), world.send(3, 1.0)]
        assert (await world.call_group(sends, attempt_s=ATTEMPT_S))[3] == last

    run_virtual(scenario())


def test_request_deadline_passes_the_stall_timeout_only_with_progress():
    async def scenario():
        world = FakeDrives()
        backpressure = world.guard.backpressure
        report_delay(backpressure, 6.0)
        assert backpressure.extend_deadline(10.0) == STALL_TIMEOUT_S
        await world.call_group([world.send(0, 6.0)], attempt_s=ATTEMPT_S)
        assert backpressure.extend_deadline(10.0) == pytest.approx(28.0)

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("saturated_s", "expected_s"), [(0.0, 2.0), (20.0, 20.0), (1000.0, MAX_QUEUE_WAIT_S)]
)
def test_queue_wait_lasts_while_the_cluster_is_saturated_but_not_forever(saturated_s, expected_s):
    async def scenario():
        backpressure, began = Backpressure(LoopClock()), now()
        backpressure.measure = lambda: QuorumDelays(streams_s=float(now() - began < saturated_s))
        with pytest.raises(TimeoutError):
            async with backpressure.wait_in_queue(2.0):
                await asyncio.Event().wait()
        assert now() - began == pytest.approx(expected_s, abs=0.3)

    run_virtual(scenario())


def test_window_keeps_a_slow_drive_busy_with_a_short_queue_and_reopens_for_a_fast_one():
    async def scenario():
        backpressure = Backpressure(LoopClock())
        report_delay(backpressure, 1.0)
        window = AdaptiveWindow("writes", LoopClock(), backpressure, target_s=1.0, least=2, most=64)
        drive, latencies, order, tickets = asyncio.Lock(), [], [], itertools.count()

        async def write(service_s):
            ticket = next(tickets)
            release = await window.acquire()
            order.append(ticket)
            began = now()
            async with drive:
                await asyncio.sleep(service_s)
            latencies.append(now() - began)
            release()

        began = now()
        await asyncio.gather(*(write(0.1) for _ in range(400)))
        assert now() - began == pytest.approx(40.0), "the drive was idle"
        # The window doubles in the round before it notices, so it overshoots the target by that much.
        assert max(latencies[:64]) > 6.0 and max(latencies[100:]) < 2.2
        assert order == sorted(order)
        await asyncio.gather(*(write(0.001) for _ in range(100)))
        assert window.size == 64

    run_virtual(scenario())
