"""Stores a long queue of events for each target, as numbered and compressed system documents ("pages").

The leader node writes and reads the pages of a target in order, and remembers only a cursor and a count.

Two nodes may briefly both be the leader. Each therefore rewrites one more document, the marker, after it has added
pages and before it removes their events from the outboxes. A leader that finds another's marker starts again.
"""

from __future__ import annotations

import zlib
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass

from node.base.limits import KIB
from node.base.model.notifications import NotificationEvent
from node.base.protocol.record import SYSTEM_BUCKET
from node.runtime.interfaces import Clock, Rng
from node.services.buckets.listing import KeyLister, decode_entry_record
from node.services.documents.store import DocumentConflict, DocumentCorrupt, DocumentStore
from node.services.events.event_backlog import OutboxDocument
from node.services.events.event_outbox import decode_events, encode_events

PAGES = "event-queue/pages/"  # then TARGET/NUMBER; 0.3.0 would load anything below events/
MARKER = "event-queue/marker"  # holds "NUMBER WRITER": the last page number, which is never reused
PAGE_BYTES = 512 * KIB  # before compression
DEADLINE_S = 10.0  # per document
_COUNT = "events"  # an annotation, so that a listing gives the length of a queue
_COMPRESSION_LEVEL = 3


class PagesChanged(Exception):
    """Another leader, or a write that seemed to fail, has added events. What this node knows is incomplete."""


@dataclass(slots=True)
class _Queue:
    """The pages of a target that have not been read: those above the number `cursor`, up to `last`."""

    cursor: int
    last: int
    events: int = 0
    last_page: OutboxDocument | None = None  # if this node wrote it, and so may extend it


def measure_events(events: Iterable[NotificationEvent]) -> int:
    """Returns about the uncompressed size in bytes."""
    return sum(len(event.record) + len(event.key) for event in events)


def split_into_pages(events: Iterable[NotificationEvent]) -> Iterator[list[NotificationEvent]]:
    page: list[NotificationEvent] = []
    size_bytes = 0
    for event in events:
        event_bytes = measure_events((event,))
        if page and size_bytes + event_bytes > PAGE_BYTES:
            yield page
            page, size_bytes = [], 0
        page.append(event)
        size_bytes += event_bytes
    if page:
        yield page


def _make_name(target: str, number: int) -> str:
    return f"{PAGES}{target}/{number:012}"


def parse_page_name(name: str) -> tuple[str, int]:
    """Returns the target and the number."""
    target, _, number = name.removeprefix(PAGES).rpartition("/")
    return target, int(number)


class EventPages:
    """One leader's view of the pages. After `PagesChanged`, it needs a `reset`."""

    def __init__(self, documents: DocumentStore, lister: KeyLister, clock: Clock, rng: Rng) -> None:
        self._documents = documents
        self._lister = lister
        self._clock = clock
        self._rng = rng
        self.reset()

    def reset(self) -> None:
        self._queues: dict[str, _Queue] = {}
        self._writer = ""  # identifies this node's markers; "" until the pages have been counted
        self._marker, self._marker_version = "", 0
        self._number = 0
        self._is_marker_due = False

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + DEADLINE_S

    def has_unread(self, target: str) -> bool:
        return target in self._queues

    def count_unread(self) -> dict[str, int]:
        """Returns the number of events by target."""
        return {target: queue.events for target, queue in self._queues.items()}

    # ---- the marker ----
    async def refresh(self) -> None:
        """Counts the pages at the first call. Later, raises PagesChanged if another leader has added some."""
        try:
            found = await self._documents.read(MARKER, deadline=self._new_deadline())
            marker, version = (found.data.decode(), found.version) if found else ("0", 0)
        except DocumentCorrupt as lost:
            marker, version = f"0 lost-{lost.version}", lost.version
        if not self._writer:
            await self._count_pages(int(marker.split()[0]))
        elif marker != self._marker and self._writer not in marker:
            raise PagesChanged()
        self._marker, self._marker_version = marker, version

    async def _count_pages(self, last_number: int) -> None:
        queues: dict[str, _Queue] = {}
        scan = self._lister.scan_system_bucket(PAGES, self._new_deadline, with_records=True)
        async for entry in scan:
            target, number = parse_page_name(entry.key.decode())
            queue = queues.setdefault(target, _Queue(number - 1, number))
            queue.last = number
            queue.events += int(decode_entry_record(entry).system[_COUNT])
        self._queues, self._writer = queues, self._rng.bytes(8).hex()
        self._number = max([last_number, *(queue.last for queue in queues.values())])

    async def write_marker(self) -> None:
        """Makes other leaders notice the added events. Until it returns, the outboxes must keep those."""
        if not self._is_marker_due:
            return
        # The version makes it differ from the previous one even if a page was only extended.
        marker = f"{self._number} {self._writer}-{self._marker_version}"
        try:
            written = await self._documents.write(
                MARKER,
                marker.encode(),
                expected=self._marker_version,
                deadline=self._new_deadline(),
            )
        except DocumentConflict:
            raise PagesChanged() from None
        self._marker_version, self._is_marker_due = written.version, False

    # ---- pages ----
    async def append(self, target: str, events: Sequence[NotificationEvent]) -> None:
        """Stores at most one page of events. A short last page is extended, so that a trickle makes few pages."""
        queue = self._queues.get(target) or _Queue(self._number, self._number)
        number, page = self._number + 1, OutboxDocument(0, tuple(events))
        last = queue.last_page
        if last is not None and measure_events(last.events + page.events) <= PAGE_BYTES:
            number, page = queue.last, OutboxDocument(last.version, last.events + page.events)
        try:
            queue.last_page = await self._write(_make_name(target, number), page)
        except DocumentConflict:
            raise PagesChanged() from None
        queue.last, queue.events = number, queue.events + len(events)
        self._queues[target] = queue
        self._number, self._is_marker_due = max(self._number, number), True

    async def read_next(self, target: str, limit: int) -> AsyncIterator[tuple[str, OutboxDocument]]:
        """Yields up to `limit` unread pages with their names. The caller then has to deliver and replace them."""
        queue = self._queues[target]
        entries, listed_until = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=f"{PAGES}{target}/".encode(),
            after=_make_name(target, queue.cursor).encode(),
            limit=limit,
            deadline=self._new_deadline(),
        )
        for entry in entries[:limit]:
            name = entry.key.decode()
            page = await self._read(name)
            queue.cursor = parse_page_name(name)[1]
            if queue.cursor >= queue.last:
                queue.last_page = None
            if page is not None:
                queue.events = max(queue.events - len(page.events), 0)
                yield name, page
        if not entries and listed_until is not None:  # only deleted pages so far
            queue.cursor = parse_page_name(listed_until.decode())[1]
        if queue.cursor >= queue.last or (listed_until is None and len(entries) <= limit):
            del self._queues[target]

    async def replace(self, name: str, left: OutboxDocument) -> OutboxDocument | None:
        """Keeps only the undelivered events of a page, and returns what is stored now."""
        try:
            if left.events:
                return await self._write(name, left)
            await self._documents.delete(name, expected=left.version, deadline=self._new_deadline())
        except DocumentConflict:
            return await self._read(name)
        return None

    async def _read(self, name: str) -> OutboxDocument | None:
        found = await self._documents.read(name, deadline=self._new_deadline())
        if found is None:
            return None
        return OutboxDocument(found.version, decode_events(zlib.decompress(found.data)))

    async def _write(self, name: str, page: OutboxDocument) -> OutboxDocument:
        written = await self._documents.write(
            name,
            zlib.compress(encode_events(page.events), _COMPRESSION_LEVEL),
            expected=page.version,
            annotations={_COUNT: str(len(page.events))},
            deadline=self._new_deadline(),
        )
        return OutboxDocument(written.version, page.events)
