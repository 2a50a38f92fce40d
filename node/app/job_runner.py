"""Runs background jobs periodically, each with its own timeout."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from node.base.errors import HoldfastError, Unavailable
from node.base.limits import IDLE_TICK_S
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import RetryPolicy
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.failure_streaks import FailureStreaks
from node.runtime.observe.log import Log
from node.runtime.system.scheduling import align_delay_to_tick
from node.services.jobs.catalog import SCHEDULES

# A starting cluster, or a peer whose death is not detected yet, makes jobs fail for a few seconds.
REPORT_UNAVAILABLE_AFTER_S = 20.0
RECOVERED_AFTER_S = 10.0  # without a failure; a run with nothing to do succeeds in between
# A job that meets a bug may do nothing for minutes, and then meet it again.
BUG_FORGOTTEN_AFTER_S = 900.0


@dataclass(frozen=True, slots=True)
class PeriodicJob:
    """The code of a name in SCHEDULES. `work` takes a deadline. A run is skipped while `is_due` returns False.

    While `keeps_pace` returns True, the job keeps its interval on an idle node too. Otherwise it waits for
    `idle_tick_s` there.
    """

    name: str
    work: Callable[[float], Awaitable[object]]
    is_due: Callable[[], bool] = lambda: True
    keeps_pace: Callable[[], bool] = lambda: False
    idle_tick_s: float = IDLE_TICK_S


@dataclass(slots=True)
class _FailureStreak:
    began_at: float
    latest_at: float = 0.0
    logged: set[type[Exception]] = field(default_factory=set)


class JobRunner:
    """Schedules jobs. An exception ends the current run and never the job."""

    def __init__(self, guard: Guard, clock: Clock, rng: Rng, log: Log) -> None:
        self._guard = guard
        self._clock = clock
        self._rng = rng
        self._log = log
        self._tasks: list[asyncio.Task[None]] = []
        self._streaks: dict[str, _FailureStreak] = {}
        self.failures = FailureStreaks(clock)
        self.jobs: list[PeriodicJob] = []

    def start(self, job: PeriodicJob) -> None:
        assert job.name in SCHEDULES, f"the job {job.name} is not in the catalog"
        self.jobs.append(job)
        self._tasks.append(
            asyncio.get_running_loop().create_task(
                self._run_periodically(job), name=f"job {job.name}"
            )
        )

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task

    async def run_once(self, job: PeriodicJob) -> None:
        """Runs the job once within its timeout, and logs when it starts or stops failing."""
        schedule = SCHEDULES[job.name]
        policy = RetryPolicy(schedule.timeout_s, schedule.timeout_s)
        began = self._clock.monotonic()
        deadline = began + schedule.timeout_s
        try:
            await self._guard.run_with_retries(
                "job", job.name, policy, None, job.work, deadline=deadline, label=schedule.label
            )
        except Exception as error:
            self._record_failure(job, error, began)
        else:
            self.failures.record_success(job.name)
            streak = self._streaks.get(job.name)
            if streak is not None and began - streak.latest_at >= RECOVERED_AFTER_S:
                del self._streaks[job.name]
                if streak.logged:
                    self._log.info("job recovered", job=job.name)

    def _record_failure(self, job: PeriodicJob, error: Exception, began: float) -> None:
        """Logs each kind of error once until the job recovers."""
        if isinstance(error, HoldfastError):
            self.failures.record_failure(job.name, str(error), quiet_s=RECOVERED_AFTER_S)
        else:  # its text may hold anything, so only the log has it
            reason = f"unexpected {type(error).__name__}"
            self.failures.record_failure(job.name, reason, quiet_s=BUG_FORGOTTEN_AFTER_S)
        streak = self._streaks.setdefault(job.name, _FailureStreak(began))
        streak.latest_at = now = self._clock.monotonic()
        kind = Unavailable if isinstance(error, Unavailable) else type(error)
        is_brief = kind is Unavailable and now - streak.began_at < REPORT_UNAVAILABLE_AFTER_S
        if is_brief or kind in streak.logged:
            return
        streak.logged.add(kind)
        if isinstance(error, HoldfastError):
            self._log.warning("job failed", job=job.name, error=str(error))
        else:
            self._log.exception("job failed unexpectedly", job=job.name)

    def _is_due(self, job: PeriodicJob) -> bool:
        try:
            return job.is_due()
        except Exception as error:
            self._record_failure(job, error, self._clock.monotonic())
            return False

    async def _run_periodically(self, job: PeriodicJob) -> None:
        while True:
            if self._is_due(job):
                await self.run_once(job)
            else:
                self.failures.record_success(job.name)
            # Jitter keeps the nodes from doing the same thing at the same moment.
            interval_s = SCHEDULES[job.name].interval_s * self._rng.uniform(0.8, 1.2)
            delay_s = align_delay_to_tick(self._clock.monotonic(), interval_s)
            if job.keeps_pace():
                await self._clock.sleep(delay_s)
            else:
                await self._guard.pacer.sleep(delay_s, job.idle_tick_s)
