"""Tests `Guard.start_call`, which guards a single attempt of a call that returns a future."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from node.base.errors import (
    DeadlineExceeded,
    HoldfastError,
    NoSuchKey,
    Shed,
    TargetDown,
    TargetFailed,
)
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.guard import Guard
from node.runtime.guard.targets import CallTarget
from tests.fakes.virtual_time import run_virtual
from tests.unit.runtime.guard.guard_harness import make_guard, single_attempt


def pending() -> asyncio.Future[bytes]:
    return asyncio.get_running_loop().create_future()


def answering(value: bytes, after_s: float = 0.01) -> Callable[[], asyncio.Future[bytes]]:
    def begin() -> asyncio.Future[bytes]:
        future = pending()
        asyncio.get_running_loop().call_later(
            after_s, lambda: future.done() or future.set_result(value)
        )
        return future

    return begin


def failing(error: Exception, after_s: float = 0.01) -> Callable[[], asyncio.Future[bytes]]:
    def begin() -> asyncio.Future[bytes]:
        future = pending()
        asyncio.get_running_loop().call_later(
            after_s, lambda: future.done() or future.set_exception(error)
        )
        return future

    return begin


def start(
    guard: Guard,
    begin: Callable[[], asyncio.Future[bytes]],
    target: CallTarget | None = None,
    deadline_s: float = 60.0,
    **changes: object,
) -> asyncio.Future[bytes]:
    return guard.start_call(
        "peer",
        "COMMIT",
        single_attempt(**changes),
        target,
        begin,
        deadline=guard.clock.monotonic() + deadline_s,
    )


def test_response_is_passed_through() -> None:
    async def scenario() -> None:
        guard, notes = make_guard()
        assert await start(guard, answering(b"x")) == b"x"
        await asyncio.sleep(0)
        assert notes.outcomes == ["ok"]

    run_virtual(scenario())


@pytest.mark.parametrize(("deadline_s", "ends_s"), [(60.0, 2.0), (0.5, 0.5)])
def test_unanswered_call_ends_at_its_timeout_or_deadline(deadline_s: float, ends_s: float) -> None:
    async def scenario() -> None:
        guard, notes = make_guard()
        began = guard.clock.monotonic()
        with pytest.raises(DeadlineExceeded, match="COMMIT"):
            await start(guard, pending, deadline_s=deadline_s)
        assert guard.clock.monotonic() - began == pytest.approx(ends_s)
        await asyncio.sleep(0)
        assert notes.outcomes == ["timeout"]

    run_virtual(scenario())


def test_no_time_left_sends_nothing() -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        begun: list[int] = []

        def begin() -> asyncio.Future[bytes]:
            begun.append(1)
            return pending()

        with pytest.raises(DeadlineExceeded):
            await start(guard, begin, deadline_s=0.0)
        assert not begun

    run_virtual(scenario())


def test_three_failures_open_the_breaker() -> None:
    async def scenario() -> None:
        guard, notes = make_guard()
        target = guard.get_target("peer", "node2:9002", "fast")
        assert target is guard.get_target("peer", "node2:9002", "fast")
        for _ in range(3):
            with pytest.raises(TargetFailed):
                await start(guard, failing(TargetFailed("reset")), target)
        assert target.breaker.state is BreakerState.OPEN
        began = guard.clock.monotonic()
        with pytest.raises(TargetDown, match="node2:9002"):
            await start(guard, answering(b"x"), target)
        assert guard.clock.monotonic() == began
        other = guard.get_target("peer", "node2:9002", "lock")
        assert await start(guard, answering(b"x"), other) == b"x", "each lane has its own breaker"
        assert notes.breakers == [
            ("node2:9002", "fast", 0),
            ("node2:9002", "fast", 2),
            ("node2:9002", "lock", 0),
        ]
        await asyncio.sleep(1.0)
        assert await start(guard, answering(b"x"), target) == b"x"
        await asyncio.sleep(0)
        assert notes.breakers[-2:] == [("node2:9002", "fast", 1), ("node2:9002", "fast", 0)]

    run_virtual(scenario())


def answered(error: HoldfastError) -> HoldfastError:
    error.answered = True  # type: ignore[attr-defined]
    return error


@pytest.mark.parametrize(
    "error",
    [
        NoSuchKey(),
        answered(TargetFailed("its drive failed")),
        answered(DeadlineExceeded("its drive is slow")),
        TargetDown("a third party"),
        Shed("busy"),
        ValueError("a bug"),
    ],
)
def test_errors_not_caused_by_the_target_keep_the_breaker_closed(error: Exception) -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        target = guard.get_target("peer", "node2:9002", "fast")
        for _ in range(10):
            with pytest.raises(type(error)):
                await start(guard, failing(error), target)
        assert target.breaker.state is BreakerState.CLOSED

    run_virtual(scenario())


def test_short_caller_deadline_is_not_blamed_on_the_target() -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        hurried = guard.get_target("peer", "node2:9002", "fast")
        for _ in range(10):
            with pytest.raises(DeadlineExceeded):
                await start(guard, pending, hurried, deadline_s=0.1)
        assert hurried.breaker.state is BreakerState.CLOSED
        for _ in range(3):
            with pytest.raises(DeadlineExceeded):
                await start(guard, pending, hurried)
        assert hurried.breaker.state is BreakerState.OPEN

    run_virtual(scenario())


def test_cancellation_is_no_failure_and_frees_the_probe_slot() -> None:
    async def scenario() -> None:
        guard, notes = make_guard()
        target = guard.get_target("peer", "node2:9002", "fast")
        for _ in range(3):
            with pytest.raises(TargetFailed):
                await start(guard, failing(TargetFailed("reset")), target)
        await asyncio.sleep(1.0)
        probe = start(guard, pending, target)
        with pytest.raises(TargetDown):
            await start(guard, answering(b"x"), target)
        probe.cancel()
        await asyncio.sleep(0)
        assert notes.outcomes[-1] == "cancelled"
        assert await start(guard, answering(b"x"), target) == b"x"
        await asyncio.sleep(0)
        assert target.breaker.state is BreakerState.CLOSED

    run_virtual(scenario())


def test_more_calls_than_the_row_allows_are_shed() -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        calls = [start(guard, answering(b"x"), max_running=3) for _ in range(3)]
        with pytest.raises(Shed):
            await start(guard, answering(b"x"), max_running=3)
        assert await asyncio.gather(*calls) == [b"x"] * 3
        await asyncio.sleep(0)
        assert await start(guard, answering(b"x"), max_running=3) == b"x"

    run_virtual(scenario())


def test_immediate_failures_are_recorded_without_a_loop_iteration() -> None:
    """Awaiting a completed future does not yield to the loop, so the outcome must be recorded synchronously."""

    async def scenario() -> None:
        guard, _ = make_guard()
        target = guard.get_target("peer", "node2:9002", "fast")

        def refused() -> asyncio.Future[bytes]:
            future = pending()
            future.set_exception(TargetFailed("not connected"))
            return future

        raised: list[type[BaseException]] = []
        for _ in range(4):
            try:
                await start(guard, refused, target, max_running=2)
            except HoldfastError as error:
                raised.append(type(error))
        assert raised == [TargetFailed] * 3 + [TargetDown]

    run_virtual(scenario())


def test_an_error_that_begin_raises_is_an_outcome_like_any_other() -> None:
    async def scenario() -> None:
        guard, notes = make_guard()

        def begin() -> asyncio.Future[bytes]:
            raise Shed("the queue is full")

        with pytest.raises(Shed):
            await start(guard, begin)
        assert notes.outcomes == ["shed"]

    run_virtual(scenario())


def test_offline_peer_fails_only_its_own_pending_calls() -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        lost = [guard.get_target("peer", "node2:9002", lane) for lane in ("fast", "lock")]
        other = guard.get_target("peer", "node3:9002", "fast")
        waiting = [start(guard, pending, target) for target in lost for _ in range(3)]
        kept = start(guard, answering(b"x", 1.0), other)
        await asyncio.sleep(0.1)
        began = guard.clock.monotonic()
        guard.mark_offline("node2:9002")
        for call in waiting:
            with pytest.raises(TargetDown):
                await call
        assert guard.clock.monotonic() == began
        assert await kept == b"x"
        for target in lost:
            assert target.breaker.state is BreakerState.OPEN and not target.waiting
        await asyncio.sleep(30)
        with pytest.raises(TargetDown):  # time alone does not allow a probe
            await start(guard, answering(b"x"), lost[0])
        guard.allow_breaker_probes("node2:9002")
        assert lost[0].breaker.state is BreakerState.HALF_OPEN
        assert await start(guard, answering(b"x"), lost[0]) == b"x"
        await asyncio.sleep(0)
        assert lost[0].breaker.state is BreakerState.CLOSED

    run_virtual(scenario())


def test_new_link_closes_the_breaker_unless_the_peer_is_offline() -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        target = guard.get_target("peer", "node2:9002", "fast")
        for _ in range(3):
            with pytest.raises(TargetFailed):
                await start(guard, failing(TargetFailed("reset")), target)
        guard.record_probe_success(target)
        assert target.breaker.state is BreakerState.CLOSED
        guard.mark_offline("node2:9002")
        guard.record_probe_success(target)
        assert target.breaker.state is BreakerState.OPEN
        guard.allow_breaker_probes("node2:9002")
        guard.record_probe_success(target)
        assert target.breaker.state is BreakerState.CLOSED

    run_virtual(scenario())


def test_the_hook_keeps_a_breaker_closed() -> None:
    async def scenario() -> None:
        guard, _ = make_guard()
        asked: list[str] = []

        def may_open(target: CallTarget) -> bool:
            asked.append(target.name)
            return target.name != "node2:9002"

        guard.set_breaker_open_veto(may_open)
        kept = guard.get_target("peer", "node2:9002", "fast")
        opened = guard.get_target("peer", "node3:9002", "fast")
        for target in (kept, opened):
            for _ in range(3):
                with pytest.raises(TargetFailed):
                    await start(guard, failing(TargetFailed("reset")), target)
        assert kept.breaker.state is BreakerState.CLOSED
        assert opened.breaker.state is BreakerState.OPEN
        assert asked == ["node2:9002", "node3:9002"]

    run_virtual(scenario())


def test_disabled_guard_has_no_effect() -> None:
    async def scenario() -> None:
        guard, notes = make_guard(enabled=False)
        assert await start(guard, answering(b"x"), deadline_s=-1.0) == b"x"
        assert notes.outcomes == []

    run_virtual(scenario())
