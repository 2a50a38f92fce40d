"""How fast background work may go: it yields to clients.

Theory of operation. `clients` counts the requests of about the last half second, here or at the busiest other
node (their drives do most of what repair asks for). While there are none, work goes on as fast as it can,
`no_delay` pieces beside each other. With the first request one piece is left, and after each piece it rests for
THROTTLE_DELAY_FACTOR times what that took or longer: at most a quarter of one stream of work meets the clients. How much
longer, this node's clients say: requests that began while a piece was at work are held against those that began in a
rest. Where they take MAX_CLIENT_SLOWDOWN times as long, rests grow; where they hardly differ, rests shrink again. A rest is
bounded, so repair never stands still, however busy the cluster is. What other nodes' work costs is not seen here, so
rests never get shorter than the factor.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TypeVar

from node.buckets.repair_pause import PauseSwitch
from node.limits import MAX_THROTTLE_DELAY_S, THROTTLE_DELAY_FACTOR
from node.runtime.ports import Clock

MAX_DELAY_FACTOR = 30.0  # and up to this where they feel it
MAX_CLIENT_SLOWDOWN = 1.5  # requests may take so many times as long beside background work
MIN_IMPACT_SAMPLES = 50  # requests of either kind, before what they felt counts
T = TypeVar("T")
R = TypeVar("R")


_SLOW = 0.9  # the quantile that is compared: the slower requests are what clients complain about
_STEP = 0.1  # of its estimates, in logarithms: a tenth up or down
_PIECES_KEPT = 64
_REQUESTS_KEPT = 4096


class ClientImpact:
    """How much slower clients' requests are beside background work than in its rests."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pieces: deque[tuple[float, float]] = deque(maxlen=_PIECES_KEPT)  # from, to
        self._requests: deque[tuple[float, float]] = deque(maxlen=_REQUESTS_KEPT)  # from, seconds
        self._slow = {True: 0.0, False: 0.0}  # logarithms of seconds, beside work and in rests
        self._seen = {True: 0, False: 0}

    def request_took(self, seconds: float, began: float | None = None) -> None:
        """A client's request has ended well: just now, where it is not said when it began."""
        if began is None:
            began = self._clock.monotonic() - seconds
        self._requests.append((began, seconds))

    def worked(self, seconds: float) -> None:
        """A piece of work has ended: now it is known which requests began beside it."""
        now = self._clock.monotonic()
        self._pieces.append((now - seconds, now))
        while self._requests:
            began, took_s = self._requests.popleft()
            during_work = self._was_at_work(began)
            if during_work is not None:
                self._learn(during_work, math.log(max(took_s, 1e-6)))

    def _was_at_work(self, moment: float) -> bool | None:
        """By when a request began: long ones would else meet work more often for their length alone."""
        for begin, end in reversed(self._pieces):
            if moment >= end:
                return False
            if moment >= begin:
                return True
        return None

    def _learn(self, during_work: bool, value: float) -> None:
        """One step towards the quantile: up by 9 where a request was slower, down by 1 where it was not."""
        if not self._seen[during_work]:
            self._slow[during_work] = value
        else:
            above = value > self._slow[during_work]
            self._slow[during_work] += _STEP * (_SLOW if above else _SLOW - 1)
        self._seen[during_work] += 1

    def slowed(self) -> float | None:
        """How many times as long slow requests take beside work; None until enough was seen since the last answer."""
        if min(self._seen.values()) < MIN_IMPACT_SAMPLES:
            return None
        self._seen = {True: 1, False: 1}
        return math.exp(self._slow[True] - self._slow[False])


class Throttle:
    """Shared by all background work of a node that reads or writes drives."""

    def __init__(self, clock: Clock, clients: Callable[[], int]) -> None:
        self._clock = clock
        self._clients = clients
        self.client_impact = ClientImpact(clock)
        self.delay_factor = THROTTLE_DELAY_FACTOR

    def busy(self) -> bool:
        return self._clients() > 0

    async def delay(self, worked_s: float) -> None:
        """After a piece of work that took so long: nothing while no client is served."""
        self.client_impact.worked(worked_s)
        if self.busy():
            self._adapt()
            await self._clock.sleep(min(worked_s * self.delay_factor, MAX_THROTTLE_DELAY_S))

    def _adapt(self) -> None:
        slowed = self.client_impact.slowed()
        if slowed is not None and slowed > MAX_CLIENT_SLOWDOWN:
            self.delay_factor = min(self.delay_factor * 1.5, MAX_DELAY_FACTOR)
        elif slowed is not None and slowed < 1 + (MAX_CLIENT_SLOWDOWN - 1) / 2:
            self.delay_factor = max(self.delay_factor / 1.2, THROTTLE_DELAY_FACTOR)

    async def each(
        self,
        items: Sequence[T],
        work: Callable[[T], Awaitable[R]],
        *,
        concurrency: int,
        until: float,
        pause: PauseSwitch | None = None,
    ) -> list[R]:
        """`work` on each item, begun in their order.

        Items not begun at `until` (monotonic), or when `pause` was switched on, are left out.
        What `work` raises ends the others, too.
        """
        results: list[R] = []
        begun = 0

        async def worker(number: int) -> None:
            nonlocal begun
            while begun < len(items) and self._clock.monotonic() < until:
                if pause is not None and pause.paused:
                    return
                if number and self.busy():
                    await self._clock.sleep(MAX_THROTTLE_DELAY_S)
                    continue
                item = items[begun]
                begun += 1
                began = self._clock.monotonic()
                results.append(await work(item))
                await self.delay(self._clock.monotonic() - began)

        workers = [asyncio.ensure_future(worker(n)) for n in range(min(concurrency, len(items)))]
        try:
            await asyncio.gather(*workers)
        finally:
            for one in workers:
                one.cancel()  # where another has failed
        return results


class ClientLoad:
    """How many client requests there are. `tick` now and then; `others` is what peers last said of theirs."""

    def __init__(
        self, activity: Callable[[], tuple[int, int]], others: Callable[[], Iterable[int]]
    ) -> None:
        """`activity`: requests under way at this node, and how many there were since its start."""
        self._activity = activity
        self._others = others
        self._begun = 0
        self.own = 0

    def tick(self) -> int:
        """-> requests of this node since the last tick, to be told to peers."""
        running, begun = self._activity()
        self.own = max(running, begun - self._begun)
        self._begun = begun
        return self.own

    def count(self) -> int:
        """At this node or at the busiest other one."""
        return max(self.own, self._activity()[0], max(self._others(), default=0))
