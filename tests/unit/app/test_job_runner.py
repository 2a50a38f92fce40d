"""Tests of the background job runner."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from node.app.job_runner import JobRunner, PeriodicJob
from node.base.errors import QuorumLost
from node.runtime.guard.guard import Guard
from node.runtime.system.scheduling import align_delay_to_tick
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.jobs.catalog import SCHEDULES
from tests.unit.runtime.observe.manual_clock import ManualClock


class Clock(SystemClock):
    """A clock whose sleeps last one event loop iteration."""

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(0)


async def test_job_runs_only_when_due_and_survives_failing_due_check() -> None:
    events: list[str] = []
    answers = [False, ValueError("asked too early"), True, False, True]
    finished = asyncio.Event()

    def is_due() -> bool:
        if not answers:
            finished.set()
            return False
        answer = answers.pop(0)
        events.append(str(answer))
        if isinstance(answer, Exception):
            raise answer
        return bool(answer)

    async def work(_deadline: float) -> None:
        events.append("run")

    def note(event: str, **_: Any) -> None:
        events.append(event)

    clock, rng = Clock(), SystemRng()
    runner = JobRunner(Guard(clock, rng), clock, rng, SimpleNamespace(warning=note, exception=note))
    runner.start(PeriodicJob(name="events", work=work, is_due=is_due))
    await finished.wait()
    await runner.stop()
    failed = "job failed unexpectedly"
    assert events == ["False", "asked too early", failed, "True", "run", "False", "True", "run"]


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ("uu...uuu...", []),
        ("uuuuuuuuuuuu...", ["job failed", "job recovered"]),
        ("u.u.u.u.u.", ["job failed"]),
        ("bbb...b", ["job failed unexpectedly", "job recovered", "job failed unexpectedly"]),
        ("uuuuuubub", ["job failed", "job failed unexpectedly"]),
    ],
)
async def test_one_line_is_logged_for_each_change_of_state(runs: str, expected: list[str]) -> None:
    """A run every 5 s finds the cluster unavailable (u), has a bug (b) or succeeds."""
    events: list[str] = []
    number = 0

    class SteppedClock(Clock):
        def monotonic(self) -> float:
            return super().monotonic() + 5 * number

    async def work(_deadline: float) -> None:
        if runs[number] != ".":
            raise QuorumLost() if runs[number] == "u" else KeyError()

    def note(event: str, **_: Any) -> None:
        events.append(event)

    clock, rng = SteppedClock(), SystemRng()
    log = SimpleNamespace(info=note, warning=note, exception=note)
    runner = JobRunner(Guard(clock, rng), clock, rng, log)
    while number < len(runs):
        await runner.run_once(PeriodicJob("events", work))
        number += 1
    assert events == expected


async def test_the_log_has_the_name_and_metrics_keep_the_released_label(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(SCHEDULES, "rebuild", replace(SCHEDULES["rebuild"], timeout_s=0.01))
    monkeypatch.setattr("node.app.job_runner.REPORT_UNAVAILABLE_AFTER_S", 0.0)
    logged, recorded = {}, []
    clock, rng = Clock(), SystemRng()
    guard = Guard(clock, rng)
    guard.observer = SimpleNamespace(record_call_durations=lambda *call: recorded.append(call[:3]))
    log = SimpleNamespace(warning=lambda _event, **fields: logged.update(fields))
    hanging = PeriodicJob("rebuild", lambda _deadline: asyncio.Event().wait())
    await JobRunner(guard, clock, rng, log).run_once(hanging)
    assert logged["job"] == "rebuild" and logged["error"].startswith("job rebuild: ")
    assert recorded == [("job", "fill", "timeout")]


@pytest.mark.parametrize("now", [0.0, 12.34, 99.999, 1e6 + 0.05])
def test_delays_end_on_common_ticks(now: float) -> None:
    for interval_s, tick_s in {0.1: 0.1, 0.23: 0.1, 0.47: 0.5, 2.0: 0.5, 3.3: 0.5}.items():
        taken_s = align_delay_to_tick(now, interval_s)
        ticks = (now + taken_s) / tick_s
        assert abs(ticks - round(ticks)) < 1e-6
        assert abs(taken_s - interval_s) <= tick_s / 2 + 1e-6


@pytest.mark.parametrize(
    ("runs", "is_listed"),
    [
        ("uuu", False),
        ("uuuu", True),
        ("uuuu.", False),
        ("uu.uu", False),
        ("b....", False),
        ("b...b.", True),
        ("bbbb" + "." * 46, False),
    ],
)
async def test_only_a_job_that_keeps_failing_is_listed(runs, is_listed):
    """A run every 20 s finds the cluster unavailable (u), has a bug (b) or succeeds."""
    clock, rng, results = ManualClock(), SystemRng(), iter(runs)

    async def work(_deadline):
        if (result := next(results)) != ".":
            raise QuorumLost() if result == "u" else KeyError("a client's secret")

    runner = JobRunner(Guard(clock, rng), clock, rng, Mock())
    for _ in runs:
        clock.at += 20
        await runner.run_once(PeriodicJob("usage", work))
    listed = runner.failures.list_lasting()
    assert ("usage" in listed) == is_listed and "secret" not in str(listed)
