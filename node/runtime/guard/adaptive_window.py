"""A concurrency limit that follows the measured rate of the drives behind it, like TCP's congestion window.

Work that took longer than the target shrinks the window to what would have finished in time, and other work widens it
by one. The queue at the drives therefore stays short whatever their speed, and the rest waits here, where it delays
neither reads nor health checks.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from node.base.errors import DeadlineExceeded
from node.base.limits import NOTICEABLE_DELAY_S, STALL_TIMEOUT_S
from node.runtime.guard.backpressure import Backpressure
from node.runtime.guard.bulkhead import Bulkhead
from node.runtime.guard.targets import RecentDelay
from node.runtime.interfaces import Clock

_MAX_WAITING = 4096


class AdaptiveWindow:
    """Admits between `least` and `most` units of work at a time, in arrival order."""

    def __init__(
        self,
        name: str,
        clock: Clock,
        backpressure: Backpressure,
        *,
        target_s: float,
        least: int,
        most: int,
    ) -> None:
        self.size = most
        self._clock = clock
        self._backpressure = backpressure
        self._target_s = target_s
        self._least, self._most = min(least, most), most
        self._permits = Bulkhead(name, most, _MAX_WAITING)
        self._waiting_since: dict[object, float] = {}  # oldest first
        self._recent_wait = RecentDelay()

    def queue_delay_s(self, now: float) -> float:
        """Returns how long work has recently waited for the window."""
        oldest = next(iter(self._waiting_since.values()), now)
        return max(now - oldest, self._recent_wait.value_s(now))

    async def acquire(self) -> Callable[[], None]:
        """Waits for room, and returns the function to call when the work is done. Raises Shed or DeadlineExceeded."""
        if not self._permits.try_acquire():
            await self._wait_for_permit()
        began, in_flight = self._clock.monotonic(), self._permits.running
        return lambda: self._release(self._clock.monotonic() - began, in_flight)

    async def _wait_for_permit(self) -> None:
        place = object()
        self._waiting_since[place] = self._clock.monotonic()
        try:
            async with self._backpressure.wait_in_queue(STALL_TIMEOUT_S):
                await self._permits.acquire()
        except TimeoutError:
            raise DeadlineExceeded(f"timed out in the queue of {self._permits.name}") from None
        finally:
            now = self._clock.monotonic()
            if (waited_s := now - self._waiting_since.pop(place)) >= NOTICEABLE_DELAY_S:
                self._recent_wait.record(waited_s, now)

    def _release(self, seconds: float, in_flight: int) -> None:
        # Without saturation the work was slow for a reason of its own, such as a contended lock.
        if seconds > self._target_s and self._backpressure.is_saturated:
            in_time = math.ceil(in_flight * self._target_s / seconds)
            self.size = max(self._least, min(self.size, in_time))
        else:
            self.size = min(self._most, self.size + 1)
        self._permits.resize(self.size)
        self._permits.release()
