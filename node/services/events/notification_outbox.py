"""Queues notifications so that the backlog of one account or target does not fail the writes of the others.

All share one outbox, which batches best, and which the leader node empties. If it stays full, as it does below the
feature level EVENT_PAGES, each account falls back on a small reserve for each target. A target has a fixed number of
reserves, because the delivery job holds all outbox documents in memory, so two accounts may have the same one.
"""

from __future__ import annotations

from collections.abc import Collection
from zlib import crc32

from node.base.config.feature_levels import EVENT_PAGES
from node.base.errors import Shed
from node.base.limits import EVENTS_TRIES
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.guard.shares import Share
from node.runtime.interfaces import Rng
from node.runtime.observe.metrics.buckets import DeliveryMetrics
from node.services.documents.store import DocumentStore
from node.services.events.event_outbox import EVENTS, EventOutbox
from node.services.events.queue_levels import QueueLevel, get_queue_level

RESERVES = 16  # and one for root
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

    def _get_max_wait_s(self) -> float:
        return MAX_WAIT_S if self._cluster.supports_feature_level(EVENT_PAGES) else 0.0

    def _is_full(self, target: str) -> bool:
        return get_queue_level(self._cluster, target) == QueueLevel.FULL

    def is_refusing(self, target: str) -> bool:
        return self._is_full(target) and target not in self._dropping

    def require_room(self, target: str) -> None:
        if self.is_refusing(target):
            raise Shed(f"too many events are waiting for delivery to {target}")

    async def add(self, events: tuple[NotificationEvent, ...], share: Share | None) -> None:
        """Stores events durably. Raises Unavailable or Shed."""
        if full := [event for event in events if self._is_full(event.target)]:
            for event in full:
                self.require_room(event.target)
            self._count_dropped(full)
            events = tuple(event for event in events if event not in full)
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
        for _ in events:
            self._observer.count_delivery("dropped")
