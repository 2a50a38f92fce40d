"""Holds the runtime state that the guard keeps for each call target (such as a peer or drive) and call policy."""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

from node.base.errors import HoldfastError
from node.runtime.guard.breaker import CircuitBreaker
from node.runtime.guard.bulkhead import Bulkhead
from node.runtime.guard.policy import RetryPolicy
from node.runtime.guard.retry import RetryBudget

_DELAY_HALF_LIFE_S = 2.0


class RecentDelay:
    """The longest recent delay. It fades slowly, so that timeouts do not shrink between two slow operations."""

    __slots__ = ("_at", "_seconds")

    def __init__(self) -> None:
        self._seconds = self._at = 0.0

    def record(self, seconds: float, now: float) -> None:
        self._seconds, self._at = max(seconds, self.value_s(now)), now

    def value_s(self, now: float) -> float:
        return self._seconds and self._seconds * math.exp2((self._at - now) / _DELAY_HALF_LIFE_S)


class CallTarget:
    """A peer connection, drive or remote endpoint with its own circuit breaker. Created by Guard.get_target."""

    __slots__ = (
        "_recent_delay", "breaker", "is_late", "kind", "klass", "name", "progress_at", "rested_until", "waiting",
        "waiting_since",
    )  # fmt: skip

    def __init__(self, kind: str, name: str, klass: str, breaker: CircuitBreaker) -> None:
        self.kind = kind
        self.name = name
        self.klass = klass
        self.breaker = breaker
        # Callbacks that fail each call in flight when the target is declared offline.
        self.waiting: dict[object, Callable[[HoldfastError], None]] = {}
        self.waiting_since: dict[object, float] = {}  # calls and stream steps, oldest first
        # The last delayed response. A prompt one proves no progress, because it may come from a cache.
        self.progress_at = -math.inf
        # A call that began before this may have to wait for a disk to spin up. Infinite while the drive rests.
        self.rested_until = -math.inf
        self.is_late = False  # a call group gave up on it, and it has not responded since
        self._recent_delay = RecentDelay()

    def record_delayed_response(self, seconds: float, now: float) -> None:
        self.progress_at = now
        self._recent_delay.record(seconds, now)

    def waited_s(self, now: float, position: int = 0) -> float:
        """Returns how long the oldest call, or the one at `position` behind it, has waited."""
        return now - next(islice(self.waiting_since.values(), position, None), now)

    def delay_s(self, now: float) -> float:
        """Returns how long calls are waiting, or have recently waited."""
        if not self.waiting_since:
            return self._recent_delay.value_s(now)
        return max(self.waited_s(now), self._recent_delay.value_s(now))

    def __repr__(self) -> str:
        return f"<Target {self.kind} {self.name} {self.klass} {self.breaker.state.name}>"


class InFlightCount:
    """The number of calls of one kind that are in flight."""

    __slots__ = ("running",)

    def __init__(self) -> None:
        self.running = 0


class PolicyState:
    """The bulkhead and retry budget of one Guard.run_with_retries policy."""

    __slots__ = ("budget", "bulkhead")

    def __init__(self, path: str, name: str, policy: RetryPolicy) -> None:
        self.bulkhead = Bulkhead(f"{path} {name}", policy.max_running, policy.max_waiting)
        self.budget = RetryBudget()


class RequestCounts(NamedTuple):
    """Client requests that are running and that have begun, and the total duration of those that have ended."""

    running: int = 0
    begun: int = 0
    busy_s: float = 0.0

    @classmethod
    def add_up(cls, *counts: RequestCounts) -> RequestCounts:
        return cls(*map(sum, zip(*counts, strict=True)))


class RequestStats:
    """Counts this process's S3 requests."""

    __slots__ = ("begun", "busy_s", "running")

    def __init__(self) -> None:
        self.running = 0
        self.begun = 0
        self.busy_s = 0.0

    def get_counts(self) -> RequestCounts:
        return RequestCounts(self.running, self.begun, self.busy_s)
