"""Runs background jobs periodically, each with its own timeout and concurrency limit."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from node.errors import HoldfastError
from node.guard.guard import Guard
from node.guard.policy import JOBS
from node.observe.log import Log
from node.runtime.interfaces import Clock, Rng
from node.runtime.scheduling import align_delay_to_tick


@dataclass(frozen=True, slots=True)
class PeriodicJob:
    """A periodic job. `name` is its key in JOBS, and `interval_s` is the time from the end of a run to the next.

    `work` takes a deadline. A run is skipped while `is_due` returns False.
    """

    name: str
    interval_s: float
    work: Callable[[float], Awaitable[object]]
    is_due: Callable[[], bool] = lambda: True


class JobRunner:
    """Schedules jobs. An exception ends the current run and never the job."""

    def __init__(self, guard: Guard, clock: Clock, rng: Rng, log: Log) -> None:
        self._guard = guard
        self._clock = clock
        self._rng = rng
        self._log = log
        self._tasks: list[asyncio.Task[None]] = []
        self.jobs: list[PeriodicJob] = []

    def start(self, job: PeriodicJob) -> None:
        assert job.name in JOBS, f"the job {job.name} has no policy"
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
        """Runs the job once within its policy's timeout, and logs any error."""
        policy = JOBS[job.name]
        deadline = self._clock.monotonic() + policy.total_s
        try:
            await self._guard.run_with_retries(
                "job", job.name, policy, None, job.work, deadline=deadline
            )
        except HoldfastError as error:
            self._log.warning("job failed", job=job.name, error=str(error))
        except Exception:
            self._log.exception("job failed unexpectedly", job=job.name)

    def _is_due(self, job: PeriodicJob) -> bool:
        try:
            return job.is_due()
        except Exception:
            self._log.exception("job failed unexpectedly", job=job.name)
            return False

    async def _run_periodically(self, job: PeriodicJob) -> None:
        while True:
            if self._is_due(job):
                await self.run_once(job)
            # Jitter keeps the nodes from doing the same thing at the same moment.
            interval_s = job.interval_s * self._rng.uniform(0.8, 1.2)
            await self._clock.sleep(align_delay_to_tick(self._clock.monotonic(), interval_s))
