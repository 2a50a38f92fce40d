"""Queues webhook notifications so that the backlog of one account or webhook does not fail the writes of the others.

All share one outbox, which batches best. While it is full, each account falls back on a small reserve for each webhook.
A webhook has a fixed number of reserves, because the delivery job holds all documents in memory, so two accounts may
have the same one.
"""

from __future__ import annotations

from zlib import crc32

from node.base.errors import Shed
from node.base.limits import EVENTS_TRIES
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.guard.shares import Share
from node.runtime.interfaces import Rng
from node.services.documents.store import DocumentStore
from node.services.events.event_outbox import EVENTS, EventOutbox

RESERVES = 16  # and one for root


class NotificationOutbox:
    def __init__(self, cluster: Cluster, documents: DocumentStore, rng: Rng) -> None:
        self._cluster = cluster
        self._documents = documents
        self._rng = rng
        self._shared = EventOutbox(cluster, documents, rng)
        self._reserves: dict[str, EventOutbox] = {}

    async def add(self, events: tuple[NotificationEvent, ...], share: Share | None) -> None:
        """Stores events durably. Raises Unavailable or Shed."""
        try:
            await self._shared.add(events)
        except Shed:
            name = "root" if share is None else crc32(share.account.encode()) % RESERVES
            for target in dict.fromkeys(event.target for event in events):
                prefix = f"{EVENTS}reserve-{name}/{target}/"
                if prefix not in self._reserves:
                    self._reserves[prefix] = EventOutbox(
                        self._cluster, self._documents, self._rng, prefix, EVENTS_TRIES
                    )
                await self._reserves[prefix].add(tuple(e for e in events if e.target == target))
