"""Queues notifications so that the backlog of one account or target does not fail the writes of the others.

All share one outbox, which batches best, and which the leader node empties. If it stays full, as it does below the
feature level EVENT_PAGES, each account falls back on a small reserve for each target. A target has a fixed number of
reserves, because the delivery job holds all outbox documents in memory, so two accounts may have the same one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from zlib import crc32

from node.base.config.feature_levels import EVENT_PAGES
from node.base.errors import Shed
from node.base.limits import EVENTS_TRIES
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.guard.shares import Share
from node.runtime.interfaces import Rng
from node.runtime.observe.log import get_logger
from node.runtime.observe.metrics.buckets import DeliveryMetrics
from node.services.documents.store import DocumentStore
from node.services.events.event_outbox import EVENTS, EventOutbox
from node.services.events.queue_levels import QueueLevel, get_queue_level

RESERVES = 16  # and one for root
LOG_INTERVAL_S = 10.0  # for dropped events
MAX_WAIT_S = 5.0  # for the leader to empty the outbox after a burst, or for a new leader


class NotificationOutbox:
    """`dropping` names the targets whose events are dropped, instead of refused, while their queue is full."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        rng: Rng,
        observer: DeliveryMetrics,
        dropping: Collection[str],
    ) -> None:
        self._cluster = cluster
        self._documents = documents
        self._rng = rng
        self._observer = observer
        self._dropping = dropping
        self._shared = EventOutbox(cluster, documents, rng, get_max_wait_s=self._get_max_wait_s)
        self._reserves: dict[str, EventOutbox] = {}
        self._unlogged: Counter[tuple[str, str]] = Counter()  # drops by target and bucket

    def _get_max_wait_s(self) -> float:
        return MAX_WAIT_S if self._cluster.supports_feature_level(EVENT_PAGES) else 0.0

    def is_refusing(self, target: str) -> bool:
        return get_queue_level(self._cluster, target) == QueueLevel.REFUSING

    def require_room(self, target: str) -> None:
        """Raises Shed if the target's queue is full. Call it before a change, so that none lacks its event."""
        if self.is_refusing(target):
            raise Shed(f"too many events are waiting for delivery to {target}")

    async def add(self, events: tuple[NotificationEvent, ...], share: Share | None) -> None:
        """Stores the events of a change durably, even beyond the queue's limit. Raises Unavailable or Shed."""
        levels = ((event, get_queue_level(self._cluster, event.target)) for event in events)
        if dropped := [event for event, level in levels if level == QueueLevel.DROPPING]:
            self._count_dropped(dropped)
            events = tuple(event for event in events if event not in dropped)
        try:
            await self._shared.add(events)
        except Shed:
            for target in dict.fromkeys(event.target for event in events):
                await self._add_to_reserve(tuple(e for e in events if e.target == target), share)

    async def _add_to_reserve(
        self, events: tuple[NotificationEvent, ...], share: Share | None
    ) -> None:
        name = "root" if share is None else crc32(share.account.encode()) % RESERVES
        prefix = f"{EVENTS}reserve-{name}/{events[0].target}/"
        if prefix not in self._reserves:
            self._reserves[prefix] = EventOutbox(
                self._cluster, self._documents, self._rng, prefix, EVENTS_TRIES
            )
        try:
            await self._reserves[prefix].add(events)
        except Shed:
            if events[0].target not in self._dropping:
                raise
            self._count_dropped(events)

    def _count_dropped(self, events: Collection[NotificationEvent]) -> None:
        if not self._unlogged:
            self._cluster.spawn_task(self._log_dropped())
        for event in events:
            self._observer.count_delivery("dropped")
            self._unlogged[event.target, event.bucket] += 1

    async def _log_dropped(self) -> None:
        """Tells the operator which buckets a receiver must read again."""
        try:
            await self._cluster.clock.sleep(LOG_INTERVAL_S)
        finally:
            for (target, bucket), count in self._unlogged.items():
                get_logger("holdfast.events").warning(
                    "event dropped", target=target, bucket=bucket, count=count, reason="queue full"
                )
            self._unlogged.clear()
