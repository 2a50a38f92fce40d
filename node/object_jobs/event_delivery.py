"""Delivers events from the persistent queues (outboxes) of all nodes to their targets, in write order per key.

The leader node (the first online node) polls all outboxes. It sends an event on the second poll that finds it,
because by then it has also seen every event that was acknowledged before that write began, on any node. Events of
one key are sent sequentially and different keys concurrently; polling continues during slow deliveries. An event is
removed from its document after delivery, so delivery is at least once across crashes and failovers.

An unreachable target is retried with exponential backoff. If a target rejects an event, only that key backs off. An
event that is undelivered after EVENTS_KEEP_S is dropped, counted and logged.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Sized
from dataclasses import dataclass, field
from typing import Protocol

from node.buckets import event_outbox
from node.buckets.listing import Lister
from node.buckets.system_documents import DocumentConflict, Documents
from node.errors import HoldfastError
from node.limits import EVENTS_CONCURRENCY, EVENTS_KEEP_S, MAX_EVENTS_BACKOFF_S
from node.model.notifications import Event
from node.observe.log import Log
from node.observe.metrics.buckets import DeliveryMetrics
from node.protocol import epoch as ep
from node.quorum.erasure_sets import Cluster

EVENTS_IDLE_INTERVAL_S = 60.0  # between polls on a node without targets
EVENTS_RUN_S = 20.0
EVENTS_DEADLINE_S = 10.0  # per document
EVENTS_BACKOFF_S = 1.0  # doubles with each further failure

Name = tuple[str, str, str, str]
Lane = tuple[str, ...]  # (target,) or (target, bucket, key)


@dataclass(frozen=True, slots=True)
class DeliveryFailure:
    """A failed delivery. `affects_target` means that the target is failing, not just this event."""

    text: str
    affects_target: bool


class EventSender(Protocol):
    """Sends events to one kind of target. Its methods raise only HoldfastError."""

    @property
    def targets(self) -> Sized:
        """The targets configured on this node."""
        ...

    async def deliver(self, event: Event) -> DeliveryFailure | None:
        """Sends the event and returns None on success. May be called again for the same event."""
        ...

    async def give_up(self, event: Event) -> None:
        """Handles an event that is dropped and will not be retried."""
        ...


@dataclass(slots=True)
class _Backoff:
    """The exponential backoff of a failing target or key."""

    until: float = 0.0
    failures: int = 0

    def failed(self, now: float) -> None:
        if now >= self.until:  # concurrent failures count once
            self.failures += 1
            self.until = now + min(
                EVENTS_BACKOFF_S * 2 ** min(self.failures - 1, 20), MAX_EVENTS_BACKOFF_S
            )


@dataclass(frozen=True, slots=True)
class _OutboxDocument:
    version: int
    events: tuple[Event, ...]


@dataclass(slots=True)
class DeliveryStatus:
    """The number of queued events by target, and the current failure. Only the leader node fills it in."""

    waiting: Counter[str] = field(default_factory=Counter)
    problem: str = ""


@dataclass(slots=True)
class _DeliveryState:
    """The state that is kept between polls."""

    held: dict[str, _OutboxDocument] = field(default_factory=dict)
    seen: frozenset[Name] = frozenset()
    done: set[Name] = field(default_factory=set)  # delivered, but still in a document
    backoffs: dict[Lane, _Backoff] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)  # the last failure of each target
    busy: set[Lane] = field(default_factory=set)
    workers: set[asyncio.Future[None]] = field(default_factory=set)


class DeliveryJob:
    """Delivers the queued events of one kind, notifications or replication, for the whole cluster."""

    def __init__(
        self,
        cluster: Cluster,
        documents: Documents,
        lister: Lister,
        prefix: str,
        sender: EventSender,
        observer: DeliveryMetrics,
        log: Log,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._lister = lister
        self._prefix = prefix
        self._sender = sender
        self._observer = observer
        self._log = log
        self._state = _DeliveryState()
        self._next_run_at = 0.0
        self.status = DeliveryStatus()

    def is_due(self) -> bool:
        """Returns whether this node should poll now. Cancels its deliveries if another node is the leader."""
        if not self._cluster.is_leader():
            self.stop()
            self._observer.events_waiting(0)
            self._observer.oldest_event(0.0)
            return False
        return self._clock.monotonic() >= self._next_run_at

    async def run_once(self) -> None:
        """Polls the outboxes once and waits at most EVENTS_RUN_S for the deliveries."""
        if not self.is_due():
            return
        now = self._clock.monotonic()
        if not self._sender.targets:  # still poll, to report events for unknown targets
            self._next_run_at = now + EVENTS_IDLE_INTERVAL_S
        try:
            await self._work()
        except* HoldfastError as errors:  # documents are read concurrently
            reason = errors.exceptions[0]
            self._note(f"cannot read or update the outboxes: {reason}")

    def stop(self) -> None:
        """Cancels the deliveries in progress. The next leader node repeats them."""
        for worker in self._state.workers:
            worker.cancel()
        self._state = _DeliveryState()
        self.status = DeliveryStatus()

    def _note(self, problem: str) -> None:
        if problem and problem != self.status.problem:
            self._log.warning("event delivery failing", reason=problem)
        self.status.problem = problem

    def _note_targets(self) -> None:
        """Reports every failing target, so that one does not hide another."""
        self._note("; ".join(text for _, text in sorted(self._state.problems.items())))

    async def _work(self) -> None:
        state = self._state
        state.held = await self._read_outboxes()
        events = [event for held in state.held.values() for event in held.events]
        names = frozenset(event.name for event in events)
        state.done &= names
        before, state.seen = state.seen, names
        lanes = self._lanes(events, before)
        state.backoffs = {
            lane: rest for lane, rest in state.backoffs.items() if len(lane) == 1 or lane in lanes
        }
        self._count()
        state.problems = {t: text for t, text in state.problems.items() if self.status.waiting[t]}
        self._note_targets()
        if not events:
            return
        until = self._clock.monotonic() + EVENTS_RUN_S
        pending = iter(lanes.items())

        async def worker() -> None:
            for lane, its in pending:  # one iterator for all workers: each takes the next lane
                state.busy.add(lane)
                try:
                    await self._send(state, lane, its, until)
                except HoldfastError as error:
                    self._note(str(error))
                finally:
                    state.busy.discard(lane)

        count = min(EVENTS_CONCURRENCY - len(state.workers), len(lanes))
        workers = {self._cluster.spawn(worker()) for _ in range(count)}
        state.workers |= workers
        for one in workers:
            one.add_done_callback(state.workers.discard)
        if workers:  # workers of earlier runs continue meanwhile
            await asyncio.wait(workers, timeout=EVENTS_RUN_S)
        await self._clear()
        self._count()

    def _count(self) -> None:
        state = self._state
        left = {  # an event may be queued twice
            event.name: event
            for held in state.held.values()
            for event in held.events
            if event.name not in state.done
        }.values()
        self.status.waiting = Counter(event.target for event in left)
        self._observer.events_waiting(len(left))
        now_s = self._clock.now()
        self._observer.oldest_event(max((now_s - event.time_s for event in left), default=0.0))

    async def held(self) -> list[Event]:
        """Returns all queued events, possibly with some that were just delivered. Works on any node."""
        found = await self._read_outboxes()
        return [event for held in found.values() for event in held.events]

    async def _read_outboxes(self) -> dict[str, _OutboxDocument]:
        """Returns the outbox documents of all nodes, reading only those that changed."""
        entries = self._lister.scan_system_bucket(self._prefix, self._deadline)
        found = {entry.key.decode(): ep.number(entry.epoch) async for entry in entries}
        looked: dict[str, _OutboxDocument] = {}
        pending = iter(found.items())

        async def worker() -> None:
            for name, version in pending:
                known = self._state.held.get(name)
                if known is not None and known.version == version:
                    looked[name] = known
                    continue
                document = await self._documents.read(name, deadline=self._deadline())
                if document is not None:
                    looked[name] = _OutboxDocument(
                        document.version, event_outbox.decode(document.data)
                    )

        async with asyncio.TaskGroup() as group:
            for _ in range(min(EVENTS_CONCURRENCY, len(found))):
                group.create_task(worker())
        return looked

    async def _clear(self) -> None:
        """Removes delivered events from the documents. A document that changed meanwhile waits for the next run."""
        done = self._state.done
        for name, held in list(self._state.held.items()):
            left = tuple(event for event in held.events if event.name not in done)
            if len(left) == len(held.events):
                continue
            try:
                if left:
                    await self._documents.write(
                        name,
                        event_outbox.encode(left),
                        expected=held.version,
                        deadline=self._deadline(),
                    )
                else:
                    await self._documents.delete(
                        name, expected=held.version, deadline=self._deadline()
                    )
            except DocumentConflict:
                continue

    def _deadline(self) -> float:
        return self._clock.monotonic() + EVENTS_DEADLINE_S

    def _lanes(self, events: list[Event], before: frozenset[Name]) -> dict[Lane, list[Event]]:
        """Returns each key's sendable events in order, up to the last one that the previous poll also found."""
        lanes: dict[Lane, list[Event]] = defaultdict(list)
        for event in sorted(events, key=lambda event: (event.order, event.record)):
            if event.name not in self._state.done and event.name[:3] not in self._state.busy:
                lanes[event.name[:3]].append(event)
        ready = {}
        for lane, its in lanes.items():
            while its and its[-1].name not in before:
                its.pop()
            if its:
                ready[lane] = its
        return ready

    async def _send(
        self, state: _DeliveryState, lane: Lane, events: list[Event], until: float
    ) -> None:
        target = lane[:1]
        for event in events:
            if event.name in state.done:
                continue  # a duplicate
            now = self._clock.monotonic()
            if self._clock.now() - event.time_s > EVENTS_KEEP_S:
                self._log.warning("event dropped", target=event.target, bucket=event.bucket)
                await self._sender.give_up(event)
                self._end(state, event, "dropped")
                continue
            resting = any(now < state.backoffs.get(one, _Backoff()).until for one in (target, lane))
            if now >= until or resting:
                return
            failure = await self._sender.deliver(event)
            if failure is not None:
                failing = target if failure.affects_target else lane
                state.backoffs.setdefault(failing, _Backoff()).failed(self._clock.monotonic())
                self._observer.event_sent("failed")
                state.problems[event.target] = failure.text
                self._note_targets()
                return
            state.backoffs.pop(target, None)
            state.backoffs.pop(lane, None)
            if not any(other[0] == event.target for other in state.backoffs):
                state.problems.pop(event.target, None)
                self._note_targets()
            self._end(state, event, "delivered")

    def _end(self, state: _DeliveryState, event: Event, outcome: str) -> None:
        state.done.add(event.name)
        self._observer.event_sent(outcome)
