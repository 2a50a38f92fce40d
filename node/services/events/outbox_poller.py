"""Keeps an `EventBacklog` in step with the outbox documents of all nodes.

A poll lists the documents, whose number is limited, and reads only those that changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from node.base.limits import EVENTS_CONCURRENCY
from node.base.protocol import epoch as ep
from node.runtime.interfaces import Clock
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore, SystemDocument
from node.services.events.event_backlog import EventBacklog, OutboxDocument
from node.services.events.event_outbox import decode_events, encode_events

DEADLINE_S = 10.0  # per document

Changes = Mapping[str, SystemDocument | None]  # by name; None for a deleted document


class OutboxPoller:
    def __init__(
        self, documents: DocumentStore, lister: KeyLister, clock: Clock, prefix: str
    ) -> None:
        self._documents = documents
        self._lister = lister
        self._clock = clock
        self._prefix = prefix

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + DEADLINE_S

    async def read_changes(self, backlog: EventBacklog) -> Changes:
        """Begins a poll, and returns the documents that differ from those in the backlog."""
        backlog.begin_poll()
        entries = self._lister.scan_system_bucket(self._prefix, self._new_deadline)
        versions = {entry.key.decode(): ep.epoch_number(entry.epoch) async for entry in entries}
        known = backlog.documents
        changed = [n for n in versions if n not in known or known[n].version != versions[n]]
        pending = iter(changed)
        changes: dict[str, SystemDocument | None] = {}

        async def read_documents() -> None:
            for name in pending:  # one iterator for all tasks
                changes[name] = await self._documents.read(name, deadline=self._new_deadline())

        async with asyncio.TaskGroup() as group:
            for _ in range(min(EVENTS_CONCURRENCY, len(changed))):
                group.create_task(read_documents())
        return changes | dict.fromkeys(sorted(known.keys() - versions.keys()))

    async def apply_changes(self, backlog: EventBacklog, changes: Changes) -> None:
        """Completes the poll."""
        for name, found in changes.items():
            if found is None:
                backlog.update_document(name, None)
                continue
            backlog.update_document(name, OutboxDocument(found.version, decode_events(found.data)))
            await asyncio.sleep(0)  # hundreds of documents would stall the clients' requests
        backlog.complete_poll(self._clock.monotonic())

    async def remove_finished_events(self, backlog: EventBacklog) -> None:
        """Removes finished events from the documents. A document that changed meanwhile waits for the next poll."""
        for name, left in backlog.iter_outdated_documents():
            deadline = self._new_deadline()
            with suppress(DocumentConflict):
                if left.events:
                    written = await self._documents.write(
                        name, encode_events(left.events), expected=left.version, deadline=deadline
                    )
                    backlog.update_document(name, OutboxDocument(written.version, left.events))
                else:
                    await self._documents.delete(name, expected=left.version, deadline=deadline)
                    backlog.update_document(name, None)
