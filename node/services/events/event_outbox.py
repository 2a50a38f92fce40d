"""Queues notification and replication events durably, before the write that caused them is acknowledged.

Notifications and replication have independent outboxes. Each node owns a number of system documents in
each. Events that arrive during a document write are batched into the next one. A document takes events until it is
full, or the leader node has delivered or moved its events (node.services.events.event_delivery). If all are full, `add`
fails, so no acknowledged event is lost. A write whose outcome the client never learned may have no event.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import msgspec

from node.base.errors import DeadlineExceeded, HoldfastError, Shed, Unavailable
from node.base.limits import EVENTS_DOCUMENT_BYTES, EVENTS_DOCUMENTS, EVENTS_TRIES, EVENTS_WRITE_S
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.interfaces import Rng
from node.services.documents.store import DocumentConflict, DocumentStore

EVENTS = "events/"  # for webhooks and brokers
REPLICATION = "replication/events/"
ROOM_POLL_S = 0.25
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[NotificationEvent, ...])


def target_of(destination: str) -> str:
    """Returns the TARGET of TARGET/BUCKET."""
    return destination.partition("/")[0]


def encode_events(events: Sequence[NotificationEvent]) -> bytes:
    return _encoder.encode(events)


def decode_events(data: bytes) -> tuple[NotificationEvent, ...]:
    return _decoder.decode(data)


def count_node_documents(cluster: Cluster, max_documents: int | None = None) -> int:
    """Returns a node's share of the documents. Those beyond it, and those of former nodes, are still delivered."""
    return max((max_documents or EVENTS_DOCUMENTS) // len(cluster.nodes), EVENTS_TRIES)


class EventOutbox:
    """A persistent queue of events on this node, for either notifications or replication.

    Once it is full, writers wait for room for `get_max_wait_s()`. After that they are refused at once.
    """

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        rng: Rng,
        prefix: str = EVENTS,
        max_documents: int | None = None,
        get_max_wait_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._prefix = prefix
        self._max_documents = max_documents
        self._get_max_wait_s = get_max_wait_s
        self._full_since: float | None = None
        self._number = int.from_bytes(rng.bytes(4), "big") % self._count
        self._held: tuple[NotificationEvent, ...] = ()  # events in the open document
        self._version = 0  # of the open document; 0: none is open
        self._waiting: list[tuple[tuple[NotificationEvent, ...], asyncio.Future[None]]] = []
        self._writing = False

    @property
    def _count(self) -> int:
        return count_node_documents(self._cluster, self._max_documents)

    async def add(self, events: tuple[NotificationEvent, ...]) -> None:
        """Stores events durably. Raises Unavailable or Shed."""
        if not events:
            return
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((events, done))
        if not self._writing:
            self._writing = True
            self._cluster.spawn_task(self._flush_pending())
        try:
            async with asyncio.timeout(2 * EVENTS_WRITE_S):  # the current write, then its own
                await done
        except TimeoutError:
            raise DeadlineExceeded("timed out storing the event for this write") from None

    async def _flush_pending(self) -> None:
        waiters: list[asyncio.Future[None]] = []
        try:
            while self._waiting:
                events, waiters = self._pop_batch()
                try:
                    await self._store_batch(events)
                except HoldfastError as error:
                    _resolve_futures(waiters, error)
                else:
                    _resolve_futures(waiters, None)
        finally:
            self._writing = False
            _resolve_futures(waiters, Unavailable("the event for this write could not be stored"))

    def _pop_batch(self) -> tuple[tuple[NotificationEvent, ...], list[asyncio.Future[None]]]:
        """Takes as many waiting events as fit in one document, and at least those of one request."""
        events: tuple[NotificationEvent, ...] = ()
        waiters: list[asyncio.Future[None]] = []
        size_bytes = 0
        while self._waiting:
            more, done = self._waiting[0]
            more_bytes = len(encode_events(more))
            if waiters and size_bytes + more_bytes > EVENTS_DOCUMENT_BYTES:
                break
            del self._waiting[0]
            if not done.done():  # otherwise its request gave up
                events += more
                size_bytes += more_bytes
                waiters.append(done)
        return events, waiters

    async def _store_batch(self, events: tuple[NotificationEvent, ...]) -> None:
        if not events:
            return
        deadline = self._clock.monotonic() + EVENTS_WRITE_S
        while not await self._try_to_store(events, deadline):
            now = self._clock.monotonic()
            if self._full_since is None:
                self._full_since = now
            if now >= self._full_since + self._get_max_wait_s():
                raise Shed("too many events are waiting for delivery")
            await self._clock.sleep(ROOM_POLL_S)
        self._full_since = None

    async def _try_to_store(self, events: tuple[NotificationEvent, ...], deadline: float) -> bool:
        """Returns False if it finds no free document."""
        # Reusing the name of a delivered document leaves one tombstone for the polls to list, not one for each.
        step = 1
        if self._version and len(encode_events(self._held + events)) <= EVENTS_DOCUMENT_BYTES:
            try:
                await self._write_document(self._held + events, self._version, deadline)
                return True
            except DocumentConflict:
                step = 0  # it was delivered meanwhile
        first = self._number + step
        for number in range(first, self._number + 1 + EVENTS_TRIES):
            self._number = number % self._count
            try:
                await self._write_document(events, 0, deadline)
                return True
            except DocumentConflict:
                continue  # not yet delivered
        return False

    async def _write_document(
        self, events: tuple[NotificationEvent, ...], expected: int, deadline: float
    ) -> None:
        self._version = 0  # the contents are unknown until the write succeeds
        name = f"{self._prefix}{self._cluster.me}/{self._number:04}"
        written = await self._documents.write(
            name, encode_events(events), expected=expected, deadline=deadline
        )
        self._held, self._version = events, written.version


def _resolve_futures(waiting: list[asyncio.Future[None]], error: HoldfastError | None) -> None:
    for done in waiting:
        if done.done():
            continue
        if error is None:
            done.set_result(None)
        else:
            done.set_exception(error)
