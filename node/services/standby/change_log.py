"""Records at a primary which keys and buckets were written, until its standby has copied them.

    standby/changes/NODE/NUMBER     an outbox document (node.services.events.event_outbox)
    standby/overflow/BUCKET         the log had no room for a change of this bucket

A change is logged after its commit, so a read of the log and then of the key finds that write or a later one. The
standby deletes a marker before it compares the bucket, so a marker that exists after a commit also covers it.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress

import msgspec

from node.base.errors import DeadlineExceeded, HoldfastError, Unavailable
from node.base.limits import EVENTS_DOCUMENT_BYTES, EVENTS_WRITE_S, MIB
from node.base.model.notifications import NotificationEvent
from node.base.model.standby import ALL_VERSIONS, UNSENT_BUCKET, Change, Role
from node.base.model.versions import VERSION_PREFIX, is_holdfast_version_id
from node.base.protocol.bucket_labels import DOCUMENT_PREFIX
from node.base.protocol.epoch import epoch_number
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster
from node.runtime.interfaces import Clock, Rng
from node.runtime.system.shielding import shield
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentCorrupt, DocumentStore
from node.services.events.event_outbox import EventOutbox, decode_events, encode_events
from node.services.objects.version_names import parse_noncurrent_record_name
from node.services.standby.interfaces import LinkStore

CHANGES = "standby/changes/"
OVERFLOW = "standby/overflow/"
_LOCKS = "lock/"  # see node.services.objects.object_lock
MAX_QUEUED_CHANGES = 20_000  # in the memory of a process
FULL_RETRY_S = 1.0  # finding that the log is full takes several rounds
PAGE_BYTES = 2 * MIB
PAGE_MARKERS = 1000
_CONCURRENCY = 16  # documents that are written or deleted at once


class LoggedChange(msgspec.Struct, frozen=True, array_like=True):
    """One note. `id` tells two writes of the same key apart."""

    id: str
    change: Change


class LogPage(msgspec.Struct, frozen=True, kw_only=True):
    versions: dict[str, int]  # of every document of the log
    # The version and contents of those that the reader did not know.
    documents: dict[str, tuple[int, tuple[LoggedChange, ...]]]
    is_complete: bool  # no changed document was left out
    overflowed: dict[str, int]  # the version of each bucket's marker
    has_more_overflowed: bool = False


def identify_change(name: tuple[str, str]) -> Change | None:
    """Returns what a write of the record (bucket, key) changes, or None if a standby does not follow that."""
    bucket, key = name
    if bucket != SYSTEM_BUCKET:
        return Change(bucket, key)
    if key.startswith(VERSION_PREFIX):
        return Change(*parse_noncurrent_record_name(key))
    if key.startswith(_LOCKS):
        path, _, version = key.removeprefix(_LOCKS).rpartition("\0")
        bucket, _, key = path.partition("/")
        return Change(bucket, key, version if is_holdfast_version_id(version) else ALL_VERSIONS)
    if key.startswith(DOCUMENT_PREFIX):
        return Change(key.removeprefix(DOCUMENT_PREFIX))
    return None


class ChangeLog:
    """Stores the changes of one process, in batches."""

    def __init__(
        self, cluster: Cluster, documents: DocumentStore, rng: Rng, links: LinkStore
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._rng = rng
        self._links = links
        self._outbox: EventOutbox | None = None
        self._queued: dict[Change, None] = {}
        self._unmarked: set[str] = set()  # buckets with a change that is neither queued nor stored
        self._full_at: float | None = None  # when the log last failed, unless it has worked since
        # Each completes with whether its batch is stored.
        self._current: asyncio.Future[bool] | None = None
        self._next: asyncio.Future[bool] | None = None
        self._is_flushing = False

    def note(self, change: Change) -> None:
        """Call it after the commit, and also if its outcome is unknown."""
        if change.bucket == UNSENT_BUCKET:
            return
        link = self._links.get_cached()
        if link is None:
            if not self._links.is_known:
                self._unmarked.add(change.bucket)
        elif link.role is not Role.STANDBY:
            if len(self._queued) < MAX_QUEUED_CHANGES:
                self._queued[change] = None
            else:
                self._unmarked.add(change.bucket)
            self._request_batch()

    def has_unstored_changes(self) -> bool:
        return bool(self._queued or self._unmarked) and self._links.is_known

    async def wait_until_stored(self, deadline: float) -> None:
        """Returns once all that was noted is durable, or at once while the link is unknown. Raises Unavailable."""
        # A batch that fails leaves its buckets to the next one.
        batch = self._request_batch() if self.has_unstored_changes() else self._current
        if batch is None:
            return
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                is_stored = await shield(batch)
        except TimeoutError:
            raise DeadlineExceeded("timed out recording this change for the standby") from None
        if not is_stored:
            raise Unavailable("this change could not be recorded for the standby")

    def _request_batch(self) -> asyncio.Future[bool]:
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
        if not self._is_flushing:
            self._is_flushing = True
            self._cluster.spawn_task(self._flush())
        return self._next

    async def _flush(self) -> None:
        try:
            while (batch := self._next) is not None:
                self._current, self._next = batch, None
                changes, buckets = list(self._queued), self._unmarked
                self._queued, self._unmarked = {}, set()
                is_stored = False
                try:
                    with suppress(HoldfastError):
                        await self._store(changes, buckets)
                        is_stored = True
                finally:
                    if not is_stored:
                        self._unmarked |= buckets | {change.bucket for change in changes}
                    batch.set_result(is_stored)
        finally:
            self._is_flushing, self._current = False, None

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + EVENTS_WRITE_S

    async def _store(self, changes: list[Change], buckets: set[str]) -> None:
        link = self._links.get_cached()
        if link is not None and not link.peer_id:
            # A standby may have accepted the invitation. If it does so later, its first comparison finds these.
            link = await self._links.read(deadline=self._new_deadline())
        if link is None or not link.records_changes:
            return
        if self._full_at is not None:
            unmarked = await self._find_unmarked({change.bucket for change in changes})
            changes = [change for change in changes if change.bucket in unmarked]
        left = await self._append(changes)
        await _run_for_each(self._mark, await self._find_unmarked(buckets | left))

    async def _append(self, changes: Sequence[Change]) -> set[str]:
        """Returns the buckets of the changes that the log did not take."""
        if self._outbox is None:
            self._outbox = EventOutbox(self._cluster, self._documents, self._rng, CHANGES)
        stored = 0
        if self._full_at is None or self._clock.monotonic() >= self._full_at + FULL_RETRY_S:
            try:
                for events in self._split_into_documents(changes):
                    await self._outbox.add(events)
                    stored += len(events)
                    self._full_at = None
            except HoldfastError:
                self._full_at = self._clock.monotonic()
        return {change.bucket for change in changes[stored:]}

    def _split_into_documents(
        self, changes: Sequence[Change]
    ) -> Iterator[tuple[NotificationEvent, ...]]:
        events: list[NotificationEvent] = []
        size_bytes, batch_id = 0, self._rng.bytes(8).hex()
        for number, change in enumerate(changes):
            order = f"{batch_id}{number}"
            event = NotificationEvent("", change.bucket, change.key, order, 0.0, change.version)
            event_bytes = len(encode_events([event]))
            if events and size_bytes + event_bytes > EVENTS_DOCUMENT_BYTES:
                yield tuple(events)
                events, size_bytes = [], 0
            events.append(event)
            size_bytes += event_bytes
        if events:
            yield tuple(events)

    async def _find_unmarked(self, buckets: set[str]) -> set[str]:
        if not buckets:
            return buckets
        names = [OVERFLOW + bucket for bucket in sorted(buckets)]
        try:
            found = await self._documents.read_many(names, deadline=self._new_deadline())
        except DocumentCorrupt:
            return buckets
        return {bucket for bucket in buckets if OVERFLOW + bucket not in found}

    async def _mark(self, bucket: str) -> None:
        name = OVERFLOW + bucket
        await self._documents.write(name, b"1", expected=None, deadline=self._new_deadline())


class ChangeReader:
    """Reads and removes what all processes of the primary have recorded."""

    def __init__(self, documents: DocumentStore, lister: KeyLister, clock: Clock) -> None:
        self._documents = documents
        self._lister = lister
        self._clock = clock

    async def read(
        self, known: Mapping[str, int], *, with_contents: bool = True, deadline: float
    ) -> LogPage:
        """Lists all that was stored before the call, and reads the documents that differ from `known`."""
        versions = await self._list(CHANGES, None, deadline)
        changed = [name for name, version in versions.items() if known.get(name) != version]
        documents: dict[str, tuple[int, tuple[LoggedChange, ...]]] = {}
        size_bytes = 0
        while with_contents and changed and size_bytes < PAGE_BYTES:
            names, changed = changed[:_CONCURRENCY], changed[_CONCURRENCY:]
            found = await self._documents.read_many(names, deadline=deadline)
            for name in names:
                if (document := found.get(name)) is None:
                    del versions[name]
                    continue
                versions[name] = document.version
                documents[name] = (document.version, _decode_changes(document.data))
                size_bytes += len(document.data)
        markers = list((await self._list(OVERFLOW, PAGE_MARKERS + 1, deadline)).items())
        return LogPage(
            versions=versions,
            documents=documents,
            is_complete=not changed,
            overflowed={name.removeprefix(OVERFLOW): v for name, v in markers[:PAGE_MARKERS]},
            has_more_overflowed=len(markers) > PAGE_MARKERS,
        )

    async def acknowledge(
        self, documents: Mapping[str, int], overflowed: Mapping[str, int], *, deadline: float
    ) -> None:
        """Deletes the documents and markers that still have these versions."""
        # The names come from the other store, which may delete nothing else.
        versions = {name: v for name, v in documents.items() if name.startswith(CHANGES)}
        versions |= {OVERFLOW + bucket: version for bucket, version in overflowed.items()}

        async def delete(name: str) -> None:
            with suppress(DocumentConflict):
                await self._documents.delete(name, expected=versions[name], deadline=deadline)

        await _run_for_each(delete, versions)

    async def clear(self, *, deadline: float) -> bool:
        """Deletes a page of the log and of the markers. Returns whether more remain."""
        page = 8 * _CONCURRENCY
        found = [await self._list(prefix, page + 1, deadline) for prefix in (CHANGES, OVERFLOW)]
        await _run_for_each(
            lambda name: self._documents.delete(name, expected=None, deadline=deadline),
            [name for names in found for name in itertools.islice(names, page)],
        )
        return any(len(names) > page for names in found)

    async def _list(self, prefix: str, limit: int | None, deadline: float) -> dict[str, int]:
        """Returns versions by name. It stops once it has `limit` or more."""
        versions: dict[str, int] = {}
        cursor: bytes | None = b""
        while cursor is not None and (limit is None or len(versions) < limit):
            if self._clock.monotonic() >= deadline:
                raise DeadlineExceeded("timed out listing the changes for the standby")
            entries, cursor = await self._lister.list_entries(
                SYSTEM_BUCKET, prefix=prefix.encode(), after=cursor, limit=1000, deadline=deadline
            )
            versions |= {entry.key.decode(): epoch_number(entry.epoch) for entry in entries}
        return versions


def _decode_changes(data: bytes) -> tuple[LoggedChange, ...]:
    return tuple(
        LoggedChange(event.order, Change(event.bucket, event.key, event.record))
        for event in decode_events(data)
    )


async def _run_for_each(run: Callable[[str], Awaitable[object]], names: Collection[str]) -> None:
    ordered = sorted(names)
    for begin in range(0, len(ordered), _CONCURRENCY):
        await asyncio.gather(*map(run, ordered[begin : begin + _CONCURRENCY]))
