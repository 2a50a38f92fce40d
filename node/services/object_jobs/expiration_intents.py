"""Stores which versions a lifecycle batch is about to delete, until the events of that batch are queued.

A bucket has a fixed number of names for these documents, because each deleted one leaves a tombstone that listings
must pass.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from zlib import crc32

import msgspec

from node.base.errors import Shed
from node.base.model.buckets import BucketInfo
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.runtime.interfaces import Clock
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore

INTENTS = "lifecycle/intents/"
SLOTS = 1024  # per bucket; well above the number of ranges that run at once
_TRIES = 32
_CALL_S = 30.0
_DUE = "due"  # annotates a document, so that a listing tells which batches may still be running


class PlannedDeletion(msgspec.Struct, frozen=True, array_like=True):
    """A deletion whose outcome is unknown. `version` is "" if `record` was to expire as the current version."""

    key: str
    version: str
    record: Record


class Deletion(msgspec.Struct, frozen=True, array_like=True):
    """A deletion that has happened. `record` is the deleted version, or the delete marker that was created."""

    key: str
    event: str
    record: Record


class ExpirationIntent(msgspec.Struct, frozen=True):
    """The deletions of one batch whose events are not queued yet. It is stored: only add fields with defaults.

    `bucket` is as the batch saw it, with only the settings that its events need, so they outlive the bucket's rules.
    """

    bucket: BucketInfo
    time_s: float
    planned: tuple[PlannedDeletion, ...] = ()
    done: tuple[Deletion, ...] = ()


@dataclass(frozen=True, slots=True)
class StoredIntent:
    name: str
    version: int
    intent: ExpirationIntent


class IntentStore:
    """Reads and writes the intents. Every method may raise Unavailable."""

    def __init__(self, documents: DocumentStore, lister: KeyLister, clock: Clock) -> None:
        self._documents = documents
        self._lister = lister
        self._clock = clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + _CALL_S

    async def create(self, intent: ExpirationIntent, due_s: float) -> StoredIntent:
        """Stores an intent, which `list_due` returns from the trusted time `due_s` on."""
        first = crc32((intent.planned or intent.done)[0].key.encode())
        for number in range(first, first + _TRIES):
            with suppress(DocumentConflict):
                name = f"{INTENTS}{intent.bucket.name}/{number % SLOTS:04}"
                return await self._write(name, 0, intent, due_s)
        raise Shed("too many lifecycle deletions are waiting for their events")

    async def replace(self, stored: StoredIntent, intent: ExpirationIntent, due_s: float) -> None:
        try:
            await self._write(stored.name, stored.version, intent, due_s)
        except DocumentConflict:  # another process has resolved it, perhaps before the deletions
            await self.create(intent, due_s)

    async def _write(
        self, name: str, expected: int, intent: ExpirationIntent, due_s: float
    ) -> StoredIntent:
        written = await self._documents.write(
            name,
            msgspec.msgpack.encode(intent),
            expected=expected,
            annotations={_DUE: repr(due_s)},
            deadline=self._new_deadline(),
        )
        return StoredIntent(name, written.version, intent)

    async def delete(self, stored: StoredIntent) -> None:
        with suppress(DocumentConflict):  # another process was faster
            await self._documents.delete(
                stored.name, expected=stored.version, deadline=self._new_deadline()
            )

    async def list_due(self, bucket: str = "") -> list[tuple[str, str]]:
        """Returns the bucket and name of each intent that is due, in one bucket or in all."""
        prefix = f"{INTENTS}{bucket}/" if bucket else INTENTS
        entries = self._lister.scan_system_bucket(prefix, self._new_deadline, with_records=True)
        names = [
            entry.key.decode()
            async for entry in entries
            if self._is_due(records.decode(entry.record).system)
        ]
        return [(name.removeprefix(INTENTS).partition("/")[0], name) for name in names]

    async def read_if_due(self, name: str) -> StoredIntent | None:
        """Returns None if the intent is gone, or a new batch has taken its name since it was listed."""
        document = await self._documents.read(name, deadline=self._new_deadline())
        if document is None or not self._is_due(document.annotations):
            return None
        intent = msgspec.msgpack.decode(document.data, type=ExpirationIntent)
        return StoredIntent(name, document.version, intent)

    def _is_due(self, annotations: Mapping[str, str]) -> bool:
        return float(annotations[_DUE]) <= self._documents.trusted_clock.earliest_s()
