"""Throttles background work while clients are active.

`clients` counts the requests of about the last half second on this node or the busiest peer, whose drives do most
of the repair work. Without requests, work runs at full speed and concurrency. With any request, concurrency drops
to one, and each item is followed by a delay of at least THROTTLE_DELAY_FACTOR times its duration, so clients
compete with at most a quarter of one stream of work.

The delay adapts by comparing this node's requests that started during work with those that started during a delay.
It grows if they take MAX_CLIENT_SLOWDOWN times as long, and shrinks if they hardly differ. It is capped, so repair
always progresses, and never drops below the factor, because the impact on other nodes is not measured.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from node.buckets.repair_pause import RepairPauseFlag
from node.limits import MAX_THROTTLE_DELAY_S, THROTTLE_DELAY_FACTOR
from node.runtime.interfaces import Clock

MAX_DELAY_FACTOR = 30.0  # upper limit of the adaptive factor
MAX_CLIENT_SLOWDOWN = 1.5  # tolerated latency ratio during background work
MIN_IMPACT_SAMPLES = 50  # requests of each kind needed for a comparison
T = TypeVar("T")
R = TypeVar("R")


_SLOW = 0.9  # the quantile that is compared: clients notice slow requests
_STEP = 0.1  # of the quantile estimate, in log space
_PIECES_KEPT = 64
_REQUESTS_KEPT = 4096


class ClientImpactEstimator:
    """Estimates how much background work slows down client requests."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # (start, end).
        self._work_intervals: deque[tuple[float, float]] = deque(maxlen=_PIECES_KEPT)
        # (start, seconds).
        self._requests: deque[tuple[float, float]] = deque(maxlen=_REQUESTS_KEPT)
        self._slow = {True: 0.0, False: 0.0}  # log seconds, by "during work"
        self._seen = {True: 0, False: 0}

    def record_request(self, seconds: float, began: float | None = None) -> None:
        """Records a successful request. Without `began`, it is taken to have just ended."""
        if began is None:
            began = self._clock.monotonic() - seconds
        self._requests.append((began, seconds))

    def record_background_work(self, seconds: float) -> None:
        """Records a finished work item and classifies the requests recorded so far."""
        now = self._clock.monotonic()
        self._work_intervals.append((now - seconds, now))
        while self._requests:
            began, took_s = self._requests.popleft()
            during_work = self._was_work_running_at(began)
            if during_work is not None:
                self._update_latency_quantile(during_work, math.log(max(took_s, 1e-6)))

    def _was_work_running_at(self, moment: float) -> bool | None:
        """Classifies a request by its start time, because long requests would overlap work more often."""
        for begin, end in reversed(self._work_intervals):
            if moment >= end:
                return False
            if moment >= begin:
                return True
        return None

    def _update_latency_quantile(self, during_work: bool, value: float) -> None:
        """Moves the estimate towards the quantile: nine steps up for a slower request, otherwise one down."""
        if not self._seen[during_work]:
            self._slow[during_work] = value
        else:
            above = value > self._slow[during_work]
            self._slow[during_work] += _STEP * (_SLOW if above else _SLOW - 1)
        self._seen[during_work] += 1

    def estimate_slowdown(self) -> float | None:
        """Returns the latency ratio of slow requests, or None until enough were seen since the last result."""
        if min(self._seen.values()) < MIN_IMPACT_SAMPLES:
            return None
        self._seen = {True: 1, False: 1}
        return math.exp(self._slow[True] - self._slow[False])


class BackgroundThrottle:
    """Slows down all of a node's background drive I/O while clients are active."""

    def __init__(self, clock: Clock, clients: Callable[[], int]) -> None:
        self._clock = clock
        self._clients = clients
        self.client_impact = ClientImpactEstimator(clock)
        self.delay_factor = THROTTLE_DELAY_FACTOR

    def has_active_clients(self) -> bool:
        return self._clients() > 0

    async def sleep_after_work(self, worked_s: float) -> None:
        """Sleeps after a work item that took `worked_s`, if clients are active."""
        self.client_impact.record_background_work(worked_s)
        if self.has_active_clients():
            self._adjust_delay()
            await self._clock.sleep(min(worked_s * self.delay_factor, MAX_THROTTLE_DELAY_S))

    def _adjust_delay(self) -> None:
        slowed = self.client_impact.estimate_slowdown()
        if slowed is not None and slowed > MAX_CLIENT_SLOWDOWN:
            self.delay_factor = min(self.delay_factor * 1.5, MAX_DELAY_FACTOR)
        elif slowed is not None and slowed < 1 + (MAX_CLIENT_SLOWDOWN - 1) / 2:
            self.delay_factor = max(self.delay_factor / 1.2, THROTTLE_DELAY_FACTOR)

    async def run_throttled(
        self,
        items: Sequence[T],
        work: Callable[[T], Awaitable[R]],
        *,
        concurrency: int,
        until: float,
        pause: RepairPauseFlag | None = None,
    ) -> list[R]:
        """Runs `work` on the items, starting them in order.

        Skips items that were not started by `until` (monotonic) or before `pause` was set. An exception cancels the
        rest.
        """
        results: list[R] = []
        begun = 0

        async def worker(number: int) -> None:
            nonlocal begun
            while begun < len(items) and self._clock.monotonic() < until:
                if pause is not None and pause.paused:
                    return
                if number and self.has_active_clients():
                    await self._clock.sleep(MAX_THROTTLE_DELAY_S)
                    continue
                item = items[begun]
                begun += 1
                began = self._clock.monotonic()
                results.append(await work(item))
                await self.sleep_after_work(self._clock.monotonic() - began)

        workers = [asyncio.ensure_future(worker(n)) for n in range(min(concurrency, len(items)))]
        try:
            await asyncio.gather(*workers)
        finally:
            for one in workers:
                one.cancel()  # if another one failed
        return results
