"""Tracks outstanding calls: single calls, and groups of calls that are sent to several targets concurrently.

A call group sends one operation to several local drives, with one future and one timeout. Each drive is admitted
and evaluated separately. Once half have responded, the rest get `late_s` more, or longer if drives are slow in
general, and then the available responses are delivered. A drive that was late before and has not responded since
gets no extra time. Later responses still update their drive's circuit breaker.

When a timeout expires, node.runtime.guard.backpressure decides whether the call may wait longer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Protocol

import msgspec

from node.base.errors import DeadlineExceeded, HoldfastError
from node.base.limits import NOTICEABLE_DELAY_S, SLOW_FACTOR
from node.runtime.guard.backpressure import Backpressure
from node.runtime.guard.extensible_timeout import RECHECK_S, ROUNDING_S
from node.runtime.guard.targets import CallTarget, InFlightCount
from node.runtime.guard.timer_wheel import Cancel, TimerWheel
from node.runtime.interfaces import Clock
from node.runtime.observe.metrics.calls_and_peers import CallMetrics

Answered = Callable[[bytes | HoldfastError], None]
Send = Callable[[Answered], None]

# A timeout counts against the target only if it had at least this share of the policy's attempt time.
BLAME_SHARE = 0.5


class CallMonitor(Protocol):
    """The interface through which a call reports its result. It is declared here to avoid an import cycle."""

    clock: Clock
    observer: CallMetrics
    timers: TimerWheel
    backpressure: Backpressure

    def report_breaker_state(self, target: CallTarget) -> None: ...
    def record_error(
        self,
        target: CallTarget | None,
        ticket: int,
        error: BaseException,
        seconds: float,
        *,
        expired_blames: bool = True,
    ) -> str: ...


class Call[T](msgspec.Struct, eq=False):
    """One call in flight, created by Guard.start_call."""

    guard: CallMonitor
    path: str
    name: str
    row: InFlightCount
    target: CallTarget | None
    ticket: int
    began: float
    timeout_s: float  # the policy's, before any extension
    deadline: float
    future: asyncio.Future[T]
    cancel_bound: Cancel | None = None

    def on_timeout(self) -> None:
        guard, target = self.guard, self.target
        now, expires_at = guard.clock.monotonic(), 0.0
        if target is not None:
            expires_at = guard.backpressure.call_expires_at(target, self.began, self.timeout_s)
        if (expires_at := min(expires_at, self.deadline)) > now + ROUNDING_S:
            self.cancel_bound = guard.timers.add(min(expires_at, now + RECHECK_S), self.on_timeout)
        else:
            self.fail(_timeout_error(self.path, self.name, now - self.began))

    def fail(self, error: HoldfastError) -> None:
        if not self.future.done():
            self.future.set_exception(error)

    def on_done(self, future: asyncio.Future[T]) -> None:
        if self.cancel_bound is not None:
            self.cancel_bound()
        self.row.running -= 1
        guard = self.guard
        now = guard.clock.monotonic()
        seconds = now - self.began
        target = self.target
        if target is not None:
            target.waiting.pop(self, None)
            target.waiting_since.pop(self, None)
        if future.cancelled():
            outcome = "cancelled"
            if target is not None:
                target.breaker.record_inconclusive(self.ticket)
        else:
            error = future.exception()
            if error is None:
                outcome = "ok"
                if target is not None:
                    own_s, target.is_late = seconds, False
                    if seconds >= NOTICEABLE_DELAY_S:
                        own_s = guard.backpressure.record_slow_response(target, self.began, now)
                    if target.breaker.record_success(self.ticket, now, own_s):
                        guard.report_breaker_state(target)
            else:
                blames = _is_to_blame(guard, target, self.began, self.timeout_s)
                outcome = guard.record_error(
                    target, self.ticket, error, seconds, expired_blames=blames
                )
        guard.observer.record_call_durations(self.path, self.name, outcome, seconds)


def _timeout_error(path: str, name: str, seconds: float) -> DeadlineExceeded:
    return DeadlineExceeded(f"{path} {name}: no response in {seconds:.3g} s")


def _is_to_blame(
    guard: CallMonitor, target: CallTarget | None, began: float, timeout_s: float
) -> bool:
    """Returns whether a timeout now would count against the target, rather than against a short deadline."""
    if target is None:
        return False
    at = guard.backpressure.call_expires_at(target, began, BLAME_SHARE * timeout_s)
    return guard.clock.monotonic() + ROUNDING_S >= at


class _PendingResponse:
    """Placeholder for a response that has not arrived."""


PENDING = _PendingResponse()
Outcome = bytes | HoldfastError | _PendingResponse


class CallGroup[T](msgspec.Struct, eq=False):
    """Concurrent calls to several targets that share one future, which resolves to `combine(answers)`.

    Each entry is a response, a HoldfastError or PENDING. `stand_in`, if given, converts the last two.
    """

    guard: CallMonitor
    path: str
    name: str
    row: InFlightCount
    combine: Callable[[tuple[bytes, ...]], T]
    stand_in: Callable[[Outcome], bytes] | None
    began: float
    timeout_s: float  # the policy's, before any extension
    deadline: float
    late_s: float
    max_late: int  # the most targets that may be left out for being late
    future: asyncio.Future[T]
    answers: list[Outcome]
    sent: dict[int, tuple[CallTarget, int, Answered]] = {}  # in flight, with breaker tickets
    took_s: list[float] = []  # latencies not yet reported to the observer
    good: int = 0
    has_late_target: bool = False
    cancel_bound: Cancel | None = None  # None while the group is being sent
    cancel_late: Cancel | None = None

    def on_response(self, index: int, answer: bytes | HoldfastError) -> None:
        sent = self.sent
        if index not in sent:
            return  # already timed out, or the target was declared offline
        target, ticket, answered = sent.pop(index)
        del target.waiting[answered], target.waiting_since[answered]
        self.row.running -= 1
        self.answers[index] = answer
        guard = self.guard
        now = guard.clock.monotonic()
        seconds = now - self.began
        if type(answer) is not bytes and isinstance(answer, BaseException):  # the first is quicker
            blames = _is_to_blame(guard, target, self.began, self.timeout_s)
            outcome = guard.record_error(target, ticket, answer, seconds, expired_blames=blames)
            guard.observer.record_call_durations(self.path, self.name, outcome, seconds)
        else:
            self.good += 1
            self.took_s.append(seconds)
            own_s, target.is_late = seconds, False
            if seconds >= NOTICEABLE_DELAY_S:
                own_s = guard.backpressure.record_slow_response(target, self.began, now)
            if target.breaker.record_success(ticket, now, own_s):
                guard.report_breaker_state(target)
        if self.cancel_bound is None:
            return
        if not sent:
            self.cancel_bound()
            self.deliver_responses()
        elif len(sent) <= self.good and len(sent) <= self.max_late:
            # Only successes count: a rejection does not show how long a response takes.
            if self.has_late_target and self._awaits_only_late_targets():
                self.deliver_responses()
            elif self.cancel_late is None:
                self.wait_for_late_responses(now)

    def _awaits_only_late_targets(self) -> bool:
        all_late = all(target.is_late for target, _, _ in self.sent.values())
        return all_late and not self.guard.backpressure.extend_for_late_drives(0.0)

    def wait_for_late_responses(self, now: float) -> None:
        self.late_s = max(self.late_s, (SLOW_FACTOR - 1) * (now - self.began))
        self.cancel_late = self.guard.timers.add(now + self.late_s, partial(self._on_late, now))

    def _on_late(self, since: float) -> None:
        guard = self.guard
        now = guard.clock.monotonic()
        late_at = since + guard.backpressure.extend_for_late_drives(self.late_s)
        if late_at > now + ROUNDING_S:
            again = partial(self._on_late, since)
            self.cancel_late = guard.timers.add(min(late_at, now + RECHECK_S), again)
            return
        for target, _, _ in self.sent.values():
            target.is_late = True
        self.deliver_responses()

    def on_timeout(self) -> None:
        guard = self.guard
        now = guard.clock.monotonic()
        next_at = now + RECHECK_S
        for index, (target, _, _) in tuple(self.sent.items()):
            expires_at = guard.backpressure.call_expires_at(target, self.began, self.timeout_s)
            if (expires_at := min(expires_at, self.deadline)) > now + ROUNDING_S:
                next_at = min(next_at, expires_at)
            else:
                self.on_response(index, _timeout_error(self.path, self.name, now - self.began))
        if self.sent:
            self.cancel_bound = guard.timers.add(next_at, self.on_timeout)

    def deliver_responses(self) -> None:
        if self.cancel_late is not None:
            self.cancel_late()
        if self.took_s:
            self.guard.observer.record_call_durations(self.path, self.name, "ok", *self.took_s)
            self.took_s.clear()
        if self.future.done():
            return
        answers = tuple(self.answers)
        if self.good < len(answers) and self.stand_in is not None:
            answers = tuple(map(self.stand_in, answers))
        try:
            self.future.set_result(self.combine(answers))  # type: ignore[arg-type]  # all are bytes now
        except Exception as error:  # belongs to the caller, not to the last target that responded
            self.future.set_exception(error)
