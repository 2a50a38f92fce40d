"""Guard.within: a client's request until its deadline, in virtual time."""

from __future__ import annotations

import asyncio

import pytest

from node.errors import DeadlineExceeded, NoSuchKey
from tests.fakes.virtual_time import run_virtual
from tests.unit.guard_world import make_guard


async def answer(after_s: float) -> str:
    await asyncio.sleep(after_s)
    return "done"


def test_a_request_is_counted_and_measured() -> None:
    async def story() -> None:
        guard, notes = make_guard()
        took: list[float] = []
        guard.requests.took = took.append
        until = guard.clock.monotonic() + 5.0
        request = asyncio.ensure_future(guard.within("s3", "Get", answer(1.0), deadline=until))
        await asyncio.sleep(0.5)
        assert guard.requests.activity() == (1, 1)
        assert await request == "done"
        assert guard.requests.activity() == (0, 1)
        assert took == [pytest.approx(1.0)] and notes.outcomes == ["ok"]

    run_virtual(story())


def test_it_ends_with_its_deadline_and_does_not_begin_behind_it() -> None:
    async def story() -> None:
        guard, notes = make_guard()
        began = guard.clock.monotonic()
        for deadline in (began + 2.0, began):
            with pytest.raises(DeadlineExceeded):
                await guard.within("s3", "Get", answer(99.0), deadline=deadline)
            assert guard.clock.monotonic() == pytest.approx(began + 2.0)
        assert guard.requests.running == 0 and notes.outcomes == ["timeout"]

    run_virtual(story())


@pytest.mark.parametrize(
    ("error", "outcome"), [(NoSuchKey(), "client_error"), (TimeoutError(), "error")]
)
def test_what_it_raises_goes_on(error: Exception, outcome: str) -> None:
    async def fail() -> None:
        raise error

    async def story() -> None:
        guard, notes = make_guard()
        with pytest.raises(type(error)):
            await guard.within("s3", "Get", fail(), deadline=guard.clock.monotonic() + 1.0)
        assert notes.outcomes == [outcome]

    run_virtual(story())
