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
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

from node.buckets import event_outbox
from node.buckets.listing import KeyLister
from node.buckets.system_documents import DocumentConflict, DocumentStore
from node.errors import HoldfastError
from node.limits import EVENTS_CONCURRENCY, EVENTS_KEEP_S, MAX_EVENTS_BACKOFF_S
from node.model.notifications import NotificationEvent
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

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        """Sends the event and returns None on success. May be called again for the same event."""
        ...

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        """Handles an event that is dropped and will not be retried."""
        ...


@dataclass(slots=True)
class _Backoff:
    """The exponential backoff of a failing target or key."""

    until: float = 0.0
    failures: int = 0

    def record_failure(self, now: float) -> None:
        if now >= self.until:  # concurrent failures count once
            self.failures += 1
            delay_s = EVENTS_BACKOFF_S * 2 ** min(self.failures - 1, 20)
            self.until = now + min(delay_s, MAX_EVENTS_BACKOFF_S)


@dataclass(frozen=True, slots=True)
class _OutboxDocument:
    version: int
    events: tuple[NotificationEvent, ...]


@dataclass(slots=True)
class DeliveryStatus:
    """The number of queued events by target, and the current failure. Only the leader node fills it in."""

    waiting: Counter[str] = field(default_factory=Counter)
    problem: str = ""


@dataclass(slots=True)
class _DeliveryState:
    """The state that is kept between polls."""

    documents: dict[str, _OutboxDocument] = field(default_factory=dict)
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
        documents: DocumentStore,
        lister: KeyLister,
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

    def should_poll_now(self) -> bool:
        """Returns whether this node should poll now. Cancels its deliveries if another node is the leader."""
        if not self._cluster.is_leader():
            self.stop()
            self._observer.set_backlog(0)
            self._observer.set_oldest_pending_age(0.0)
            return False
        return self._clock.monotonic() >= self._next_run_at

    async def run_once(self) -> None:
        """Polls the outboxes once and waits at most EVENTS_RUN_S for the deliveries."""
        if not self.should_poll_now():
            return
        now = self._clock.monotonic()
        if not self._sender.targets:  # still poll, to report events for unknown targets
            self._next_run_at = now + EVENTS_IDLE_INTERVAL_S
        try:
            await self._poll_and_deliver()
        except* HoldfastError as errors:  # documents are read concurrently
            if self._sender.targets:  # without any, a slow or failed poll delays nothing
                reason = errors.exceptions[0]
                self._report_problem(f"cannot read or update the outboxes: {reason}")

    def stop(self) -> None:
        """Cancels the deliveries in progress. The next leader node repeats them."""
        for worker in self._state.workers:
            worker.cancel()
        self._state = _DeliveryState()
        self.status = DeliveryStatus()

    def _report_problem(self, problem: str) -> None:
        if problem and problem != self.status.problem:
            self._log.warning("event delivery failing", reason=problem)
        self.status.problem = problem

    def _report_failing_targets(self) -> None:
        """Reports every failing target, so that one does not hide another."""
        self._report_problem("; ".join(text for _, text in sorted(self._state.problems.items())))

    async def _poll_and_deliver(self) -> None:
        state = self._state
        state.documents = await self._read_outboxes()
        events = [event for held in state.documents.values() for event in held.events]
        names = frozenset(event.deduplication_key for event in events)
        state.done &= names
        before, state.seen = state.seen, names
        lanes = self._group_sendable_events_by_key(events, before)
        state.backoffs = {
            lane: backoff
            for lane, backoff in state.backoffs.items()
            if len(lane) == 1 or lane in lanes
        }
        self._update_backlog_metrics()
        state.problems = {t: text for t, text in state.problems.items() if self.status.waiting[t]}
        self._report_failing_targets()
        if not events:
            return
        until = self._clock.monotonic() + EVENTS_RUN_S
        pending = iter(lanes.items())

        async def worker() -> None:
            for lane, its in pending:  # one iterator for all workers: each takes the next lane
                state.busy.add(lane)
                try:
                    await self._send_in_order(state, lane, its, until)
                except HoldfastError as error:
                    self._report_problem(str(error))
                finally:
                    state.busy.discard(lane)

        count = min(EVENTS_CONCURRENCY - len(state.workers), len(lanes))
        workers = {self._cluster.spawn_task(worker()) for _ in range(count)}
        state.workers |= workers
        for one in workers:
            one.add_done_callback(state.workers.discard)
        if workers:  # workers of earlier runs continue meanwhile
            await asyncio.wait(workers, timeout=EVENTS_RUN_S)
        await self._remove_delivered_events()
        self._update_backlog_metrics()

    def _update_backlog_metrics(self) -> None:
        state = self._state
        left = {  # an event may be queued twice
            event.deduplication_key: event
            for held in state.documents.values()
            for event in held.events
            if event.deduplication_key not in state.done
        }.values()
        self.status.waiting = Counter(event.target for event in left)
        self._observer.set_backlog(len(left))
        now_s = self._clock.now()
        oldest_s = max((now_s - event.time_s for event in left), default=0.0)
        self._observer.set_oldest_pending_age(oldest_s)

    async def list_queued_events(self) -> list[NotificationEvent]:
        """Returns all queued events, possibly with some that were just delivered. Works on any node."""
        found = await self._read_outboxes()
        return [event for held in found.values() for event in held.events]

    async def _read_outboxes(self) -> dict[str, _OutboxDocument]:
        """Returns the outbox documents of all nodes, reading only those that changed."""
        entries = self._lister.scan_system_bucket(self._prefix, self._new_deadline)
        found = {entry.key.decode(): ep.epoch_number(entry.epoch) async for entry in entries}
        documents: dict[str, _OutboxDocument] = {}
        pending = iter(found.items())

        async def worker() -> None:
            for name, version in pending:
                known = self._state.documents.get(name)
                if known is not None and known.version == version:
                    documents[name] = known
                    continue
                document = await self._documents.read(name, deadline=self._new_deadline())
                if document is not None:
                    events = event_outbox.decode_events(document.data)
                    documents[name] = _OutboxDocument(document.version, events)

        async with asyncio.TaskGroup() as group:
            for _ in range(min(EVENTS_CONCURRENCY, len(found))):
                group.create_task(worker())
        return documents

    async def _remove_delivered_events(self) -> None:
        """Removes delivered events from the documents. A document that changed meanwhile waits for the next run."""
        done = self._state.done
        for name, held in list(self._state.documents.items()):
            left = tuple(event for event in held.events if event.deduplication_key not in done)
            if len(left) == len(held.events):
                continue
            deadline = self._new_deadline()
            with suppress(DocumentConflict):
                if left:
                    data = event_outbox.encode_events(left)
                    await self._documents.write(
                        name, data, expected=held.version, deadline=deadline
                    )
                else:
                    await self._documents.delete(name, expected=held.version, deadline=deadline)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + EVENTS_DEADLINE_S

    def _group_sendable_events_by_key(
        self, events: list[NotificationEvent], before: frozenset[Name]
    ) -> dict[Lane, list[NotificationEvent]]:
        """Returns each key's sendable events in order, up to the last one that the previous poll also found."""
        lanes: dict[Lane, list[NotificationEvent]] = defaultdict(list)
        for event in sorted(events, key=lambda event: (event.order, event.record)):
            name = event.deduplication_key
            if name not in self._state.done and name[:3] not in self._state.busy:
                lanes[name[:3]].append(event)
        ready = {}
        for lane, its in lanes.items():
            while its and its[-1].deduplication_key not in before:
                its.pop()
            if its:
                ready[lane] = its
        return ready

    async def _send_in_order(
        self, state: _DeliveryState, lane: Lane, events: list[NotificationEvent], until: float
    ) -> None:
        target = lane[:1]
        for event in events:
            if event.deduplication_key in state.done:
                continue  # a duplicate
            now = self._clock.monotonic()
            if self._clock.now() - event.time_s > EVENTS_KEEP_S:
                self._log.warning("event dropped", target=event.target, bucket=event.bucket)
                await self._sender.mark_undeliverable(event)
                self._record_event_outcome(state, event, "dropped")
                continue
            backing_off = any(
                now < state.backoffs.get(one, _Backoff()).until for one in (target, lane)
            )
            if now >= until or backing_off:
                return
            failure = await self._sender.deliver(event)
            if failure is not None:
                failing = target if failure.affects_target else lane
                backoff = state.backoffs.setdefault(failing, _Backoff())
                backoff.record_failure(self._clock.monotonic())
                self._observer.count_delivery("failed")
                state.problems[event.target] = failure.text
                self._report_failing_targets()
                return
            state.backoffs.pop(target, None)
            state.backoffs.pop(lane, None)
            if not any(other[0] == event.target for other in state.backoffs):
                state.problems.pop(event.target, None)
                self._report_failing_targets()
            self._record_event_outcome(state, event, "delivered")

    def _record_event_outcome(
        self, state: _DeliveryState, event: NotificationEvent, outcome: str
    ) -> None:
        state.done.add(event.deduplication_key)
        self._observer.count_delivery(outcome)
