"""Queues the notifications of reads (s3:ObjectAccessed) in the background.

A read must neither wait for a write quorum nor fail without one, so these events are best effort. They have a small
outbox of their own and stay out of a long queue, because a flood of reads must not cause writes to be refused.
"""

from __future__ import annotations

from node.base.errors import HoldfastError
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.interfaces import Rng
from node.runtime.observe.log import get_logger
from node.runtime.observe.metrics.buckets import DeliveryMetrics
from node.services.documents.store import DocumentStore
from node.services.events.event_outbox import EVENTS, EventOutbox
from node.services.events.queue_levels import QueueLevel, get_queue_level

DOCUMENTS = 64  # in the cluster
MAX_UNSTORED_READS = 1000  # in one process
PAUSE_S = 5.0  # after a failure, during which events are dropped without an attempt


class AccessEventQueue:
    """Stores the events of reads for the delivery job, and counts those that it must drop."""

    def __init__(
        self, cluster: Cluster, documents: DocumentStore, rng: Rng, observer: DeliveryMetrics
    ) -> None:
        self._cluster = cluster
        self._outbox = EventOutbox(cluster, documents, rng, f"{EVENTS}reads/", DOCUMENTS)
        self._observer = observer
        self._unstored = 0
        self._paused_until = 0.0

    def add(self, events: tuple[NotificationEvent, ...]) -> None:
        wanted = len(events)
        events = tuple(
            one for one in events if get_queue_level(self._cluster, one.target) == QueueLevel.SHORT
        )
        for _ in range(wanted - len(events)):
            self._observer.count_delivery("dropped")
        if not events:
            return
        if self._unstored >= MAX_UNSTORED_READS or self._is_paused():
            self._drop(events, "too many reads are waiting for their events to be stored")
        else:
            self._unstored += 1
            self._cluster.spawn_task(self._store(events))

    async def _store(self, events: tuple[NotificationEvent, ...]) -> None:
        try:
            await self._outbox.add(events)
        except HoldfastError as error:
            self._drop(events, str(error))
        finally:
            self._unstored -= 1

    def _is_paused(self) -> bool:
        return self._cluster.clock.monotonic() < self._paused_until

    def _drop(self, events: tuple[NotificationEvent, ...], reason: str) -> None:
        if not self._is_paused():
            self._paused_until = self._cluster.clock.monotonic() + PAUSE_S
            get_logger("holdfast.events").warning("dropping the events of reads", reason=reason)
        for _ in events:
            self._observer.count_delivery("dropped")
