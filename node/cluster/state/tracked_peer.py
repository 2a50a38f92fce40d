"""What a node knows of one peer from their heartbeats, and when it owes that peer the next one."""

from __future__ import annotations

import math

from node.cluster.state.failure_detector import FailureDetector

# A node that responded to a peer's heartbeat within this many intervals need not initiate one.
ANSWERED_INTERVALS = 1.2


class TrackedPeer:
    __slots__ = (
        "answered_at",
        "changed_at",
        "detector",
        "incarnation",
        "last_seen_at",
        "name",
        "rtt_s",
        "sent_at",
        "sequence",
        "told_idle",
        "too_old_incarnation",
        "traffic_at",
        "unreported_rtt_s",
        "versions",
    )

    def __init__(self, name: str, detector: FailureDetector, now: float) -> None:
        self.name = name
        self.detector = detector
        self.changed_at = now
        self.last_seen_at: float | None = None  # read by the heartbeat thread
        self.answered_at = -math.inf  # last response to its heartbeat; likewise
        self.sent_at = -math.inf  # last heartbeat or response to it; set by both threads
        self.told_idle = False  # what that one reported
        self.traffic_at = -math.inf  # last activity other than a heartbeat
        self.incarnation = 0
        self.too_old_incarnation: int | None = None  # the last one that was refused for its version
        self.sequence = 0
        self.rtt_s = 0.0
        self.unreported_rtt_s = 0.0  # a peer that only responds cannot measure it
        self.versions: dict[str, int] = {}

    def is_heartbeat_due(
        self, now: float, interval_s: float, *, is_responder: bool, is_idle: bool
    ) -> bool:
        """Called once per interval. `is_responder` and `is_idle` describe this node.

        A node skips a heartbeat only if its previous one said that it is idle, so the peer expects the gap.
        """
        if self.told_idle and not is_idle:
            return True  # the peer may be skipping, and must learn that this node has woken
        if self.told_idle and self.detector.is_idle:
            intervals = (now - self.sent_at) / interval_s
            if is_responder:
                return intervals >= 1 + ANSWERED_INTERVALS
            # All peers get theirs in the same interval, because gRPC's threads wake for each burst.
            return intervals >= 1.5 or round(now / interval_s) % 2 == 0
        return not is_responder or now - self.answered_at >= ANSWERED_INTERVALS * interval_s
