"""Decides when the files that a drive has set aside are old enough to delete, whatever the system clock does.

A timestamp gives a file's age only if the clock has not been set since. So nothing counts as older than the time for
which this process has watched the clock run steadily.
"""

from __future__ import annotations

import math
from collections.abc import Callable

MAX_STEP_S = 900.0  # in total; the periods are a day or more
LOW_SPACE_WAIT_S = 3600.0  # a machine that is switched off every night must get its space back too


class SteadyClock:
    def __init__(self, wall: Callable[[], float], monotonic: Callable[[], float]) -> None:
        self._wall, self._monotonic = wall, monotonic
        self._steady_since = monotonic()
        self._offset_s = wall() - self._steady_since

    def find_cutoff_s(self, keep_s: float, *, is_space_low: bool = False) -> float:
        """Returns the time before which a timestamp is older than `keep_s`. Call it often, so that it sees steps."""
        wall_s, now = self._wall(), self._monotonic()
        if abs(wall_s - now - self._offset_s) > MAX_STEP_S:
            self._offset_s, self._steady_since = wall_s - now, now
        wait_s = min(keep_s, LOW_SPACE_WAIT_S) if is_space_low else keep_s
        return wall_s - keep_s if now - self._steady_since >= wait_s else -math.inf
