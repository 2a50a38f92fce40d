"""A timer wheel that serves the timeouts of many calls with one event loop timer.

Nearly every call finishes long before its timeout, so a loop timer per call would be created only to be cancelled.
Timeouts are grouped in slots of TICK_S, and fire up to TICK_S late but never early. When the timer fires, leading
empty slots are discarded, so an idle node is not woken for calls that have already finished.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable
from functools import partial

from node.runtime.interfaces import Clock

Cancel = Callable[[], object]  # cancels a timeout; safe to call twice or after expiry

TICK_S = 0.01
_ROUND_UP = 0.999999  # tolerates floating-point error at a slot boundary


class TimerWheel:
    """Schedules timeouts on one event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slots: dict[int, dict[int, Callable[[], None]]] = {}
        self._count = 0
        self._order: list[int] = []  # a heap of slot numbers
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0

    def add(self, at: float, action: Callable[[], None]) -> Cancel:
        """Calls `action()` once clock.monotonic() reaches `at`."""
        number = int(at / TICK_S + _ROUND_UP)
        slot = self._slots.get(number)
        if slot is None:
            slot = self._slots[number] = {}
            heapq.heappush(self._order, number)
            if self._timer is None or number < self._timer_at:
                self._schedule_timer()
        self._count += 1
        slot[self._count] = action
        return partial(slot.pop, self._count, None)

    def _schedule_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = self._order[0]
        delay_s = self._timer_at * TICK_S - self._clock.monotonic()
        self._timer = asyncio.get_running_loop().call_later(
            max(0.0, delay_s), self._fire_due_timeouts
        )

    def _fire_due_timeouts(self) -> None:
        self._timer = None
        now = self._clock.monotonic() + TICK_S / 100  # the loop's clock may be rounded
        while self._order and self._order[0] * TICK_S <= now:
            slot = self._slots.pop(heapq.heappop(self._order))
            while slot:
                slot.popitem()[1]()
        while self._order and not self._slots[self._order[0]]:
            del self._slots[heapq.heappop(self._order)]
        if self._order and self._timer is None:
            self._schedule_timer()
