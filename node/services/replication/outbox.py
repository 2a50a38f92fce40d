"""Queues versions for replication so that the backlog of one remote target leaves room for the others.

All share one outbox, which batches best. While it is full, each target falls back on a small reserve. Reserves are not
per destination bucket, because users choose those, and the delivery job holds all documents in memory.
"""

from __future__ import annotations

from node.base.errors import Shed
from node.base.limits import EVENTS_TRIES
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.interfaces import Rng
from node.services.documents.store import DocumentStore
from node.services.events.event_outbox import REPLICATION, EventOutbox
from node.services.events.event_outbox import target_of as target_of


class ReplicationOutbox:
    def __init__(self, cluster: Cluster, documents: DocumentStore, rng: Rng) -> None:
        self._cluster = cluster
        self._documents = documents
        self._rng = rng
        self._shared = EventOutbox(cluster, documents, rng, REPLICATION)
        self._reserves: dict[str, EventOutbox] = {}

    async def add(self, events: tuple[NotificationEvent, ...]) -> None:
        """Stores events durably. Raises Unavailable, or Shed after storing those whose targets have room."""
        try:
            await self._shared.add(events)
        except Shed:
            is_complete = True
            for target in dict.fromkeys(target_of(event.target) for event in events):
                own = tuple(event for event in events if target_of(event.target) == target)
                try:
                    await self._get_reserve(target).add(own)
                except Shed:
                    is_complete = False
            if not is_complete:
                raise

    def _get_reserve(self, target: str) -> EventOutbox:
        if target not in self._reserves:
            prefix = f"{REPLICATION}reserve/{target}/"
            self._reserves[target] = EventOutbox(
                self._cluster, self._documents, self._rng, prefix, EVENTS_TRIES
            )
        return self._reserves[target]
