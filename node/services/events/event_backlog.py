"""Indexes the events of the outbox documents, so that a poll or a delivery costs the same for any backlog.

The index changes only by the documents that changed. Events are grouped into lanes, one for each key and target.
A lane is in one place at a time: in the queue of its target and size class (oldest first), delayed, or taken by a
sender. Lanes that have failed rotate in queues of their own, so that a few bad events cannot use up every retry.
"""

from __future__ import annotations

import enum
import heapq
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass

from node.base.limits import KIB, MIB
from node.base.model.notifications import NotificationEvent

EventName = tuple[str, str, str, str]  # the deduplication key
LaneName = tuple[str, str, str]  # (target, bucket, key)


class SizeClass(enum.IntEnum):
    """How much data an event makes its sender upload. Notifications are TINY."""

    TINY = 0
    SMALL = 1
    MEDIUM = 2
    LARGE = 3


_QueueName = tuple[str, SizeClass, bool]  # the target, and whether the lanes have failed
_QueueEntry = tuple[int, float, LaneName]  # the poll that ended a delay or 0, and the event's time
_MAX_BYTES = (16 * KIB, 128 * KIB, 1 * MIB)  # of each class but the last

# Takes a target, the size class of a lane's next event, and the time of that event.
MaySend = Callable[[str, SizeClass, float], bool]


def classify_size(size_bytes: int) -> SizeClass:
    return SizeClass(bisect_left(_MAX_BYTES, size_bytes))


@dataclass(frozen=True, slots=True)
class OutboxDocument:
    version: int
    events: tuple[NotificationEvent, ...]


@dataclass(slots=True, eq=False)
class _QueuedEvent:
    """An event and the documents that hold it. `poll` is the number of the poll that first found it."""

    event: NotificationEvent
    poll: int
    documents: list[str]
    is_done: bool = False


class EventBacklog:
    """The queued events of one kind. `waiting` counts the undelivered ones by target."""

    def __init__(self) -> None:
        self.waiting: Counter[str] = Counter()
        self._documents: dict[str, OutboxDocument] = {}
        self._events: dict[EventName, _QueuedEvent] = {}
        self._lanes: dict[LaneName, list[_QueuedEvent]] = {}  # undelivered events in write order
        self._queues: dict[_QueueName, list[_QueueEntry]] = {}  # heaps
        self._delayed: list[tuple[float, LaneName]] = []  # a heap by monotonic retry time
        self._unconfirmed: list[LaneName] = []  # lanes whose events only one poll has found
        self._ages: list[tuple[float, EventName]] = []  # a heap that may hold finished events
        self._outdated: set[str] = set()  # documents that hold finished events
        self._poll = self._completed_poll = 0

    @property
    def documents(self) -> Mapping[str, OutboxDocument]:
        return self._documents

    def has_events(self, lane: LaneName) -> bool:
        return bool(self._lanes.get(lane))

    def list_unconfirmed_targets(self) -> set[str]:
        """Returns the targets of the lanes that wait for the next poll."""
        return {lane[0] for lane in self._unconfirmed}

    # ---- polling ----
    def begin_poll(self) -> None:
        self._poll += 1

    def update_document(self, name: str, document: OutboxDocument | None) -> None:
        """Replaces the known contents of a document. None means that it was deleted."""
        previous = self._documents.pop(name, None)
        before = {event.deduplication_key for event in previous.events} if previous else set()
        events = {}
        if document is not None:
            self._documents[name] = document
            # Of two entries for a version, the one that is not marked as late sorts first and wins.
            ordered = sorted(document.events, key=lambda event: event.record, reverse=True)
            events = {event.deduplication_key: event for event in ordered}
        self._outdated.discard(name)
        for key, event in events.items():
            queued = self._events.get(key) or self._add_event(event)
            if key not in before:
                queued.documents.append(name)
            if queued.is_done:
                self._outdated.add(name)
            elif event.record < queued.event.record:
                queued.event = event
        for key in before - events.keys():
            queued = self._events[key]
            queued.documents.remove(name)
            if not queued.documents:
                self.finish_event(queued.event)  # another leader node may have delivered it
                del self._events[key]

    def complete_poll(self, now: float) -> None:
        """Queues the lanes that this poll has confirmed, and those whose delay is over at `now` (monotonic)."""
        self._completed_poll = self._poll
        lanes, self._unconfirmed = self._unconfirmed, []
        for lane in lanes:
            self.return_lane(lane)
        while self._delayed and self._delayed[0][0] <= now:
            self.return_lane(heapq.heappop(self._delayed)[1], has_failed=True)

    def _add_event(self, event: NotificationEvent) -> _QueuedEvent:
        key = event.deduplication_key
        queued = self._events[key] = _QueuedEvent(event, self._poll, [])
        if key[:3] not in self._lanes:
            self._lanes[key[:3]] = []
            self._unconfirmed.append(key[:3])
        insort(self._lanes[key[:3]], queued, key=lambda one: one.event.order)
        heapq.heappush(self._ages, (event.time_s, key))
        self.waiting[event.target] += 1
        return queued

    # ---- sending ----
    def has_lane_to_send(self, may_send: MaySend) -> bool:
        return any(may_send(*name[:2], queue[0][1]) for name, queue in self._queues.items())

    def take_lane(self, may_send: MaySend) -> tuple[LaneName, SizeClass] | None:
        """Takes the oldest lane of the next queue for which `may_send` is true."""
        for name, queue in self._queues.items():
            if may_send(*name[:2], queue[0][1]):
                *_, lane = heapq.heappop(queue)
                del self._queues[name]
                if queue:
                    self._queues[name] = queue  # it goes last, so that the queues alternate
                return lane, name[1]
        return None

    def take_target_lanes(self, target: str) -> list[LaneName]:
        """Takes the target's queued lanes, oldest first, and those that are delayed."""
        names = [name for name in self._queues if name[0] == target]
        queued = sorted(one[1:] for name in names for one in self._queues.pop(name))
        delayed = [lane for _, lane in self._delayed if lane[0] == target]
        if delayed:
            self._delayed = sorted(one for one in self._delayed if one[1][0] != target)
        return delayed + [lane for _, lane in queued]

    def list_confirmed_events(self, lane: LaneName) -> list[NotificationEvent]:
        """Returns the events that `get_next_event` would return, one after the other."""
        events = self._lanes[lane]
        end = len(events)
        while end and events[end - 1].poll >= self._completed_poll:
            end -= 1
        return [one.event for one in events[:end]]

    def get_next_event(self, lane: LaneName) -> NotificationEvent | None:
        """Returns the lane's oldest event if it, or a later one, was found before the last complete poll began."""
        events = self._lanes[lane]
        is_confirmed = any(one.poll < self._completed_poll for one in events)
        return events[0].event if is_confirmed else None

    def finish_event(self, event: NotificationEvent) -> None:
        """Records that an event was delivered or dropped."""
        queued = self._events.get(event.deduplication_key)
        if queued is None or queued.is_done:
            return
        queued.is_done = True
        self._lanes[event.deduplication_key[:3]].remove(queued)
        self._outdated.update(queued.documents)
        self.waiting[event.target] -= 1
        if not self.waiting[event.target]:
            del self.waiting[event.target]

    def return_lane(
        self, lane: LaneName, retry_at: float | None = None, *, has_failed: bool = False
    ) -> None:
        """Puts a lane back that was taken. With `retry_at` (monotonic), it waits for the first poll after that."""
        if not self._lanes[lane]:
            del self._lanes[lane]
        elif retry_at is not None:
            heapq.heappush(self._delayed, (retry_at, lane))
        elif (event := self.get_next_event(lane)) is None:
            self._unconfirmed.append(lane)
        else:
            name = lane[0], classify_size(event.size_bytes), has_failed
            entry = self._poll if has_failed else 0, event.time_s, lane
            heapq.heappush(self._queues.setdefault(name, []), entry)

    # ---- cleanup and metrics ----
    def iter_outdated_documents(self) -> Iterator[tuple[str, OutboxDocument]]:
        """Yields each document that holds finished events, with its version and only its other events."""
        for name in sorted(self._outdated):
            document = self._documents[name]
            yield name, OutboxDocument(document.version, self._keep_waiting(document.events))

    def _keep_waiting(self, events: Iterable[NotificationEvent]) -> tuple[NotificationEvent, ...]:
        return tuple(one for one in events if self._is_waiting(one.deduplication_key))

    def _is_waiting(self, key: EventName) -> bool:
        queued = self._events.get(key)
        return queued is not None and not queued.is_done

    def find_oldest_time_s(self) -> float | None:
        """Returns the wall-clock time of the oldest undelivered event."""
        if len(self._ages) > 2 * self.waiting.total():  # finished events pile up behind a stuck one
            self._ages = [one for one in self._ages if self._is_waiting(one[1])]
            heapq.heapify(self._ages)
        while self._ages and not self._is_waiting(self._ages[0][1]):
            heapq.heappop(self._ages)
        return self._ages[0][0] if self._ages else None
