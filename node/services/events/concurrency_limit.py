"""Finds out how many concurrent requests a receiver can take, from its response times.

A receiver that waits for something else, such as a database, takes hundreds without slowing down, and needs them to
reach a useful rate. One that handles a request at a time only queues them, until they time out and are sent again.
"""

from __future__ import annotations

from dataclasses import dataclass

from node.base.limits import EVENTS_CONCURRENCY, MAX_EVENTS_CONCURRENCY

# Factors of the receiver's response time under little load. Doubling the limit of a saturated one doubles that time.
GROW_BELOW, SHRINK_ABOVE = 1.6, 3.0
MAX_SLOW_ROUNDS = 100  # then the receiver is measured again, because it may be slower at any load


@dataclass(slots=True)
class Round:
    """The requests that start under one value of the limit, until twice that many have succeeded."""

    peak: int = 0  # of running requests
    successes: int = 0
    failures: int = 0
    total_s: float = 0.0


class ConcurrencyLimit:
    """The limit of one receiver. `value` doubles while it is reached and the responses stay as fast."""

    def __init__(self, timeout_s: float) -> None:
        self.value = EVENTS_CONCURRENCY
        self._timeout_s = timeout_s
        self._running = 0
        self._round = Round()
        self._unloaded_s = 0.0
        self._slow_rounds = 0

    def begin_request(self) -> Round:
        self._running += 1
        self._round.peak = max(self._round.peak, self._running)
        return self._round

    def end_request(self, begun_in: Round, elapsed_s: float, *, has_failed: bool) -> None:
        self._running -= 1
        if begun_in is not self._round:
            return  # its time says nothing about the present limit
        if has_failed:
            begun_in.failures += 1
            if begun_in.failures >= self.value // 4:
                self._begin_round(EVENTS_CONCURRENCY)
            return
        begun_in.successes += 1
        begun_in.total_s += elapsed_s
        if begun_in.successes >= 2 * self.value:
            self._begin_round(self._choose_value(begun_in.total_s / begun_in.successes))

    def _choose_value(self, mean_s: float) -> int:
        if self.value == EVENTS_CONCURRENCY or mean_s < self._unloaded_s:
            self._unloaded_s = mean_s
        if mean_s > min(SHRINK_ABOVE * self._unloaded_s, self._timeout_s / 2):
            return self.value // 2
        if mean_s > min(GROW_BELOW * self._unloaded_s, self._timeout_s / 4):
            self._slow_rounds += 1
            return self.value if self._slow_rounds < MAX_SLOW_ROUNDS else EVENTS_CONCURRENCY
        return self.value * 2 if self._round.peak >= self.value else self.value

    def _begin_round(self, value: int) -> None:
        value = max(EVENTS_CONCURRENCY, min(value, MAX_EVENTS_CONCURRENCY))
        if value != self.value:
            self._slow_rounds = 0
        self.value, self._round = value, Round()
