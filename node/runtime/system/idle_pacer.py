"""Slows the periodic work of an idle node down to one shared tick, because wake-ups are most of its CPU time.

The work still runs, so nothing has to announce that it has become due: at worst it waits for the next tick.

    with peers      idle after IDLE_AFTER_S without `wake`
    without peers   idle while all drives rest

A component calls `wake` when something happens, and again and again while something is wrong or unfinished.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from node.base.limits import BACKGROUND_TICK_S, DRIVE_STATE_CHECK_S, IDLE_AFTER_S, IDLE_TICK_S
from node.runtime.interfaces import Clock

_EARLY_S = 0.01  # a timer that fires this early must not cost a whole tick


def delay_until_multiple(now: float, interval_s: float) -> float:
    """Returns the time to the next multiple of the interval, but not to one whose timer has just fired early."""
    return interval_s - (now + BACKGROUND_TICK_S) % interval_s + BACKGROUND_TICK_S


class IdlePacer:
    """`wake` does nothing unless `is_quiet` is set, so code on the request path tests that first and saves the call."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._tick = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._quiet_since = 0.0
        self.has_peers = True
        self.are_drives_resting = False
        self.is_quiet = False  # nothing has happened since the last review
        self.is_idle = False  # implies `is_quiet`
        self.on_wake: Callable[[], None] = lambda: None

    def set_has_peers(self, has_peers: bool) -> None:
        self.has_peers = has_peers
        self.wake()

    def set_drives_resting(self, are_resting: bool) -> None:
        self.are_drives_resting = are_resting
        if self.has_peers:
            return
        if are_resting:
            self.is_quiet = self.is_idle = True
        else:
            self.wake()

    def review(self) -> None:
        """Lets a node with peers become idle. Call it every few seconds."""
        if self.has_peers:
            now = self._clock.monotonic()
            if not self.is_quiet:
                self.is_quiet, self._quiet_since = True, now
            self.is_idle = now - self._quiet_since >= IDLE_AFTER_S

    def wake(self) -> None:
        """Restores the usual pace."""
        if not self.is_quiet:
            return
        self.is_quiet = self.is_idle = False
        if self._timer is not None:
            self._timer.cancel()
            # Not immediately, or the request that ends the idle time would wait for every job.
            self._release_waiters_after(BACKGROUND_TICK_S)
        self.on_wake()

    async def sleep(self, seconds: float, tick_s: float = IDLE_TICK_S) -> None:
        """Sleeps for `seconds`, and on until the next tick if the node is idle.

        With peers, `tick_s` may also be DRIVE_STATE_CHECK_S.
        """
        if not self.is_idle:
            await self._clock.sleep(seconds)
            return
        until = self._clock.monotonic() + seconds
        await self._wait_while_idle(math.ceil((until - _EARLY_S) / tick_s) * tick_s)
        await self._clock.sleep(max(0.0, until - self._clock.monotonic()))

    async def wait_if_idle(self) -> None:
        """Waits for the next tick, or until the node is no longer idle."""
        now = self._clock.monotonic()
        await self._wait_while_idle(now + delay_until_multiple(now, IDLE_TICK_S))

    async def _wait_while_idle(self, until: float) -> None:
        while self.is_idle and (now := self._clock.monotonic()) < until - _EARLY_S:
            if self._timer is None:
                step_s = DRIVE_STATE_CHECK_S if self.has_peers else IDLE_TICK_S
                self._release_waiters_after(delay_until_multiple(now, step_s))
            await self._tick.wait()

    def _release_waiters_after(self, delay_s: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._release_waiters)

    def _release_waiters(self) -> None:
        self._timer = None
        self._tick.set()
        self._tick.clear()
