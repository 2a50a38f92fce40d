"""Tells the writers and the operator how full the notification queue of each target is.

Only the leader node counts the events, so it publishes the levels in its heartbeats.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterator, Mapping

from node.base.config.feature_levels import EVENT_PAGES
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.problems import Problem, make_problem

QUEUE_FIELD = "event_queue:"  # then the target
LONG_SHARE, FILLING_SHARE = 0.01, 0.1  # of the limit
STILL_FULL_SHARE = 0.9  # a slow target hovers at the limit, which must not end the alert
OUTBOX_EVENTS = 40_000  # about what the outboxes hold without pages


class QueueLevel(enum.IntEnum):
    SHORT = 0
    LONG = 1  # the events of reads are dropped, so that they never cause a write to be refused
    FULL = 2


def get_queue_level(cluster: Cluster, target: str) -> int:
    """Returns the target's `QueueLevel`, in any process of any node."""
    leader, membership = cluster.find_leader(), cluster.membership
    if leader is None or leader == cluster.me:
        return membership.local_heartbeat_value(QUEUE_FIELD + target)
    return membership.peer_heartbeat_value(leader, QUEUE_FIELD + target)


class QueueMonitor:
    """Compares the leader's counts with `limit`. The targets in `dropping` lose events instead of refusing writes."""

    def __init__(self, cluster: Cluster, limit: int, dropping: Collection[str]) -> None:
        self._cluster = cluster
        self.limit = limit
        self._dropping = dropping
        self._waiting: Mapping[str, int] = {}
        self._fields: dict[str, int] = {}
        self._full: set[str] = set()

    def update(self, waiting: Mapping[str, int]) -> None:
        self._waiting = waiting
        self._full = {
            target
            for target, count in waiting.items()
            if count >= self.limit * (STILL_FULL_SHARE if target in self._full else 1)
        }
        fields = {
            QUEUE_FIELD + target: int(QueueLevel.FULL if count >= self.limit else QueueLevel.LONG)
            for target, count in waiting.items()
            if count >= self.limit * LONG_SHARE
        }
        if fields != self._fields:
            self._fields = fields
            self._cluster.membership.replace_heartbeat_values(QUEUE_FIELD, fields)

    def list_problems(self) -> Iterator[Problem]:
        limit, reason = self.limit, ""
        if limit > OUTBOX_EVENTS and not self._cluster.supports_feature_level(EVENT_PAGES):
            limit, reason = OUTBOX_EVENTS, f" below feature level {EVENT_PAGES}"
        for target, count in sorted(self._waiting.items()):
            effect = "its events are dropped" if target in self._dropping else "writes are refused"
            start = f"{count:,} events wait for {target}"
            if target in self._full:
                summary = f"{start}: its queue has reached the limit, and {effect}"
                yield make_problem("EventQueueFull", target, summary)
            if count >= limit * FILLING_SHARE:
                summary = f"{start}; at about {limit:,}{reason}, {effect}"
                yield make_problem("EventQueueFilling", target, summary)
