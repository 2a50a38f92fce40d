"""A circuit breaker, which stops calls to a failing target and detects its recovery.

A CLOSED breaker admits every call. It becomes OPEN after `failures` consecutive failures or too many slow calls,
and then rejects calls without sending them. After a delay it becomes HALF_OPEN and admits exactly one probe, whose
result closes or reopens it. The delay grows from `open_s` to `open_cap_s`, with jitter.

Membership can override this. `force_open` opens the breaker indefinitely for an offline node, so that no client
request has to probe it. It becomes half-open when heartbeats resume.

Each call carries its admission ticket, so a result that arrives after a state change is ignored. A neutral result,
such as a cancellation, frees the probe slot without changing the state.

Without traffic a breaker would stay open and misreport a healthy peer, so `needs_probe` asks the owner to send a probe.
The owner may also veto an opening caused by failures, to keep breakers from removing enough targets to lose quorum.

This module does no I/O: time and randomness are arguments.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass

REFUSED = -1
PASS = 0  # higher tickets are probes


class BreakerState(enum.IntEnum):
    """The state of a circuit breaker. The values are exported as a metric."""

    CLOSED = 0
    HALF_OPEN = 1
    OPEN = 2


CLOSED = BreakerState.CLOSED  # read on every call, and enum lookups are slow


@dataclass(frozen=True, slots=True, kw_only=True)
class BreakerThresholds:
    """The thresholds of a circuit breaker. It opens when `slow_share` of `slow_window` calls take at least `slow_s`."""

    failures: int = 3
    slow_s: float = 1.0
    slow_window: int = 32
    slow_share: float = 0.5
    open_s: float = 1.0
    open_cap_s: float = 2.0
    growth: float = 1.5
    jitter: float = 0.2

    def __post_init__(self) -> None:
        assert self.failures > 0 and self.slow_window > 0 and 0 < self.slow_share <= 1
        assert 0 < self.open_s <= self.open_cap_s and self.growth >= 1 and 0 <= self.jitter < 1


class CircuitBreaker:
    __slots__ = (
        "_calls",
        "_failures",
        "_next_probe",
        "_openings",
        "_permit",
        "_probe",
        "_reopen_at",
        "_rules",
        "_slow",
        "state",
    )

    def __init__(self, rules: BreakerThresholds, permit: Callable[[], bool] = lambda: True) -> None:
        """`permit` is called before failures open the breaker, and keeps it closed by returning False."""
        self.state = BreakerState.CLOSED
        self._rules = rules
        self._permit = permit
        self._failures = 0
        self._calls = 0
        self._slow = 0
        self._openings = 0  # consecutive, since it was last closed
        self._reopen_at = 0.0
        self._probe = 0  # ticket of the probe in flight, or 0
        self._next_probe = 1

    def request_ticket(self, now: float) -> int:
        """Returns REFUSED, PASS or a probe ticket. Every admitted call must report exactly one result."""
        if self.state is CLOSED:
            return PASS
        if self.state is BreakerState.OPEN:
            if now < self._reopen_at:
                return REFUSED
            self.state = BreakerState.HALF_OPEN
        if self._probe:
            return REFUSED
        self._probe = self._next_probe
        self._next_probe += 1
        return self._probe

    def would_refuse(self, now: float) -> bool:
        """Returns whether `request_ticket` would refuse, without taking the probe slot."""
        if self.state is CLOSED:
            return False
        if self.state is BreakerState.OPEN:
            return now < self._reopen_at
        return self._probe != 0

    def needs_probe(self, now: float) -> bool:
        """Returns whether a probe has been allowed for a while but no call has arrived to be one."""
        waited_s = now - self._reopen_at
        closed = self.state is CLOSED
        return not closed and not self._probe and waited_s >= self._rules.open_cap_s

    def record_success(self, ticket: int, now: float, seconds: float) -> bool:
        """Records a response that took `seconds`. Returns whether the state changed."""
        if self.state is CLOSED:
            self._failures = 0
            self._calls += 1
            if seconds >= self._rules.slow_s:
                self._slow += 1
            if self._calls >= self._rules.slow_window:
                too_slow = self._slow >= self._rules.slow_share * self._calls
                self._calls = self._slow = 0
                if too_slow and self._permit():
                    self._open(now, 0.0)
                    return True
        elif ticket > PASS and ticket == self._probe:
            self._close()
            return True
        return False

    def record_failure(self, ticket: int, now: float, jitter: float) -> None:
        """Records a failure of the target. `jitter` is in [0, 1)."""
        if self.state is CLOSED:
            self._failures += 1
            if self._failures >= self._rules.failures and self._permit():
                self._open(now, jitter)
        elif ticket > PASS and ticket == self._probe:
            self._open(now, jitter)

    def record_inconclusive(self, ticket: int) -> None:
        """Records a result that reveals nothing about the target."""
        if ticket > PASS and ticket == self._probe:
            self._probe = 0

    def force_open(self) -> None:
        """Rejects every call until a probe is allowed again, because the target is offline."""
        self.state = BreakerState.OPEN
        self._reopen_at = math.inf
        self._probe = 0

    def allow_probe(self) -> None:
        """Allows one probe immediately, because the target is responding again."""
        if self.state is BreakerState.OPEN:
            self.state = BreakerState.HALF_OPEN
            self._probe = 0
            self._reopen_at = 0.0

    def mark_healthy(self) -> None:
        """Closes the breaker on evidence other than a call, unless it was forced open."""
        if self.state is BreakerState.HALF_OPEN or self._reopen_at != math.inf:
            self._close()

    def seconds_until_probe(self, now: float) -> float:
        """Returns the seconds until a probe is allowed: 0 if now, infinity while forced open."""
        if self.state is not BreakerState.OPEN:
            return 0.0
        return max(0.0, self._reopen_at - now)

    def _open(self, now: float, jitter: float) -> None:
        rules = self._rules
        pause_s = min(rules.open_cap_s, rules.open_s * rules.growth**self._openings)
        self._openings = min(self._openings + 1, 32)  # keeps the power finite
        self._reopen_at = now + pause_s * (1 - rules.jitter * jitter)
        self._probe = 0
        self.state = BreakerState.OPEN

    def _close(self) -> None:
        self.state = BreakerState.CLOSED
        self._failures = self._calls = self._slow = self._openings = 0
        self._probe = 0
        self._reopen_at = 0.0
