"""Jobs run again and again, whatever they raise, and not where there is nothing to do."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from node.app.runner import Job, Runner
from node.guard.guard import Guard
from node.limits import BACKGROUND_TICK_S
from node.runtime.scheduling import aligned_delay
from node.runtime.system import SystemClock, SystemRng


class Clock(SystemClock):
    """Pauses are turns of the loop."""

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(0)


async def test_what_is_not_due_is_not_run_and_a_question_that_fails_ends_no_job() -> None:
    story: list[str] = []
    answers = [False, ValueError("asked too early"), True, False, True]
    told = asyncio.Event()

    def is_due() -> bool:
        if not answers:
            told.set()
            return False
        answer = answers.pop(0)
        story.append(str(answer))
        if isinstance(answer, Exception):
            raise answer
        return bool(answer)

    async def work(_deadline: float) -> None:
        story.append("run")

    def note(event: str, **_: Any) -> None:
        story.append(event)

    clock, rng = Clock(), SystemRng()
    runner = Runner(Guard(clock, rng), clock, rng, SimpleNamespace(warning=note, exception=note))
    runner.start(Job(name="events", interval_s=1.0, work=work, is_due=is_due))
    await told.wait()
    await runner.stop()
    failed = "a job failed unexpectedly"
    assert story == ["False", "asked too early", failed, "True", "run", "False", "True", "run"]


@pytest.mark.parametrize("now", [0.0, 12.34, 99.999, 1e6 + 0.05])
def test_pauses_of_different_lengths_end_on_common_ticks(now: float) -> None:
    for interval_s in (0.1, 0.47, 2.0, 3.3):
        taken_s = aligned_delay(now, interval_s)
        ticks = (now + taken_s) / BACKGROUND_TICK_S
        assert abs(ticks - round(ticks)) < 1e-6
        assert abs(taken_s - interval_s) <= BACKGROUND_TICK_S / 2 + 1e-6
