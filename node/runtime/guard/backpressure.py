"""Extends timeouts while the whole cluster is slow, so that clients are slowed down instead of failed.

A drive or node is judged by comparison. The reference is the quorum delay: how long operations have recently waited
at the slowest drive that a write quorum needs (node.cluster.quorum.quorum_delay). Each timeout grows by SLOW_FACTOR
times that delay. One slow drive or node does not raise it and is skipped as usual. If it is needed for a quorum, the
delay rises with its own, so it is waited for until it has made no progress for STALL_TIMEOUT_S.

The delay is measured on demand, when a timeout is about to expire, so a healthy request pays nothing.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from node.base.limits import (
    MAX_CALL_S,
    MAX_QUEUE_WAIT_S,
    NOTICEABLE_DELAY_S,
    SLOW_FACTOR,
    STALL_TIMEOUT_S,
)
from node.runtime.guard.extensible_timeout import ExtensibleTimeout
from node.runtime.guard.targets import CallTarget, RecentDelay
from node.runtime.interfaces import Clock

_MEASURE_EVERY_S = 0.04
# Calls that nothing else shows to be delayed may be lost. They expire in time to be sent again within their request.
_UNCONFIRMED_WAIT_S = STALL_TIMEOUT_S - 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumDelays:
    """The delays that a write quorum cannot avoid. Each is 0 if it is below NOTICEABLE_DELAY_S."""

    drives_s: float = 0.0  # at the drives alone
    calls_s: float = 0.0  # at the drives, on the network and in the peers' event loops
    streams_s: float = 0.0  # also in the queues of shard streams
    local_drives_s: float = 0.0  # at a typical drive of this node, which is known before the others
    heartbeats_s: float = 0.0  # on the network and in event loops alone
    # Whether requests have just been waiting for a quorum, even if only briefly.
    is_waiting: bool = False


class Backpressure:
    """Derives timeouts from the quorum delays. `measure` reports none until the cluster is known."""

    def __init__(self, clock: Clock) -> None:
        self.measure: Callable[[], QuorumDelays] = QuorumDelays
        self.latest = QuorumDelays()  # at most GAUGES_INTERVAL_S old, for paths that must be cheap
        self._clock = clock
        self._measured_at = -math.inf
        self._completed_delay = RecentDelay()

    def refresh(self) -> QuorumDelays:
        now = self._clock.monotonic()
        if now - self._measured_at >= _MEASURE_EVERY_S:
            self._measured_at = now
            self.latest = self.measure()
        return self.latest

    @property
    def delay_s(self) -> float:
        return self.refresh().calls_s

    @property
    def is_saturated(self) -> bool:
        return self.refresh().streams_s > 0

    @property
    def has_progress(self) -> bool:
        """Whether delayed operations have recently completed, which tells slow drives from stalled ones."""
        return self._completed_delay.value_s(self._clock.monotonic()) >= NOTICEABLE_DELAY_S

    def extend(self, timeout_s: float) -> float:
        """Returns a timeout for work that involves peers, extended for the current delay."""
        return timeout_s + min(SLOW_FACTOR * self.refresh().calls_s, MAX_CALL_S)

    def extend_for_progress(self, timeout_s: float) -> float:
        """Like `extend`, but only delays that have ended count, so a stall does not prolong itself."""
        progress_s = SLOW_FACTOR * self._completed_delay.value_s(self._clock.monotonic())
        return min(self.extend(timeout_s), timeout_s + progress_s)

    def extend_deadline(self, timeout_s: float) -> float:
        """Returns the time for a whole request. Only progress takes it beyond STALL_TIMEOUT_S."""
        return max(
            min(self.extend(timeout_s), STALL_TIMEOUT_S), self.extend_for_progress(timeout_s)
        )

    def extend_for_drives(self, timeout_s: float) -> float:
        """Like `extend`, for a local drive. Waits for peers are left out, because those may be waiting for it."""
        delays = self.refresh()  # late heartbeats may mean that the drive processes are starved too
        return timeout_s + min(SLOW_FACTOR * max(delays.drives_s, delays.heartbeats_s), MAX_CALL_S)

    def extend_for_late_drives(self, timeout_s: float) -> float:
        """Like `extend_for_drives`, for the time that a drive may lag behind the others of this node."""
        local_s = timeout_s + SLOW_FACTOR * self.refresh().local_drives_s
        return max(local_s, self.extend_for_drives(timeout_s))

    def extend_for_streams(self, timeout_s: float) -> float:
        return timeout_s + min(SLOW_FACTOR * self.refresh().streams_s, MAX_QUEUE_WAIT_S)

    def call_expires_at(self, target: CallTarget, began: float, timeout_s: float) -> float:
        """Returns when a call counts as timed out, judging by what is known now."""
        progress_at = max(began, target.progress_at)
        if began < target.rested_until:
            return progress_at + STALL_TIMEOUT_S
        if target.kind == "drive":  # time in the queue of a drive that makes progress is ours
            limit = progress_at + self.extend_for_drives(timeout_s)
        else:
            limit = began + self.extend(timeout_s)
            if not self._is_delay_confirmed():
                limit = min(limit, began + max(_UNCONFIRMED_WAIT_S, timeout_s))
        return min(limit, progress_at + max(STALL_TIMEOUT_S, timeout_s))

    def _is_delay_confirmed(self) -> bool:
        """Returns whether anything other than unanswered calls shows that the cluster is slow."""
        delays = self.refresh()
        return bool(delays.drives_s or delays.heartbeats_s) or self.has_progress

    def record_slow_response(self, target: CallTarget, began: float, now: float) -> float:
        """Records a noticeably delayed response. Returns the seconds that count against the target."""
        since = max(began, target.progress_at) if target.kind == "drive" else began
        target.record_delayed_response(now - began, now)
        # A peer also responds, with errors, when its drives have stalled.
        if target.kind == "drive" or not self.refresh().drives_s:
            self._completed_delay.record(now - began, now)
        if began < target.rested_until:
            return 0.0
        excused_s = self.extend_for_drives(0.0) if target.kind == "drive" else self.extend(0.0)
        return max(0.0, now - since - excused_s)

    def wait_in_queue(self, timeout_s: float) -> ExtensibleTimeout:
        """Limits a wait in one of this node's queues. Saturation extends it, up to MAX_QUEUE_WAIT_S."""
        return ExtensibleTimeout(
            timeout_s, lambda: MAX_QUEUE_WAIT_S if self.is_saturated else timeout_s
        )
