"""Guard.call group: one operation asked of several targets at once; and the bounds it stands on."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Sequence
from typing import Any

import pytest

from node.errors import DeadlineExceeded, Shed, TargetDown, TargetFailed
from node.guard.breaker import BreakerState
from node.guard.calls import PENDING, Answered, Send
from node.guard.guard import Guard
from node.guard.targets import Target
from node.guard.timer_wheel import TICK_S, TimerWheel
from tests.fakes.virtual_time import LoopClock, run_virtual
from tests.unit.guard_world import Notes, make_guard, once

LATE_S = 0.25


class World:
    """Four drives; each answers after its delay, with its own name or with an error. None: never."""

    def __init__(self) -> None:
        self.guard: Guard
        self.notes: Notes
        self.guard, self.notes = make_guard()
        self.targets = [self.guard.target("drive", f"/d{i}", "drive") for i in range(4)]
        self.sent: list[str] = []

    def send(self, index: int, after_s: float | None, answer: Any = b"") -> tuple[Target, Send]:
        target = self.targets[index]

        def send(answered: Answered) -> None:
            self.sent.append(target.name)
            if after_s is not None:
                what = answer or target.name.encode()
                asyncio.get_running_loop().call_later(after_s, answered, what)

        return target, send

    def call_group(
        self, sends: Sequence[Any], deadline_s: float = 60.0, **changes: object
    ) -> asyncio.Future[list[Any]]:
        return self.guard.call_group(
            "drive",
            "Commit",
            once(**changes),
            sends,
            list,
            late_s=LATE_S,
            deadline=self.guard.clock.monotonic() + deadline_s,
        )

    def states(self) -> list[BreakerState]:
        return [target.breaker.state for target in self.targets]


def test_all_answers_in_order() -> None:
    async def story() -> None:
        world = World()
        sends = [world.send(i, 0.01 * (4 - i)) for i in range(4)]
        assert await world.call_group(sends) == [b"/d0", b"/d1", b"/d2", b"/d3"]
        assert world.notes.outcomes == ["ok"] * 4
        assert not any(target.waiting for target in world.targets)

    run_virtual(story())


def test_answers_are_freed_without_the_garbage_collector() -> None:
    """They may be large, and it runs seldom."""

    class Answer:
        pass

    async def story() -> None:
        world = World()
        answers: weakref.WeakSet[Answer] = weakref.WeakSet()
        for slowest_s in (0.01, 0.5, None):  # in time, behind its neighbours, and never
            sends = []
            for index in range(4):
                answers.add(answer := Answer())
                sends.append(world.send(index, slowest_s if index == 3 else 0.01, answer))
            del answer
            assert len(await world.call_group(sends)) == 4
            del sends
            await asyncio.sleep(61)  # the bound of the last one
        assert not answers

    gc.disable()
    try:
        run_virtual(story())
    finally:
        gc.enable()


def test_none_to_ask_is_answered_at_once() -> None:
    async def story() -> None:
        assert await World().call_group([]) == []

    run_virtual(story())


def test_a_late_one_does_not_hide_its_neighbours_and_is_judged_all_the_same() -> None:
    async def story() -> None:
        world = World()
        began = world.guard.clock.monotonic()
        sends = [*(world.send(i, 0.01) for i in range(3)), world.send(3, None)]
        for _ in range(3):
            answers = await world.call_group(sends)
            assert answers == [b"/d0", b"/d1", b"/d2", PENDING]
        assert world.guard.clock.monotonic() - began == pytest.approx(
            3 * (0.01 + LATE_S), abs=6 * TICK_S
        )
        assert world.states() == [BreakerState.CLOSED] * 4
        await asyncio.sleep(2.5)  # the bound of the late ones
        assert world.states() == [BreakerState.CLOSED] * 3 + [BreakerState.OPEN]
        assert world.notes.outcomes.count("timeout") == 3
        assert not any(target.waiting for target in world.targets)

    run_virtual(story())


@pytest.mark.parametrize("refused", [1, 2, 3])
def test_nobody_is_late_for_those_that_were_not_asked(refused: int) -> None:
    """What is refused at once does not tell how long an answer takes."""

    async def story() -> None:
        world = World()
        down = [TargetDown("hung")] * refused
        asked = [world.send(i, 2 * LATE_S) for i in range(refused, 4)]
        answers = await world.call_group([*down, *asked])
        assert answers[refused:] == [f"/d{i}".encode() for i in range(refused, 4)]

    run_virtual(story())


def test_nobody_answers() -> None:
    async def story() -> None:
        world = World()
        began = world.guard.clock.monotonic()
        answers = await world.call_group([world.send(i, None) for i in range(4)])
        assert all(isinstance(answer, DeadlineExceeded) for answer in answers)
        assert world.guard.clock.monotonic() - began == pytest.approx(2.0, abs=TICK_S)

    run_virtual(story())


def test_one_that_is_known_to_be_down_is_not_asked() -> None:
    async def story() -> None:
        world = World()
        world.targets[1].breaker.force_open()
        gone = TargetDown("hung")
        sends = [world.send(0, 0.01), world.send(1, 0.01), gone, world.send(3, 0.01)]
        answers = await world.call_group(sends)
        assert isinstance(answers[1], TargetDown) and answers[2] is gone
        assert (answers[0], answers[3]) == (b"/d0", b"/d3")
        assert world.sent == ["/d0", "/d3"]
        assert sorted(world.notes.outcomes) == ["ok", "ok", "refused", "refused"]

    run_virtual(story())


def test_failures_open_only_the_breaker_of_who_failed() -> None:
    async def story() -> None:
        world = World()
        for _ in range(3):
            answers = await world.call_group(
                [world.send(0, 0.01, TargetFailed("gone")), world.send(1, 0.01)]
            )
            assert isinstance(answers[0], TargetFailed) and answers[1] == b"/d1"
        assert world.states()[:2] == [BreakerState.OPEN, BreakerState.CLOSED]

    run_virtual(story())


def test_a_target_declared_dead_ends_its_call_now_and_its_answer_later_changes_nothing() -> None:
    async def story() -> None:
        world = World()
        future = world.call_group([world.send(0, 1.0), world.send(1, 0.5)])
        await asyncio.sleep(0.1)
        world.guard.fail_waiting("/d0")
        answers = await future
        assert isinstance(answers[0], TargetDown) and answers[1] == b"/d1"
        await asyncio.sleep(2.0)
        assert sorted(world.notes.outcomes) == ["ok", "refused"]

    run_virtual(story())


def test_no_time_and_no_place_left() -> None:
    async def story() -> None:
        world = World()
        (late,) = await world.call_group([world.send(0, 0.01)], deadline_s=0.0)
        assert isinstance(late, DeadlineExceeded) and not world.sent
        both = await world.call_group([world.send(0, 0.01), world.send(1, 0.01)], max_running=1)
        assert both[0] == b"/d0" and isinstance(both[1], Shed)

    run_virtual(story())


def test_what_the_caller_makes_of_the_answers_may_fail() -> None:
    async def story() -> None:
        world = World()

        def made(_answers: Sequence[Any]) -> None:
            raise ValueError("the caller's")

        deadline = world.guard.clock.monotonic() + 9
        future = world.guard.call_group(
            "drive", "Commit", once(), [world.send(0, 0.01)], made, late_s=1, deadline=deadline
        )
        with pytest.raises(ValueError, match="the caller's"):
            await future
        assert world.notes.outcomes == ["ok"]

    run_virtual(story())


def test_bounds_are_met_in_order_never_early_and_not_when_cancelled() -> None:
    async def story() -> None:
        clock = LoopClock()
        bounds, met = TimerWheel(clock), []
        began = clock.monotonic()

        def note(name: str) -> None:
            met.append((name, clock.monotonic() - began))
            if name == "b":
                bounds.add(clock.monotonic() + 0.2, lambda: note("again"))

        for name, after_s in (("c", 0.503), ("a", 0.1), ("b", 0.3)):
            bounds.add(began + after_s, lambda name=name: note(name))  # type: ignore[misc]
        cancel = bounds.add(began + 0.3, lambda: note("cancelled"))
        cancel()
        cancel()
        await asyncio.sleep(1.0)
        assert [name for name, _ in met] == ["a", "b", "again", "c"]
        for (_, at), due in zip(met, (0.1, 0.3, 0.5, 0.503), strict=True):
            assert -1e-6 <= at - due <= 2 * TICK_S

    run_virtual(story())


def test_calls_that_have_ended_do_not_wake_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        loop, woken = asyncio.get_running_loop(), []
        call_later = loop.call_later

        def counted(delay_s, action, *arguments):
            if isinstance(getattr(action, "__self__", None), TimerWheel):
                return call_later(delay_s, lambda: woken.append(action()))
            return call_later(delay_s, action, *arguments)

        monkeypatch.setattr(loop, "call_later", counted)
        clock = LoopClock()
        bounds, met = TimerWheel(clock), []
        for number in range(100):  # a call every 50 ms, each with a bound of two seconds
            cancel = bounds.add(clock.monotonic() + 2.0, lambda: met.append("late"))
            cancel()
            if number == 60:
                bounds.add(clock.monotonic() + 0.5, lambda: met.append("met"))
            await asyncio.sleep(0.05)
        await asyncio.sleep(3.0)
        assert met == ["met"]
        assert 0 < len(woken) <= 5, "the loop is woken for bounds of calls that ended long ago"

    run_virtual(story())
