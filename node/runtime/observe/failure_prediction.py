"""Rates the condition of drives and peers, and predicts their failure, from latencies and errors.

A node's drives form one group and its peers another. Every WINDOW_S, each member's latency is expressed as its
distance from the group's median, in doublings, so that load which slows all members has no effect. Each member's
baseline is learned slowly; `excess` is the number of doublings above it. Three values are derived:

- `level`: the excess of the last minute, which is how slow the member is now.
- `drift`: a CUSUM of the excess beyond ALLOWANCE. It ignores brief spikes but detects a lasting slowdown. Twice as
  slow for four hours, or eight times as slow for 48 minutes, raises the alarm.
- `errors`: failures and flaps, with a half-life of one hour.

`level` and `errors` determine whether requests avoid the member; `drift` and `errors` determine the failure
prediction. Callers pass the time, in seconds of a monotonic clock.

A group of one or two has no useful median, so its members are compared with their own past, except while the whole
cluster is slow (`record_shared_slowdown`).
"""

from __future__ import annotations

import enum
import math
import statistics
from dataclasses import dataclass

WINDOW_S = 15.0
ALLOWANCE = 0.5  # doublings that count as noise
MAX_DRIFT_PER_WINDOW = 3.0  # the most that one window adds to the drift
DRIFT_ALARM = 480.0
ERROR_ALARM = 6.0
ERROR_HALF_LIFE_S = 3600.0
WARMUP_WINDOWS = 40  # windows needed to learn the baseline
BASELINE_WEIGHT = 1 / 5760  # learning rate of the baseline: one day of windows
LEVEL_WEIGHT = 0.35  # weight of the newest window in the level
AVOID_READS_AT, AVOID_WRITES_AT = 2.0, 3.3  # doublings: 4 and 10 times as slow as usual
HYSTERESIS = 0.6  # hysteresis: a step is left at this fraction of its threshold
FASTEST_S = 1e-5
MIN_COMPARABLE = 3  # members that a median needs


class AvoidanceLevel(enum.IntEnum):
    """How strongly requests avoid a drive or peer. The values are exported as a metric."""

    PREFERRED = 0
    AVOIDED_FOR_READS = 1
    AVOIDED_FOR_WRITES = 2
    OUT = 3


@dataclass(slots=True)
class HealthStats:
    """The latency and error statistics of one drive or peer."""

    total: float = 0.0  # sum of log2(seconds) in the current window
    count: int = 0
    baseline: float | None = None
    windows: int = 0
    level: float = 0.0
    drift: float = 0.0
    errors: float = 0.0
    out: bool | None = None  # None until first reported
    warned: bool = False  # SMART predicts a failure
    step: AvoidanceLevel = AvoidanceLevel.PREFERRED
    failing: bool = False

    @property
    def score(self) -> float:
        """The health from 0 (worst) to 1 (normal)."""
        worst = max(
            self.level / AVOID_WRITES_AT, self.drift / DRIFT_ALARM, self.errors / ERROR_ALARM
        )
        return 0.0 if self.out or self.warned else 1.0 - min(1.0, max(0.0, worst))

    @property
    def is_suspect(self) -> bool:
        """Whether it needs further measurements, without which neither slowness nor errors fade."""
        return self.failing or self.step is not AvoidanceLevel.PREFERRED or self.errors >= 0.5

    @property
    def reason(self) -> str:
        if self.warned:
            return "SMART predicts a failure"
        if self.errors / ERROR_ALARM >= max(self.level / AVOID_WRITES_AT, self.drift / DRIFT_ALARM):
            return f"{self.errors:.0f} recent errors"
        if self.level >= 1.0:
            return f"{2**self.level:.0f} times as slow as usual"
        return "slower than usual for hours"


class FailurePredictor:
    """Scores a node's drives, or its peers, against each other; fewer than three only against their own past."""

    def __init__(self) -> None:
        self.members: dict[str, HealthStats] = {}
        self.is_slowdown_shared = False  # whether the whole cluster was slow in the current window
        self._closes_at: float | None = None

    def get_or_create_stats(self, name: str) -> HealthStats:
        found = self.members.get(name)
        if found is None:
            found = self.members[name] = HealthStats()
        return found

    def record_latency(self, name: str, seconds: float, now: float) -> None:
        member = self.get_or_create_stats(name)
        member.total += math.log2(max(seconds, FASTEST_S))
        member.count += 1
        if self._closes_at is None:
            self._closes_at = now + WINDOW_S
        elif now >= self._closes_at:
            self._closes_at = now + WINDOW_S
            self.end_sampling_window()

    def record_shared_slowdown(self) -> None:
        """Records that the whole cluster is slow now, so that slowness alone says nothing about a member."""
        self.is_slowdown_shared = True

    def record_error(self, name: str, weight: float = 1.0) -> None:
        member = self.get_or_create_stats(name)
        member.errors += weight
        _update_avoidance_and_prediction(member)

    def set_out_of_service(self, name: str, out: bool, *, is_error: bool = True) -> None:
        """Records whether the member is out of service. With `is_error`, going out of service counts as one."""
        member = self.get_or_create_stats(name)
        if out and is_error and member.out is False:
            member.errors += 1.0
        member.out = out
        _update_avoidance_and_prediction(member)

    def set_smart_warning(self, name: str, warned: bool) -> None:
        member = self.get_or_create_stats(name)
        member.warned = warned
        _update_avoidance_and_prediction(member)

    def list_warnings(self) -> dict[str, str]:
        """Returns a warning for each failing or avoided member, except those that are out of service."""
        notices = {}
        for name, member in self.members.items():
            if member.failing:
                notices[name] = f"{name} is likely to fail soon: {member.reason}"
            elif AvoidanceLevel.PREFERRED < member.step < AvoidanceLevel.OUT:
                notices[name] = f"{name} is being avoided: {member.reason}"
        return notices

    def end_sampling_window(self) -> None:
        """Updates the statistics at the end of a window. Public so that recorded traces can be replayed."""
        measured = {n: m.total / m.count for n, m in self.members.items() if m.count}
        if len(self.members) < MIN_COMPARABLE:
            middle = None if self.is_slowdown_shared else 0.0
        elif len(measured) >= MIN_COMPARABLE:
            middle = statistics.median(measured.values())
        else:  # as when the checks of saturated drives time out
            middle = None
        self.is_slowdown_shared = False
        decay = 0.5 ** (WINDOW_S / ERROR_HALF_LIFE_S)
        for name, member in self.members.items():
            member.errors *= decay
            if name in measured:
                member.total, member.count = 0.0, 0
                if middle is None:
                    member.level -= LEVEL_WEIGHT * member.level  # it cannot be shown to be slow
                else:
                    _update_latency_stats(member, measured[name] - middle)
            _update_avoidance_and_prediction(member)


def _update_latency_stats(member: HealthStats, distance: float) -> None:
    member.windows += 1
    if member.baseline is None:
        member.baseline = distance
    excess = distance - member.baseline
    if member.windows <= WARMUP_WINDOWS:
        member.baseline += excess / member.windows
        return
    member.baseline += BASELINE_WEIGHT * min(max(excess, -1.0), 1.0)  # clamped against outliers
    member.level += LEVEL_WEIGHT * (excess - member.level)
    member.drift = max(0.0, member.drift + min(excess, MAX_DRIFT_PER_WINDOW) - ALLOWANCE)
    member.drift = min(member.drift, 2 * DRIFT_ALARM)  # capped so that the alarm can clear


def _update_avoidance_and_prediction(member: HealthStats) -> None:
    ease = {step: HYSTERESIS if member.step >= step else 1.0 for step in AvoidanceLevel}
    if member.out:
        member.step = AvoidanceLevel.OUT
    elif member.level >= AVOID_WRITES_AT * ease[AvoidanceLevel.AVOIDED_FOR_WRITES]:
        member.step = AvoidanceLevel.AVOIDED_FOR_WRITES
    elif (
        member.level >= AVOID_READS_AT * ease[AvoidanceLevel.AVOIDED_FOR_READS]
        or member.errors >= 3.0
    ):
        member.step = AvoidanceLevel.AVOIDED_FOR_READS
    else:
        member.step = AvoidanceLevel.PREFERRED
    limit = 0.5 if member.failing else 1.0
    member.failing = (
        member.warned or member.drift >= DRIFT_ALARM * limit or member.errors >= ERROR_ALARM * limit
    )
