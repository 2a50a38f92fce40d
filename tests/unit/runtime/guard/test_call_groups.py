"""Tests `Guard.start_call_group`, which sends one operation to several targets concurrently, and its timer wheel."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Sequence
from typing import Any

import pytest

from node.base.errors import DeadlineExceeded, Shed, TargetDown, TargetFailed
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.calls import PENDING
from node.runtime.guard.timer_wheel import TICK_S, TimerWheel
from tests.fakes.virtual_time import LoopClock, run_virtual
from tests.unit.runtime.guard.fake_drives import LATE_S, FakeDrives
from tests.unit.runtime.guard.guard_harness import single_attempt


def test_responses_keep_the_request_order() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        sends = [world.send(i, 0.01 * (4 - i)) for i in range(4)]
        assert await world.call_group(sends) == [b"/d0", b"/d1", b"/d2", b"/d3"]
        assert world.notes.outcomes == ["ok"] * 4
        assert not any(target.waiting for target in world.targets)

    run_virtual(scenario())


def test_responses_are_freed_without_the_garbage_collector() -> None:
    """Responses may be large, and the collector runs rarely."""

    class Answer:
        pass

    async def scenario() -> None:
        world = FakeDrives()
        answers: weakref.WeakSet[Answer] = weakref.WeakSet()
        for slowest_s in (0.01, 0.5, None):  # on time, late, and never
            sends = []
            for index in range(4):
                answers.add(answer := Answer())
                sends.append(world.send(index, slowest_s if index == 3 else 0.01, answer))
            del answer
            assert len(await world.call_group(sends)) == 4
            del sends
            await asyncio.sleep(61)  # past the last call's deadline
        assert not answers

    gc.disable()
    try:
        run_virtual(scenario())
    finally:
        gc.enable()


def test_empty_group_completes_immediately() -> None:
    async def scenario() -> None:
        assert await FakeDrives().call_group([]) == []

    run_virtual(scenario())


def test_late_target_does_not_delay_the_others_and_still_times_out() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        began = world.guard.clock.monotonic()
        sends = [*(world.send(i, 0.01) for i in range(3)), world.send(3, None)]
        for _ in range(3):
            answers = await world.call_group(sends)
            assert answers == [b"/d0", b"/d1", b"/d2", PENDING]
        # Only the first group waits for the late target.
        elapsed_s = world.guard.clock.monotonic() - began
        assert elapsed_s == pytest.approx(3 * 0.01 + LATE_S, abs=2 * TICK_S)
        assert world.states() == [BreakerState.CLOSED] * 4
        await asyncio.sleep(2.5)  # past the timeout of the late calls
        assert world.states() == [BreakerState.CLOSED] * 3 + [BreakerState.OPEN]
        assert world.notes.outcomes.count("timeout") == 3
        assert not any(target.waiting for target in world.targets)

    run_virtual(scenario())


@pytest.mark.parametrize("refused", [1, 2, 3])
def test_refused_calls_do_not_start_the_lateness_timer(refused: int) -> None:
    """An immediate refusal is no measure of the usual response time."""

    async def scenario() -> None:
        world = FakeDrives()
        down = [TargetDown("hung")] * refused
        asked = [world.send(i, 2 * LATE_S) for i in range(refused, 4)]
        answers = await world.call_group([*down, *asked])
        assert answers[refused:] == [f"/d{i}".encode() for i in range(refused, 4)]

    run_virtual(scenario())


def test_all_calls_time_out() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        began = world.guard.clock.monotonic()
        answers = await world.call_group([world.send(i, None) for i in range(4)])
        assert all(isinstance(answer, DeadlineExceeded) for answer in answers)
        assert world.guard.clock.monotonic() - began == pytest.approx(2.0, abs=TICK_S)

    run_virtual(scenario())


def test_target_that_is_down_is_not_called() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        world.targets[1].breaker.force_open()
        gone = TargetDown("hung")
        sends = [world.send(0, 0.01), world.send(1, 0.01), gone, world.send(3, 0.01)]
        answers = await world.call_group(sends)
        assert isinstance(answers[1], TargetDown) and answers[2] is gone
        assert (answers[0], answers[3]) == (b"/d0", b"/d3")
        assert world.sent == ["/d0", "/d3"]
        assert sorted(world.notes.outcomes) == ["ok", "ok", "refused", "refused"]

    run_virtual(scenario())


def test_failures_open_only_the_failing_targets_breaker() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        for _ in range(3):
            answers = await world.call_group(
                [world.send(0, 0.01, TargetFailed("gone")), world.send(1, 0.01)]
            )
            assert isinstance(answers[0], TargetFailed) and answers[1] == b"/d1"
        assert world.states()[:2] == [BreakerState.OPEN, BreakerState.CLOSED]

    run_virtual(scenario())


def test_offline_target_fails_its_call_and_its_late_response_is_ignored() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        future = world.call_group([world.send(0, 1.0), world.send(1, 0.5)])
        await asyncio.sleep(0.1)
        world.guard.mark_offline("/d0")
        answers = await future
        assert isinstance(answers[0], TargetDown) and answers[1] == b"/d1"
        await asyncio.sleep(2.0)
        assert sorted(world.notes.outcomes) == ["ok", "refused"]

    run_virtual(scenario())


def test_expired_deadline_and_concurrency_limit() -> None:
    async def scenario() -> None:
        world = FakeDrives()
        (late,) = await world.call_group([world.send(0, 0.01)], deadline_s=0.0)
        assert isinstance(late, DeadlineExceeded) and not world.sent
        both = await world.call_group([world.send(0, 0.01), world.send(1, 0.01)], max_running=1)
        assert both[0] == b"/d0" and isinstance(both[1], Shed)

    run_virtual(scenario())


def test_error_in_the_result_callback_is_propagated() -> None:
    async def scenario() -> None:
        world = FakeDrives()

        def made(_answers: Sequence[Any]) -> None:
            raise ValueError("the caller's")

        deadline = world.guard.clock.monotonic() + 9
        future = world.guard.start_call_group(
            "drive",
            "Commit",
            single_attempt(),
            [world.send(0, 0.01)],
            made,
            late_s=1,
            deadline=deadline,
        )
        with pytest.raises(ValueError, match="the caller's"):
            await future
        assert world.notes.outcomes == ["ok"]

    run_virtual(scenario())


def test_timers_fire_in_order_never_early_and_not_when_cancelled() -> None:
    async def scenario() -> None:
        clock = LoopClock()
        timers, met = TimerWheel(clock), []
        began = clock.monotonic()

        def note(name: str) -> None:
            met.append((name, clock.monotonic() - began))
            if name == "b":
                timers.add(clock.monotonic() + 0.2, lambda: note("again"))

        for name, after_s in (("c", 0.503), ("a", 0.1), ("b", 0.3)):
            timers.add(began + after_s, lambda name=name: note(name))  # type: ignore[misc]
        cancel = timers.add(began + 0.3, lambda: note("cancelled"))
        cancel()
        cancel()
        await asyncio.sleep(1.0)
        assert [name for name, _ in met] == ["a", "b", "again", "c"]
        for (_, at), due in zip(met, (0.1, 0.3, 0.5, 0.503), strict=True):
            assert -1e-6 <= at - due <= 2 * TICK_S

    run_virtual(scenario())


def test_calls_that_have_ended_do_not_wake_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        loop, woken = asyncio.get_running_loop(), []
        call_later = loop.call_later

        def counted(delay_s, action, *arguments):
            if isinstance(getattr(action, "__self__", None), TimerWheel):
                return call_later(delay_s, lambda: woken.append(action()))
            return call_later(delay_s, action, *arguments)

        monkeypatch.setattr(loop, "call_later", counted)
        clock = LoopClock()
        timers, met = TimerWheel(clock), []
        for number in range(100):  # one call every 50 ms, each with a 2 s timeout
            cancel = timers.add(clock.monotonic() + 2.0, lambda: met.append("late"))
            cancel()
            if number == 60:
                timers.add(clock.monotonic() + 0.5, lambda: met.append("met"))
            await asyncio.sleep(0.05)
        await asyncio.sleep(3.0)
        assert met == ["met"]
        assert 0 < len(woken) <= 5, "the loop is woken for timers of calls that ended long ago"

    run_virtual(scenario())
