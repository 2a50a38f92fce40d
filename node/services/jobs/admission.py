"""Decides when a step of background work may start in this process. The model is Ceph's mClock.

A step starts under one of two rules:

    reservation   A job may always run one step at a time for its share of the time, whatever the clients do.
    spare         Further steps fill the capacity that clients leave, by priority. At a client load of u (see
                  node.services.jobs.client_load), 1 / u - 1 of them run on average: 19 at 5 %, one at 50 %, none at 100
                  %. Deep queues of background work make requests slower, which raises the load and shortens them.

Steps are not interrupted, so a long step of a low priority does not count against a higher priority.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from node.runtime.interfaces import Clock
from node.services.jobs.catalog import JobSpec, Priority

MAX_SPARE_STEPS = 64
MAX_STEP_GAP_S = 2.0  # the longest wait after a step, so that one slow step cannot stall a job
RECHECK_S = 0.25  # between checks of the load while steps wait


@dataclass(slots=True)
class _JobQueue:
    """The waiting steps of one job. Their futures tell whether the step uses the reservation."""

    spec: JobSpec
    waiting: deque[asyncio.Future[bool]] = field(default_factory=deque)
    reserved_at: float = 0.0  # when the reservation is free again; infinite while it is in use
    admitted_at: int = 0  # the number of its last spare step, for turns within a priority


class StepAdmission:
    """Admits steps. `get_load` returns the client load (0 to 1), and `get_share` a job's share in percent."""

    def __init__(
        self, clock: Clock, get_load: Callable[[], float], get_share: Callable[[str], int]
    ) -> None:
        self._clock = clock
        self._get_load = get_load
        self._get_share = get_share
        self._queues: dict[str, _JobQueue] = {}
        self._spare_running: Counter[Priority] = Counter()
        self._spare_at = 0.0  # when the fraction of the spare limit allows another step
        self._admissions = 0
        self._timer: asyncio.TimerHandle | None = None

    @contextlib.asynccontextmanager
    async def admit(self, spec: JobSpec) -> AsyncIterator[None]:
        """Waits for the job's turn, which the reservation bounds, and accounts for the step."""
        queue = self._queues.setdefault(spec.name, _JobQueue(spec))
        turn: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        queue.waiting.append(turn)
        self._start_waiting_steps()
        began = math.inf
        try:
            await turn
            began = self._clock.monotonic()
            yield
        finally:
            if turn.done() and not turn.cancelled():
                took_s = max(self._clock.monotonic() - began, 0.0)
                self._end_step(queue, took_s, reserved=turn.result())
            else:
                turn.cancel()

    def compute_spare_limit(self) -> float:
        """Returns the average number of steps that may run beside the reservations."""
        load = self._get_load()
        return MAX_SPARE_STEPS if load <= 0 else min(max(1 / load - 1, 0.0), MAX_SPARE_STEPS)

    def _end_step(self, queue: _JobQueue, took_s: float, *, reserved: bool) -> None:
        now = self._clock.monotonic()
        if reserved:
            share = self._get_share(queue.spec.name) / 100
            queue.reserved_at = now + min(took_s * (1 / share - 1), MAX_STEP_GAP_S)
        else:
            self._spare_running[queue.spec.priority] -= 1
            if 0 < (limit := self.compute_spare_limit()) < 1:
                self._spare_at = now + min(took_s * (1 / limit - 1), MAX_STEP_GAP_S)
        self._start_waiting_steps()

    def _start_waiting_steps(self) -> None:
        now, limit = self._clock.monotonic(), self.compute_spare_limit()
        for queue in self._list_waiting_queues():
            if queue.reserved_at <= now:
                queue.reserved_at = math.inf
                queue.waiting.popleft().set_result(True)
        while waiting := self._list_waiting_queues():
            queue = min(waiting, key=lambda each: (each.spec.priority, each.admitted_at))
            if not self._has_spare_capacity(queue.spec.priority, limit, now):
                break
            self._spare_running[queue.spec.priority] += 1
            self._admissions += 1
            queue.admitted_at = self._admissions
            queue.waiting.popleft().set_result(False)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if waiting:
            moments = (self._spare_at, *(queue.reserved_at for queue in waiting))
            delay_s = min([RECHECK_S, *(at - now for at in moments if at > now)])
            self._timer = asyncio.get_running_loop().call_later(
                max(delay_s, 0.001), self._start_waiting_steps
            )

    def _has_spare_capacity(self, priority: Priority, limit: float, now: float) -> bool:
        running = sum(count for other, count in self._spare_running.items() if other <= priority)
        if limit >= 1:
            return running < round(limit)
        # Below this, even the longest gap would exceed the limit.
        return limit > 0.05 and not running and self._spare_at <= now

    def _list_waiting_queues(self) -> list[_JobQueue]:
        for queue in self._queues.values():
            while queue.waiting and queue.waiting[0].done():  # cancelled
                queue.waiting.popleft()
        return [queue for queue in self._queues.values() if queue.waiting]
