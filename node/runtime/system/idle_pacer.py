"""Slows the periodic work of an idle single node down to one shared tick, because wake-ups are most of its CPU time.

The work still runs, so nothing has to announce that it has become due. A node with peers keeps its usual pace.
"""

from __future__ import annotations

import asyncio

from node.base.limits import BACKGROUND_TICK_S, IDLE_TICK_S
from node.runtime.interfaces import Clock


def delay_until_multiple(now: float, interval_s: float) -> float:
    """Returns the time to the next multiple of the interval, but not to one whose timer has just fired early."""
    return interval_s - (now + BACKGROUND_TICK_S) % interval_s + BACKGROUND_TICK_S


class IdlePacer:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._has_peers = True
        self._tick = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self.are_drives_resting = False
        self.is_idle = False

    def set_has_peers(self, has_peers: bool) -> None:
        self._has_peers = has_peers
        self.set_drives_resting(self.are_drives_resting)

    def set_drives_resting(self, are_resting: bool) -> None:
        self.are_drives_resting = are_resting
        self.is_idle = are_resting and not self._has_peers
        if not self.is_idle:
            self._release_waiters()

    def wake(self) -> None:
        """Restores the usual pace until the drives next report that they rest."""
        self.is_idle = False
        self._release_waiters()

    async def sleep(self, seconds: float) -> None:
        """Sleeps for `seconds`, and on until the next tick if the node is idle."""
        if not self.is_idle:
            await self._clock.sleep(seconds)
            return
        until = self._clock.monotonic() + seconds
        while self.is_idle and self._clock.monotonic() < until:
            await self.wait_if_idle()
        await self._clock.sleep(max(0.0, until - self._clock.monotonic()))

    async def wait_if_idle(self) -> None:
        """Waits for the next tick, or until the node is no longer idle."""
        if self.is_idle:
            if self._timer is None:
                delay_s = delay_until_multiple(self._clock.monotonic(), IDLE_TICK_S)
                self._timer = asyncio.get_running_loop().call_later(delay_s, self._release_waiters)
            await self._tick.wait()

    def _release_waiters(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._tick.set()
            self._tick.clear()
