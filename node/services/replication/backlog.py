"""Counts a bucket's versions that are queued for replication, on any node."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field

from node.base.limits import EVENTS_CONCURRENCY
from node.base.model.replication import LATE
from node.base.protocol import epoch as ep
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentStore
from node.services.events.event_outbox import REPLICATION, decode_events


@dataclass(slots=True)
class QueuedVersions:
    """The versions of one bucket that wait for one destination. `oldest_s` is wall-clock time."""

    # Hashes of (key, version id), because a resync, or a change of its tags, queues a version again.
    versions: set[int] = field(default_factory=set)
    oldest_s: float = float("inf")


_Summary = dict[str, dict[str, QueuedVersions]]  # by bucket and destination


class ReplicationBacklogCounter:
    """Keeps a summary of each outbox document, so that a repeated request reads only the documents that changed."""

    def __init__(self, documents: DocumentStore, lister: KeyLister) -> None:
        self._documents = documents
        self._lister = lister
        self._summaries: dict[tuple[str, int], _Summary] = {}  # by document name and version

    async def count_queued(self, bucket: str, *, deadline: float) -> dict[str, QueuedVersions]:
        """Returns the queued versions by destination, possibly with some that were just delivered."""
        entries = self._lister.scan_system_bucket(REPLICATION, lambda: deadline)
        listed = [(entry.key.decode(), ep.epoch_number(entry.epoch)) async for entry in entries]
        summaries = {key: self._summaries[key] for key in listed if key in self._summaries}
        self._summaries = summaries
        missing = [key for key in listed if key not in summaries]
        for first in range(0, len(missing), EVENTS_CONCURRENCY):
            keys = missing[first : first + EVENTS_CONCURRENCY]
            found = await asyncio.gather(*(self._summarize(name, deadline) for name, _ in keys))
            summaries.update(zip(keys, found, strict=True))
        totals: dict[str, QueuedVersions] = defaultdict(QueuedVersions)
        for summary in summaries.values():
            for destination, queued in summary.get(bucket, {}).items():
                total = totals[destination]
                total.versions |= queued.versions
                total.oldest_s = min(total.oldest_s, queued.oldest_s)
        return dict(totals)

    async def _summarize(self, name: str, deadline: float) -> _Summary:
        document = await self._documents.read(name, deadline=deadline)
        summary: _Summary = defaultdict(lambda: defaultdict(QueuedVersions))
        for event in decode_events(document.data) if document else ():
            queued = summary[event.bucket][event.target]
            queued.versions.add(hash((event.key, event.record.removesuffix(LATE))))
            queued.oldest_s = min(queued.oldest_s, event.time_s)
        return summary
