"""Tests `Guard.run_request`, which runs a client request until its deadline."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import DeadlineExceeded, NoSuchKey
from tests.fakes.virtual_time import run_virtual
from tests.unit.runtime.guard.guard_harness import make_guard


async def answer(after_s: float) -> str:
    await asyncio.sleep(after_s)
    return "done"


def test_a_request_is_counted_and_measured() -> None:
    async def scenario() -> None:
        guard, notes = make_guard()
        until = guard.clock.monotonic() + 5.0
        request = asyncio.ensure_future(guard.run_request("s3", "Get", answer(1.0), deadline=until))
        await asyncio.sleep(0.5)
        assert guard.requests.get_counts()[:2] == (1, 1)
        assert await request == "done"
        assert guard.requests.get_counts()[:2] == (0, 1)
        assert guard.requests.busy_s == pytest.approx(1.0) and notes.outcomes == ["ok"]

    run_virtual(scenario())


def test_request_ends_at_its_deadline_and_does_not_start_after_it() -> None:
    async def scenario() -> None:
        guard, notes = make_guard()
        began = guard.clock.monotonic()
        for deadline in (began + 2.0, began):
            with pytest.raises(DeadlineExceeded):
                await guard.run_request("s3", "Get", answer(99.0), deadline=deadline)
            assert guard.clock.monotonic() == pytest.approx(began + 2.0)
        assert guard.requests.running == 0 and notes.outcomes == ["timeout"]

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("error", "outcome"), [(NoSuchKey(), "client_error"), (TimeoutError(), "error")]
)
def test_errors_are_propagated(error: Exception, outcome: str) -> None:
    async def fail() -> None:
        raise error

    async def scenario() -> None:
        guard, notes = make_guard()
        with pytest.raises(type(error)):
            await guard.run_request("s3", "Get", fail(), deadline=guard.clock.monotonic() + 1.0)
        assert notes.outcomes == [outcome]

    run_virtual(scenario())
