"""Delivery: events go from the outboxes of all nodes to where they belong, in the order of each key's writes.

Theory of operation. One node at a time, the first of those alive, reads all outboxes again and again. An event is sent
at the second look that finds it: what was acknowledged before its write began is then known, too, whichever node
took it. The events of a key go one after another, those of different keys beside each other. What was delivered leaves
its document after that, so an event may come again after a crash or a change of the node in charge, never not at all.
One that takes long, as a large object does, goes on while the next ones are looked for.

Who cannot answer is left alone as a whole, for growing pauses; who refuses an event is asked again about its key.
An event that could not be delivered for EVENTS_KEEP_S is dropped, counted and logged.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Sized
from dataclasses import dataclass, field
from typing import Protocol

from node.buckets import outbox
from node.buckets.documents import DocumentConflict, Documents
from node.buckets.listing import Lister
from node.errors import HoldfastError
from node.limits import EVENTS_CONCURRENCY, EVENTS_KEEP_S, MAX_EVENTS_BACKOFF_S
from node.model.notifications import Event
from node.observe.log import Log
from node.protocol import epoch as ep
from node.quorum.sets import SYSTEM_BUCKET, Cluster

EVENTS_IDLE_INTERVAL_S = 60.0  # the same at a node that has no webhooks
EVENTS_RUN_S = 20.0
EVENTS_DEADLINE_S = 10.0  # of one document
EVENTS_BACKOFF_S = 1.0  # after the first failure; each further one doubles it

Name = tuple[str, str, str, str]
Lane = tuple[str, ...]  # a target, or a target and the bucket and key of its events


@dataclass(frozen=True, slots=True)
class Failure:
    """`affects_target`: it is the target's, not this event's."""

    text: str
    affects_target: bool


class EventSender(Protocol):
    """Who brings an event to its target. Both methods raise nothing but HoldfastError."""

    @property
    def targets(self) -> Sized:
        """Those that this node knows."""
        ...

    async def deliver(self, event: Event) -> Failure | None:
        """May come again with what it brought before."""
        ...

    async def give_up(self, event: Event) -> None:
        """It is not going to be tried again."""
        ...


class Observer(Protocol):
    def events_waiting(self, n: int) -> None:
        """In all outboxes, as the node in charge sees them; 0 at the others."""
        ...

    def event_sent(self, outcome: str) -> None:
        """`outcome`: delivered, failed or dropped."""
        ...

    def oldest_event(self, seconds: float) -> None:
        """The age of the oldest that waits; 0 where none does."""
        ...


@dataclass(slots=True)
class _Backoff:
    """The growing pauses of a webhook or a key that fails."""

    until: float = 0.0
    failures: int = 0

    def failed(self, now: float) -> None:
        if now >= self.until:  # those that fail together count once
            self.failures += 1
            self.until = now + min(
                EVENTS_BACKOFF_S * 2 ** min(self.failures - 1, 20), MAX_EVENTS_BACKOFF_S
            )


@dataclass(frozen=True, slots=True)
class _OutboxDocument:
    """A document of an outbox as it was read."""

    version: int
    events: tuple[Event, ...]


@dataclass(slots=True)
class DeliveryStatus:
    """Of this node, while it is in charge. `waiting`: by target."""

    waiting: Counter[str] = field(default_factory=Counter)
    problem: str = ""


@dataclass(slots=True)
class _DeliveryState:
    """What one look leaves for the next."""

    held: dict[str, _OutboxDocument] = field(default_factory=dict)
    seen: frozenset[Name] = frozenset()
    done: set[Name] = field(default_factory=set)  # and still in a document
    backoffs: dict[Lane, _Backoff] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)  # the last failure of each target
    busy: set[Lane] = field(default_factory=set)
    workers: set[asyncio.Future[None]] = field(default_factory=set)


class Delivery:
    """This node's share of the work, for one kind of outbox."""

    def __init__(
        self,
        cluster: Cluster,
        documents: Documents,
        lister: Lister,
        prefix: str,
        sender: EventSender,
        observer: Observer,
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

    def is_leader(self) -> bool:
        return self._cluster.is_leader()

    def is_due(self) -> bool:
        """Whether this node is to look now. Where another one is, what was under way here ends."""
        if not self.is_leader():
            self.stop()
            self._observer.events_waiting(0)
            self._observer.oldest_event(0.0)
            return False
        return self._clock.monotonic() >= self._next_run_at

    async def run_once(self) -> None:
        """One look, and EVENTS_RUN_S of sending at the most."""
        if not self.is_due():
            return
        now = self._clock.monotonic()
        if (
            not self._sender.targets
        ):  # it looks now and then, to tell of events that wait for others'
            self._next_run_at = now + EVENTS_IDLE_INTERVAL_S
        try:
            await self._work()
        except* HoldfastError as errors:  # documents are read beside each other
            reason = errors.exceptions[0]
            self._note(f"the outboxes cannot be read or cleared now: {reason}")

    def stop(self) -> None:
        """What is under way ends, and comes again with whoever is in charge next."""
        for worker in self._state.workers:
            worker.cancel()
        self._state = _DeliveryState()
        self.status = DeliveryStatus()

    def _note(self, problem: str) -> None:
        if problem and problem != self.status.problem:
            self._log.warning("events wait", reason=problem)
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
        if workers:  # those of earlier turns go on meanwhile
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

    # ---- the outboxes ----------------------------------------------------------------------------
    async def held(self) -> list[Event]:
        """All that wait, asked of any node. What was delivered a moment ago may be among them."""
        found = await self._read_outboxes()
        return [event for held in found.values() for event in held.events]

    async def _read_outboxes(self) -> dict[str, _OutboxDocument]:
        """All documents of all nodes. Those that are as they were are not read again."""
        found: dict[str, int] = {}
        after: bytes | None = b""
        while after is not None:
            entries, after = await self._lister.entries(
                SYSTEM_BUCKET,
                prefix=self._prefix.encode(),
                after=after,
                limit=1000,
                deadline=self._deadline(),
            )
            found |= {entry.key.decode(): ep.number(entry.epoch) for entry in entries}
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
                    looked[name] = _OutboxDocument(document.version, outbox.decode(document.data))

        async with asyncio.TaskGroup() as group:
            for _ in range(min(EVENTS_CONCURRENCY, len(found))):
                group.create_task(worker())
        return looked

    async def _clear(self) -> None:
        """Takes what was delivered out of the documents. One that got more events meanwhile has its next turn."""
        done = self._state.done
        for name, held in list(self._state.held.items()):
            left = tuple(event for event in held.events if event.name not in done)
            if len(left) == len(held.events):
                continue
            try:
                if left:
                    await self._documents.write(
                        name, outbox.encode(left), expected=held.version, deadline=self._deadline()
                    )
                else:
                    await self._documents.delete(
                        name, expected=held.version, deadline=self._deadline()
                    )
            except DocumentConflict:
                continue

    def _deadline(self) -> float:
        return self._clock.monotonic() + EVENTS_DEADLINE_S

    # ---- sending ---------------------------------------------------------------------------------
    def _lanes(self, events: list[Event], before: frozenset[Name]) -> dict[Lane, list[Event]]:
        """What may be sent now, in order: up to the last event of a key that the look before found, too."""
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
                continue  # it was there twice
            now = self._clock.monotonic()
            if self._clock.now() - event.time_s > EVENTS_KEEP_S:
                self._log.warning("an event is dropped", target=event.target, bucket=event.bucket)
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
