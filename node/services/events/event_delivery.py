"""Delivers events from the persistent queues (outboxes) of all nodes to their targets, in write order per key.

The leader node (the first online node) polls all outboxes. It sends an event on the second poll that finds it,
because by then it has also seen every event that was acknowledged before that write began, on any node. Events of
one key are sent sequentially and different keys concurrently; polling continues during slow deliveries. An event is
removed from its document after delivery, so delivery is at least once across crashes and failovers.

The `EventSender` decides how many deliveries run at once, and may pass them to other nodes.

An unreachable target is retried with exponential backoff. If a target rejects an event, or keeps failing for it while
it takes others, only that key backs off. An event that is undelivered after EVENTS_KEEP_S is dropped and logged.

Notifications that pile up move into pages (node.services.events.event_overflow). While nothing can be sent, polls are
spaced by the number of outbox documents, so a full outbox costs no more than a nearly empty one.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping, Sized
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

from node.base.errors import HoldfastError
from node.base.limits import EVENTS_INTERVAL_S, EVENTS_KEEP_S, MAX_EVENTS_BACKOFF_S
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.buckets import DeliveryMetrics
from node.runtime.observe.problems import Problem
from node.services.events.event_backlog import EventBacklog, LaneName, MaySend, SizeClass
from node.services.events.event_outbox import target_of
from node.services.events.event_overflow import EventOverflow
from node.services.events.event_pages import PagesChanged
from node.services.events.outbox_poller import OutboxPoller
from node.services.jobs.job import JobHandle

EVENTS_IDLE_INTERVAL_S = 60.0  # between polls on a node without targets
EVENTS_RUN_S = 20.0
EVENTS_BACKOFF_S = 1.0  # doubles with each further failure
HELD_BACK_RETRY_S = 3.0  # longer than a circuit breaker stays open
STALLED_POLL_S_PER_DOCUMENT = 0.01  # between polls while every queued event waits for a retry
SEND_STEP_S = 0.1  # for which one step lets deliveries start
STALLED_RUN_S = 1.0  # a run in which no delivery ends for this long yields to the next poll
MAX_LOGGED_KEYS = 100  # of one target at a time
_SUBJECT = "queue"

_TakenLane = tuple[EventBacklog, LaneName, SizeClass]


@dataclass(frozen=True, slots=True)
class DeliveryFailure:
    """A failed delivery. `affects_target` means that the target is failing, not just this event.

    `is_final` means that no retry can succeed, so the event is dropped. `was_tried` is False if an open circuit
    breaker kept the event from being sent, which says nothing about its key.
    """

    text: str
    affects_target: bool
    is_final: bool = False
    was_tried: bool = True


class EventSender(Protocol):
    """Sends events to one kind of target. Its methods raise only HoldfastError."""

    @property
    def targets(self) -> Sized:
        """The targets configured on this node."""
        ...

    def has_room(
        self, target: str, size: SizeClass, running: Mapping[tuple[str, SizeClass], int]
    ) -> bool:
        """Returns whether another delivery may start. Here, TARGET/BUCKET counts as TARGET."""
        ...

    def list_problems(self) -> list[str]:
        """Describes the failures that `deliver` has worked around."""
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


@dataclass(slots=True)
class _FailedKey:
    """`successes` is the target's count at the key's first failure. `backoff` begins once the key is to blame."""

    successes: int
    backoff: _Backoff = field(default_factory=_Backoff)
    is_held_back: bool = False  # by a circuit breaker, at its last attempt


@dataclass(slots=True)
class DeliveryStatus:
    """The number of queued events by target, and the current failure. Only the leader node fills it in.

    `causes` has the parts of `problem` by target. Those under "" are not of one target.
    """

    waiting: Counter[str] = field(default_factory=Counter)
    problem: str = ""
    causes: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class _DeliveryState:
    """The state that is kept between polls."""

    backlog: EventBacklog = field(default_factory=EventBacklog)  # of the outboxes
    target_backoffs: dict[str, _Backoff] = field(default_factory=dict)
    failed_keys: dict[str, dict[LaneName, _FailedKey]] = field(default_factory=dict)  # by target
    successes: Counter[str] = field(default_factory=Counter)  # by target
    problems: dict[str, str] = field(default_factory=dict)  # the last failure of each target
    senders: set[asyncio.Future[None]] = field(default_factory=set)
    sender_ended: asyncio.Event = field(default_factory=asyncio.Event)
    expired: Counter[tuple[str, str]] = field(default_factory=Counter)  # by target and bucket
    in_progress: Counter[tuple[str, SizeClass]] = field(default_factory=Counter)  # deliveries
    progress_at: float = 0.0  # when the run began, or a delivery last ended
    step_end: float = 0.0  # until which senders may start deliveries


class DeliveryJob:
    """Delivers the queued events of one kind, notifications or replication, for the whole cluster."""

    def __init__(
        self,
        cluster: Cluster,
        poller: OutboxPoller,
        sender: EventSender,
        observer: DeliveryMetrics,
        log: Log,
        job: JobHandle,
        overflow: EventOverflow | None = None,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._poller = poller
        self._overflow = overflow
        self._sender = sender
        self._observer = observer
        self._log = log
        self._job = job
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

    def polls_for_peers(self) -> bool:
        """Returns whether peers may queue events for this node to deliver. Their writes need not reach its drives."""
        cluster = self._cluster
        return bool(self._sender.targets) and len(cluster.nodes) > 1 and cluster.is_leader()

    async def run_once(self) -> None:
        """Polls the outboxes once and waits at most EVENTS_RUN_S for the deliveries."""
        if not self.should_poll_now():
            return
        now = self._clock.monotonic()
        try:
            await self._poll_and_deliver()
        except* PagesChanged:
            self.stop()
        except* HoldfastError as errors:  # documents are read concurrently
            if self._sender.targets:  # without any, a slow or failed poll delays nothing
                reason = errors.exceptions[0]
                self._report_problem({"": f"cannot read or update the outboxes: {reason}"})
        # Without targets, polls still find the events of unknown ones, which must not fill the outboxes.
        if not self._sender.targets and not self.status.waiting:
            self._next_run_at = now + EVENTS_IDLE_INTERVAL_S

    def stop(self) -> None:
        """Cancels the deliveries in progress. The next leader node repeats them."""
        for sender in self._state.senders:
            sender.cancel()
        self._job.track(_SUBJECT).finish()
        self._state = _DeliveryState()
        self.status = DeliveryStatus()
        if self._overflow is not None:
            self._overflow.reset()

    def list_problems(self) -> Iterator[Problem]:
        """Yields the queues that are filling up or full."""
        if self._overflow is not None:
            yield from self._overflow.monitor.list_problems()

    def _report_problem(self, causes: dict[str, str]) -> None:
        self.status.causes = {target: text for target, text in causes.items() if text}
        problem = "; ".join(self.status.causes.values())
        if problem and problem != self.status.problem:
            self._log.warning("event delivery failing", reason=problem)
        self.status.problem = problem
        if problem or self.status.waiting:
            self._job.track(_SUBJECT).blocked = problem

    def _report_failing_targets(self) -> None:
        """Reports every failing target, so that one does not hide another."""
        of_pages = self._overflow.failures.values() if self._overflow else ()
        of_nodes = "; ".join([*self._sender.list_problems(), *of_pages])
        self._report_problem(dict(sorted(self._state.problems.items())) | {"": of_nodes})

    async def _poll_and_deliver(self) -> None:
        state, backlog = self._state, self._state.backlog
        has_changed = await self._poll(state)
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(self._send_events(state))
            while not (await asyncio.wait([sending], timeout=EVENTS_INTERVAL_S))[0]:
                await self._store_progress(state)
                await self._poll(state)
        await self._store_progress(state)
        self._update_status(state)
        is_stalled = all(map(self._is_backing_off, backlog.list_unconfirmed_targets()))
        must_move_events = has_changed and self._overflow is not None  # before an outbox is full
        if is_stalled and not must_move_events and not sending.result():
            delay_s = len(backlog.documents) * STALLED_POLL_S_PER_DOCUMENT
            self._next_run_at = max(self._next_run_at, self._clock.monotonic() + delay_s)

    async def _poll(self, state: _DeliveryState) -> bool:
        """Returns whether an outbox has changed."""
        backlog, overflow = state.backlog, self._overflow
        changes = await self._poller.read_changes(backlog)
        if overflow is not None:
            await overflow.check_marker(has_outbox_events=bool(changes or backlog.documents))
        await self._poller.apply_changes(backlog, changes)
        if overflow is not None:
            await overflow.advance(backlog, failing=state.target_backoffs)
        self._update_status(state)
        waiting = self.status.waiting
        state.problems = {t: text for t, text in state.problems.items() if waiting[t]}
        self._forget_finished_keys(state)
        self._report_failing_targets()
        return bool(changes)

    def _forget_finished_keys(self, state: _DeliveryState) -> None:
        """A failed key that another leader has delivered must not keep its target's problem alive."""
        backlogs = [backlog for backlog, _ in self._list_sources(state, self._may_send)]
        for keys in state.failed_keys.values():
            while keys and not any(one.has_events(next(iter(keys))) for one in backlogs):
                del keys[next(iter(keys))]

    async def _store_progress(self, state: _DeliveryState) -> None:
        if self._overflow is not None:
            await self._overflow.store_progress()
        await self._poller.remove_finished_events(state.backlog)

    def _update_status(self, state: _DeliveryState) -> None:
        waiting, times = state.backlog.waiting, [state.backlog.find_oldest_time_s()]
        if self._overflow is not None:
            waiting = waiting + self._overflow.count_waiting()
            times.append(self._overflow.loaded.find_oldest_time_s())
            self._overflow.update_levels(waiting, state.backlog)
        self.status.waiting = waiting
        self._observer.set_backlog(waiting.total())
        oldest_s = min((time_s for time_s in times if time_s is not None), default=None)
        age_s = 0.0 if oldest_s is None else self._clock.now() - oldest_s
        self._observer.set_oldest_pending_age(age_s)
        progress = self._job.track(_SUBJECT)
        progress.total, progress.oldest_s = progress.done + waiting.total(), age_s
        if not waiting:
            progress.finish()
        for (target, bucket), count in state.expired.items():
            self._log.warning(
                "event dropped", target=target, bucket=bucket, count=count, reason="too old"
            )
        state.expired.clear()

    # ---- sending ----
    def _is_backing_off(self, target: str) -> bool:
        backoff = self._state.target_backoffs.get(target)
        return backoff is not None and self._clock.monotonic() < backoff.until

    def _is_expired(self, time_s: float) -> bool:
        return self._cluster.trusted_clock.measure_age_s(time_s) > EVENTS_KEEP_S

    def _may_send(self, target: str, _size: SizeClass, time_s: float) -> bool:
        if self._job.paused:
            return False
        return not self._is_backing_off(target) or self._is_expired(time_s)

    def _may_start(self, target: str, size: SizeClass, time_s: float) -> bool:
        return self._may_send(target, size, time_s) and self._sender.has_room(
            target_of(target), size, self._state.in_progress
        )

    async def _send_events(self, state: _DeliveryState) -> bool:
        """Sends events for at most EVENTS_RUN_S, and returns whether any was ready.

        Deliveries start only within a step, but may outlast it, so a slow target cannot hold a step. A sender whose
        delivery ends within a later step continues in that one.
        """
        until = self._clock.monotonic() + EVENTS_RUN_S
        started: set[asyncio.Future[None]] = set()
        has_sent = False
        state.progress_at = self._clock.monotonic()
        while (left_s := self._find_run_end(state, until) - self._clock.monotonic()) > 0:
            if not self._cluster.is_leader():
                break
            sources = self._list_sources(state, self._may_send if started else self._may_start)
            if any(backlog.has_lane_to_send(may_send) for backlog, may_send in sources):
                has_sent = True
                async with self._job.step():
                    state.step_end = self._clock.monotonic() + SEND_STEP_S
                    while taken := self._take_lane(state):
                        started.add(self._start_sender(state, taken))
                    if state.senders:  # those of earlier runs may continue
                        await asyncio.wait(state.senders, timeout=SEND_STEP_S)
            elif started:
                state.sender_ended.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(left_s, SEND_STEP_S)):
                        await state.sender_ended.wait()
            else:
                break
            started = {sender for sender in started if not sender.done()}
        return has_sent or bool(state.senders)

    def _find_run_end(self, state: _DeliveryState, until: float) -> float:
        """Ends a stalled run early if other targets exist, because only a poll finds their new events."""
        has_others = len(self._sender.targets) > 1
        return min(until, state.progress_at + STALLED_RUN_S) if has_others else until

    def _list_sources(
        self, state: _DeliveryState, may_send: MaySend
    ) -> list[tuple[EventBacklog, MaySend]]:
        """Returns the backlogs, each with the test for its lanes. A target's pages come before the outboxes."""
        overflow = self._overflow
        if overflow is None:
            return [(state.backlog, may_send)]

        def may_send_directly(target: str, size: SizeClass, time_s: float) -> bool:
            return not overflow.has_pages(target) and may_send(target, size, time_s)

        return [(overflow.loaded, may_send), (state.backlog, may_send_directly)]

    def _take_lane(self, state: _DeliveryState) -> _TakenLane | None:
        if self._clock.monotonic() >= state.step_end or state is not self._state:
            return None
        for backlog, may_start in self._list_sources(state, self._may_start):
            if taken := backlog.take_lane(may_start):
                lane, size = taken
                state.in_progress[target_of(lane[0]), size] += 1
                return backlog, lane, size
        return None

    def _start_sender(self, state: _DeliveryState, first: _TakenLane) -> asyncio.Future[None]:
        async def send_lanes() -> None:
            taken: _TakenLane | None = first
            while taken:
                backlog, lane, size = taken
                retry_at: float | None = 0.0  # after an error, at the next poll
                try:
                    retry_at = await self._send_next_event(state, backlog, lane)
                except HoldfastError as error:
                    self._report_problem({"": str(error)})
                finally:
                    backlog.return_lane(lane, retry_at)
                    # This also removes a count of zero.
                    state.in_progress -= Counter([(target_of(lane[0]), size)])
                state.progress_at = self._clock.monotonic()
                taken = self._take_lane(state)

        sender = self._cluster.spawn_task(send_lanes())
        state.senders.add(sender)
        sender.add_done_callback(state.senders.discard)
        sender.add_done_callback(lambda _: state.sender_ended.set())
        return sender

    async def _send_next_event(
        self, state: _DeliveryState, backlog: EventBacklog, lane: LaneName
    ) -> float | None:
        """Sends or drops a lane's oldest event. After a failure, returns when to retry (monotonic)."""
        event = backlog.get_next_event(lane)
        if event is None:
            return None
        target = event.target
        if self._is_expired(event.time_s):
            await self._sender.mark_undeliverable(event)
            state.expired[target, event.bucket] += 1
            self._record_event_outcome(state, backlog, event, "dropped")
            await asyncio.sleep(0)  # thousands may follow
            return None
        failure = await self._sender.deliver(event)
        if failure is None or failure.is_final or not failure.affects_target:
            state.target_backoffs.pop(target, None)
        if failure is not None and not failure.is_final:
            return self._record_failure(state, lane, failure)
        state.successes[target] += 1
        self._record_event_outcome(state, backlog, event, "dropped" if failure else "delivered")
        if target in state.problems and not state.failed_keys.get(target):
            del state.problems[target]
            self._report_failing_targets()
        return None

    def _record_failure(
        self, state: _DeliveryState, lane: LaneName, failure: DeliveryFailure
    ) -> float:
        """Starts the backoff of the target or of the key, and returns when to retry the key (monotonic)."""
        (target, bucket, key), now = lane, self._clock.monotonic()
        keys = state.failed_keys.setdefault(target, {})
        failed = keys.setdefault(lane, _FailedKey(state.successes[target]))
        was_held_back, failed.is_held_back = failed.is_held_back, False
        if failure.affects_target and failed.successes == state.successes[target]:
            state.target_backoffs.setdefault(target, _Backoff()).record_failure(now)
        elif not failure.was_tried and not was_held_back:
            # Another key may be probing a target that has returned. One early retry costs little if it has not.
            failed.is_held_back = True
        else:
            if not failed.backoff.failures and len(keys) <= MAX_LOGGED_KEYS:
                self._log.warning("event rejected", bucket=bucket, key=key, reason=failure.text)
            failed.backoff.record_failure(now)
        self._observer.count_delivery("failed")
        state.problems[target] = failure.text
        self._report_failing_targets()
        return now + HELD_BACK_RETRY_S if failed.is_held_back else failed.backoff.until

    def _record_event_outcome(
        self, state: _DeliveryState, backlog: EventBacklog, event: NotificationEvent, outcome: str
    ) -> None:
        state.failed_keys.get(event.target, {}).pop(event.deduplication_key[:3], None)
        backlog.finish_event(event)
        self._observer.count_delivery(outcome)
        self._job.track(_SUBJECT).add(1)
