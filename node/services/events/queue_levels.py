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
_UPGRADE_REMEDY = (
    f"repair the receiver, or run every node at feature level {EVENT_PAGES}, whose queue is larger"
)


class QueueLevel(enum.IntEnum):
    SHORT = 0
    LONG = 1  # the events of reads are dropped, so that they never cause a write to be refused
    REFUSING = 2  # it is full
    DROPPING = 3  # likewise; the leader's setting decides, so that all nodes do the same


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
        self._fields: dict[str, int] = {}
        self._shares: dict[str, tuple[int, float]] = {}  # events, and their share of the capacity
        self._full: set[str] = set()

    def update(self, waiting: Mapping[str, int], outbox_share: float) -> None:
        """`outbox_share` is the use of the fullest outbox, which limits the queues while there are no pages."""
        self._shares = {target: (count, count / self.limit) for target, count in waiting.items()}
        if waiting and not self._cluster.supports_feature_level(EVENT_PAGES):
            count, longest = max((count, target) for target, count in waiting.items())
            self._shares[longest] = count, max(count / self.limit, outbox_share)
        self._full = {
            target
            for target, (_, share) in self._shares.items()
            if share >= (STILL_FULL_SHARE if target in self._full else 1)
        }
        fields = {
            QUEUE_FIELD + target: int(self._choose_level(target, count))
            for target, count in waiting.items()
            if count >= self.limit * LONG_SHARE
        }
        if fields != self._fields:
            self._fields = fields
            self._cluster.membership.replace_heartbeat_values(QUEUE_FIELD, fields)

    def _choose_level(self, target: str, count: int) -> QueueLevel:
        if count < self.limit:
            return QueueLevel.LONG
        return QueueLevel.DROPPING if target in self._dropping else QueueLevel.REFUSING

    def list_problems(self) -> Iterator[Problem]:
        for target, (count, share) in sorted(self._shares.items()):
            remedy = "" if share == count / self.limit else _UPGRADE_REMEDY
            if target in self._full:
                effect = (
                    "new events are dropped" if target in self._dropping else "writes are refused"
                )
                summary = f"the event queue of {target} is full, and {effect}"
                yield make_problem("EventQueueFull", target, summary, remedy)
            if share >= FILLING_SHARE:
                summary = f"{count:,} events wait for {target}, and fill {share:.0%} of its queue"
                yield make_problem("EventQueueFilling", target, summary, remedy)
