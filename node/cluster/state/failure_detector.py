"""Decides from heartbeats whether one peer is up, suspect or offline (DEAD).

Heartbeats and any other traffic from the peer count as activity, and `update_status` evaluates the time since the last
one. A peer with irregular heartbeats gets the mean gap plus four deviations. That is capped, so a peer is declared DEAD
within 3 s of a power failure. Only while the whole cluster is slow does the owner add `extension_s` to every timeout.
Three cases are distinguished from an unresponsive peer:

- This node's event loop stalled. `compensate_for_local_stall` moves the time of the last activity forward.
- The peer's event loop stalled while its heartbeat thread runs. Its heartbeats carry the lag, which makes it
  SUSPECT beyond `suspect_s` and DEAD beyond `max_lag_s`.
- The peer receives nothing from this node (a one-way partition). Its heartbeats carry the duration, which counts as
  unresponsiveness unless this node was not sending for that long.

A peer that reports being idle may skip every second heartbeat. That is no delay, and it gets the capped timeouts.

Only a heartbeat, never other traffic, ends DEAD. An UNKNOWN peer was never seen. Callers pass in the time.
"""

from __future__ import annotations

import enum
import math
from dataclasses import dataclass

from node.base import limits
from node.cluster.state.delay_history import DelayHistory

_WEIGHT = 0.1  # of the newest gap in the running mean and deviation
_DEVIATIONS = 4.0


class PeerStatus(enum.StrEnum):
    UNKNOWN = "unknown"
    UP = "up"
    SUSPECT = "suspect"
    DEAD = "dead"


@dataclass(frozen=True, slots=True, kw_only=True)
class DetectorTimeouts:
    """The heartbeat interval, and the timeouts after which a peer is suspect or offline."""

    interval_s: float = limits.HEARTBEAT_INTERVAL_S
    suspect_s: float = limits.SUSPECT_AFTER_S
    suspect_cap_s: float = limits.SUSPECT_AFTER_S + 0.4
    dead_s: float = limits.OFFLINE_AFTER_S
    dead_cap_s: float = limits.OFFLINE_AFTER_S + 0.4
    max_lag_s: float = limits.HEARTBEAT_MAX_LAG_S

    def __post_init__(self) -> None:
        assert 2 * self.interval_s <= self.suspect_s <= self.suspect_cap_s < self.dead_s
        assert self.dead_s <= self.dead_cap_s < self.max_lag_s


class FailureDetector:
    __slots__ = (
        "_deviation_s",
        "_last_beat_at",
        "_mean_s",
        "_rules",
        "_talking_since",
        "_unseen_s",
        "delays",
        "extension_s",
        "is_idle",
        "lag_s",
        "last_activity_at",
        "status",
    )

    def __init__(self, rules: DetectorTimeouts, now: float) -> None:
        self.status = PeerStatus.UNKNOWN
        self.lag_s = 0.0
        self.extension_s = 0.0
        self.is_idle = False  # according to its last heartbeat
        self.delays = DelayHistory()  # late heartbeats, round trips and reported lag
        self._rules = rules
        self.last_activity_at = now  # last activity; has no effect while the peer is DEAD
        self._last_beat_at: float | None = None
        self._mean_s = rules.interval_s
        self._deviation_s = 0.0
        self._unseen_s = 0.0  # how long the peer reports not having seen this node
        self._talking_since = now

    def record_heartbeat(
        self, now: float, lag_s: float, unseen_s: float | None, *, is_idle: bool = False
    ) -> PeerStatus:
        """Records a heartbeat. `unseen_s` is the time since the peer last saw this node, or None if it never did."""
        gap_s = 0.0 if self._last_beat_at is None else now - self._last_beat_at
        if self.is_idle and gap_s > self._rules.interval_s:
            gap_s = max(self._rules.interval_s, gap_s - self._rules.interval_s)
        self.is_idle = is_idle
        self.delays.record_delay(now, max(lag_s, gap_s - self._rules.interval_s))
        if self._last_beat_at is not None and self.status is not PeerStatus.DEAD:
            self._deviation_s += _WEIGHT * (abs(gap_s - self._mean_s) - self._deviation_s)
            self._mean_s += _WEIGHT * (gap_s - self._mean_s)
        self._last_beat_at = now
        self.last_activity_at = now
        self.lag_s = lag_s
        self._unseen_s = 0.0 if unseen_s is None else unseen_s
        self.status = self._compute_status(now)
        return self.status

    def compensate_for_local_stall(self, seconds: float, now: float) -> None:
        self.last_activity_at = min(now, self.last_activity_at + seconds)
        if self._last_beat_at is not None:
            self._last_beat_at = min(now, self._last_beat_at + seconds)
        if seconds >= self._rules.suspect_s:
            self._talking_since = now

    def update_status(self, now: float) -> PeerStatus:
        """Returns the current status. Call it every 100 ms."""
        if self.status in (PeerStatus.UP, PeerStatus.SUSPECT):
            self.status = self._compute_status(now)
        return self.status

    def is_quiet(self, now: float) -> bool:
        """Returns whether the peer's next heartbeat is overdue, and nothing else has arrived."""
        skipped_s = self._rules.interval_s if self.is_idle else 0.0
        return now - self.last_activity_at >= limits.QUIET_AFTER_S + skipped_s

    def is_sending(self, now: float) -> bool:
        """Returns whether the peer is online, or DEAD only because of what its heartbeats report."""
        if self.status is PeerStatus.DEAD:
            return now - self.last_activity_at < self._rules.dead_s
        return self.status is not PeerStatus.UNKNOWN

    def suspicion_level(self, now: float) -> float:
        """Returns a value from 0 (just seen) to 1 (offline)."""
        if self.status in (PeerStatus.UNKNOWN, PeerStatus.DEAD):
            return 1.0
        silence = (now - self.last_activity_at) / (self._offline_timeout_s() + self.extension_s)
        return min(1.0, max(silence, self.lag_s / (self._rules.max_lag_s + self.extension_s)))

    def _compute_status(self, now: float) -> PeerStatus:
        rules, extension_s = self._rules, self.extension_s
        silence_s = now - self.last_activity_at - extension_s
        lag_s, unseen_s = self.lag_s - extension_s, self._unseen_s - extension_s
        if max(silence_s, lag_s, unseen_s) < rules.suspect_s:
            return PeerStatus.UP  # fast path: no timeout below is shorter
        dead_s = self._offline_timeout_s()
        one_way_s = unseen_s if now - self._talking_since > rules.dead_cap_s + extension_s else 0.0
        if silence_s >= dead_s or lag_s >= rules.max_lag_s or one_way_s > dead_s:
            return PeerStatus.DEAD
        suspect_s = self._suspect_timeout_s()
        if silence_s >= suspect_s or lag_s >= rules.suspect_s or one_way_s > suspect_s:
            return PeerStatus.SUSPECT
        return PeerStatus.UP

    def _expected_heartbeat_gap_s(self) -> float:
        if self.is_idle:
            return math.inf
        return self._mean_s + _DEVIATIONS * self._deviation_s

    def _suspect_timeout_s(self) -> float:
        return min(
            self._rules.suspect_cap_s, max(self._rules.suspect_s, self._expected_heartbeat_gap_s())
        )

    def _offline_timeout_s(self) -> float:
        return min(
            self._rules.dead_cap_s, max(self._rules.dead_s, 1.0 + self._expected_heartbeat_gap_s())
        )
