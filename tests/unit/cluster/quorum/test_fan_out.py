"""Tests `FanOut`, which waits until enough of several concurrent calls have completed."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable

import pytest

from node.base.errors import TargetFailed
from node.cluster.quorum.fan_out import FanOut
from tests.fakes.virtual_time import LoopClock, run_virtual

CLOCK = LoopClock()


def soon(after_s: float, value: str | Exception) -> asyncio.Future[str]:
    loop = asyncio.get_running_loop()
    future: asyncio.Future[str] = loop.create_future()

    def land() -> None:
        if future.done():
            return
        if isinstance(value, Exception):
            future.set_exception(value)
        else:
            future.set_result(value)

    loop.call_later(after_s, land)
    return future


def at_least(fan_out: FanOut[str, str], count: int) -> Callable[[], bool]:
    return lambda: len(fan_out.results) >= count


async def waited(
    fan_out: FanOut[str, str], enough: Callable[[], bool], within_s: float = 10.0
) -> tuple[bool, float]:
    began = CLOCK.monotonic()
    outcome = await fan_out.wait_until(enough, within_s)
    return outcome, round(CLOCK.monotonic() - began, 6)


def test_wait_ends_with_enough_results_in_arrival_order() -> None:
    async def scenario() -> None:
        fan_out: FanOut[str, str] = FanOut()
        fan_out.add_all({"a": soon(0.3, "A"), "b": soon(0.1, "B"), "c": soon(0.2, "C")})
        fan_out.add("d", soon(9, "D"))
        assert await waited(fan_out, at_least(fan_out, 3)) == (True, 0.3)
        assert list(fan_out.results) == ["b", "c", "a"]
        assert fan_out.pending == {"d"}
        assert await waited(fan_out, at_least(fan_out, 4)) == (True, 8.7)

    run_virtual(scenario())


def test_wait_ends_when_no_call_is_pending() -> None:
    async def scenario() -> None:
        fan_out: FanOut[str, str] = FanOut()
        fan_out.add_all({"a": soon(0.1, TargetFailed()), "b": soon(0.2, "B")})
        assert await waited(fan_out, at_least(fan_out, 2)) == (False, 0.2)
        assert list(fan_out.errors) == ["a"] and list(fan_out.results) == ["b"]
        # The result of a retry replaces the earlier error.
        fan_out.add("a", soon(0.1, "A"))
        assert await waited(fan_out, at_least(fan_out, 2)) == (True, 0.1)
        assert not fan_out.errors

    run_virtual(scenario())


@pytest.mark.parametrize("within_s", [0.5, 0.0, -1.0])
def test_wait_ends_at_the_timeout(within_s: float) -> None:
    async def scenario() -> None:
        fan_out: FanOut[str, str] = FanOut()
        fan_out.add("a", soon(1e6, "A"))
        expected = (False, max(0.0, within_s))
        assert await waited(fan_out, at_least(fan_out, 1), within_s) == expected

    run_virtual(scenario())


def test_completed_calls_need_no_wait() -> None:
    async def scenario() -> None:
        fan_out: FanOut[str, str] = FanOut()
        ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        ready.set_result("A")
        fan_out.add_all({"a": ready, "b": soon(9, "B")})
        assert await waited(fan_out, at_least(fan_out, 1)) == (True, 0.0)
        assert await waited(FanOut(), lambda: False) == (False, 0.0)

    run_virtual(scenario())


def test_late_failures_are_not_logged_and_cancelling_the_wait_cancels_no_call() -> None:
    """`run_virtual` fails on any error that the loop reports."""

    async def scenario() -> None:
        fan_out: FanOut[str, str] = FanOut()
        answer = soon(0.5, "A")
        fan_out.add_all({"a": answer, "b": soon(0.6, TargetFailed()), "c": soon(0.7, "C")})
        waiting = asyncio.ensure_future(waited(fan_out, at_least(fan_out, 3)))
        await asyncio.sleep(0.1)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert not answer.done() and await answer == "A"
        del fan_out
        await asyncio.sleep(1)
        gc.collect()

    run_virtual(scenario())
