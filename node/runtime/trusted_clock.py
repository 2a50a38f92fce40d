"""The clock for lifecycle rules, retentions and other timed deletions, which does not follow large jumps.

While the system clock differs from the trusted time, either may be the right one. So a deletion uses the earlier of the
two, and the timestamp of a write uses the later. node.app.clock decides what the trusted time is.
"""

from __future__ import annotations

import asyncio
import contextlib

import msgspec

from node.runtime.interfaces import Clock

SLACK_S = 60.0  # a system clock that is this close to the trusted time is used as it is
LOAD_WAIT_S = 3.0


class Correction(msgspec.Struct, frozen=True):
    """Says that the timestamps from `first_s` to `last_s` may be too early by up to `shift_s`."""

    first_s: float
    last_s: float
    shift_s: float


class ClockSetting(msgspec.Struct, array_like=True, frozen=True):
    offset_s: float  # from the monotonic clock, which the processes of a node share
    corrections: tuple[Correction, ...] = ()


class TrustedClock:
    """One process's copy of the trusted time. Until it is set, nothing expires."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.setting: ClockSetting | None = None
        self._waiting_ended = asyncio.Event()

    def apply(self, setting: ClockSetting) -> None:
        self.setting = setting
        self._waiting_ended.set()

    async def wait_until_set(self) -> None:
        """Delays the first requests after a start. It times out only once, as the stored time's set may be offline."""
        if not self._waiting_ended.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOAD_WAIT_S):
                    await self._waiting_ended.wait()
            self._waiting_ended.set()

    def earliest_s(self) -> float:
        """Returns the earliest time that it may be now. Use it to decide whether something has expired."""
        if self.setting is None:
            return 0.0
        system_s, trusted_s = self._clock.now(), self._clock.monotonic() + self.setting.offset_s
        return system_s if system_s <= trusted_s + SLACK_S else trusted_s

    def earliest_ns(self) -> int:
        return int(self.earliest_s() * 1e9)

    def latest_s(self) -> float:
        """Returns the latest time that it may be now. Use it for a timestamp from which an age will be counted."""
        system_s = self._clock.now()
        if self.setting is None:
            return system_s
        trusted_s = self._clock.monotonic() + self.setting.offset_s
        return system_s if system_s >= trusted_s - SLACK_S else trusted_s

    async def make_timestamp_ns(self) -> int:
        """Returns the modification time for a write."""
        if self.setting is None:
            await self.wait_until_set()
        return int(self.latest_s() * 1e9)

    def correct_ns(self, timestamp_ns: int) -> int:
        """Returns the time from which to count the age of something with this timestamp."""
        shift_s = 0.0
        for each in self.setting.corrections if self.setting else ():
            if each.first_s <= timestamp_ns / 1e9 <= each.last_s:
                shift_s += each.shift_s
        return timestamp_ns + int(shift_s * 1e9)

    def measure_age_s(self, timestamp_s: float) -> float:
        """Returns the least age that something with this timestamp can have."""
        return self.earliest_s() - self.correct_ns(int(timestamp_s * 1e9)) / 1e9
