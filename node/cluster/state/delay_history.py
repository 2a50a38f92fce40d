"""Remembers how late a peer or process has recently been, so that timeouts can grow on a slow cluster.

Only events that did arrive are recorded, so silence never extends a timeout. The estimate is the second worst episode
of the last WINDOW_S, because a single stall or network outage does not predict another. The owner clears the
history when everything has been prompt for CALM_S, which a starved machine never is, even between its long pauses.
"""

from __future__ import annotations

import heapq
import math
from collections import deque

from node.base.limits import MAX_TIMEOUT_EXTENSION_S

WINDOW_S = 60.0
CALM_S = 6.0
PROMPT_S = 0.15
NORMAL_DELAY_S = 0.5  # the fixed timeouts already allow for this much
_EPISODE_S = 1.0  # delays that end this close together have one cause
_MARGIN = 4.0  # the next delay may be several times the usual one


class DelayHistory:
    __slots__ = ("_episodes", "last_late_at")

    def __init__(self) -> None:
        self._episodes: deque[tuple[float, float]] = deque()  # start time and worst delay
        self.last_late_at = -math.inf

    def record_delay(self, now: float, delay_s: float) -> None:
        if delay_s > PROMPT_S:
            self.last_late_at = now
        if delay_s <= NORMAL_DELAY_S:
            return
        episodes = self._episodes
        if episodes and now - episodes[-1][0] < _EPISODE_S:
            episodes[-1] = (episodes[-1][0], max(episodes[-1][1], delay_s))
        else:
            self._drop_old_episodes(now)
            episodes.append((now, delay_s))

    def estimate_delay_s(self, now: float) -> float:
        """Returns the delay that has recurred recently, or 0."""
        self._drop_old_episodes(now)
        if len(self._episodes) < 2:
            return 0.0
        return heapq.nlargest(2, (delay_s for _, delay_s in self._episodes))[1]

    def clear(self) -> None:
        self._episodes.clear()

    def _drop_old_episodes(self, now: float) -> None:
        while self._episodes and now - self._episodes[0][0] > WINDOW_S:
            self._episodes.popleft()


def compute_timeout_extension_s(delay_s: float) -> float:
    """Returns how much longer to wait for a sign of life when delays of `delay_s` are usual."""
    return min(MAX_TIMEOUT_EXTENSION_S, _MARGIN * max(0.0, delay_s - NORMAL_DELAY_S))
