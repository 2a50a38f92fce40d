"""Tracks outstanding calls: single calls, and groups of calls that are sent to several targets concurrently.

A call group sends one operation to several local drives, with one future and one timeout. Each drive is admitted
and evaluated separately. Once half have responded, the rest get `late_s` more, and then the available responses are
delivered. Later responses still update their drive's circuit breaker.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

import msgspec

from node.errors import DeadlineExceeded, HoldfastError
from node.guard.targets import CallTarget, InFlightCount
from node.guard.timer_wheel import Cancel, TimerWheel
from node.observe.metrics.calls_and_peers import CallMetrics
from node.runtime.interfaces import Clock

T = TypeVar("T")
Answered = Callable[[bytes | HoldfastError], None]
Send = Callable[[Answered], None]


class CallMonitor(Protocol):
    """The interface through which a call reports its result. It is declared here to avoid an import cycle."""

    clock: Clock
    observer: CallMetrics
    timers: TimerWheel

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


class Call(msgspec.Struct, Generic[T], eq=False):
    """One call in flight, created by Guard.start_call."""

    guard: CallMonitor
    path: str
    name: str
    row: InFlightCount
    target: CallTarget | None
    ticket: int
    began: float
    timeout_s: float
    blames: bool  # whether a timeout counts against the target
    future: asyncio.Future[T]
    cancel_bound: Cancel | None = None

    def on_timeout(self) -> None:
        text = f"{self.path} {self.name}: no response in {self.timeout_s:.3g} s"
        self.fail(DeadlineExceeded(text))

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
        if future.cancelled():
            outcome = "cancelled"
            if target is not None:
                target.breaker.record_inconclusive(self.ticket)
        else:
            error = future.exception()
            if error is None:
                outcome = "ok"
                if target is not None and target.breaker.record_success(self.ticket, now, seconds):
                    guard.report_breaker_state(target)
            else:
                outcome = guard.record_error(
                    target, self.ticket, error, seconds, expired_blames=self.blames
                )
        guard.observer.record_call_durations(self.path, self.name, outcome, seconds)


class _PendingResponse:
    """Placeholder for a response that has not arrived."""


PENDING = _PendingResponse()
Outcome = bytes | HoldfastError | _PendingResponse


class CallGroup(msgspec.Struct, Generic[T], eq=False):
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
    timeout_s: float
    blames: bool  # whether a timeout counts against the target
    late_s: float
    future: asyncio.Future[T]
    answers: list[Outcome]
    sent: dict[int, tuple[CallTarget, int, Answered]] = {}  # in flight, with breaker tickets
    took_s: list[float] = []  # latencies not yet reported to the observer
    good: int = 0
    cancel_bound: Cancel | None = None  # None while the group is being sent
    cancel_late: Cancel | None = None

    def on_response(self, index: int, answer: bytes | HoldfastError) -> None:
        if index not in self.sent:
            return  # already timed out, or the target was declared offline
        target, ticket, answered = self.sent.pop(index)
        del target.waiting[answered]
        self.row.running -= 1
        self.answers[index] = answer
        guard = self.guard
        now = guard.clock.monotonic()
        seconds = now - self.began
        if isinstance(answer, BaseException):
            outcome = guard.record_error(
                target, ticket, answer, seconds, expired_blames=self.blames
            )
            guard.observer.record_call_durations(self.path, self.name, outcome, seconds)
        else:
            self.good += 1
            self.took_s.append(seconds)
            if target.breaker.record_success(ticket, now, seconds):
                guard.report_breaker_state(target)
        if self.cancel_bound is None:
            return
        if not self.sent:
            self.cancel_bound()
            self.deliver_responses()
        elif self.cancel_late is None and len(self.sent) <= self.good:
            # Only successes count: a rejection does not show how long a response takes.
            self.cancel_late = guard.timers.add(now + self.late_s, self.deliver_responses)

    def on_timeout(self) -> None:
        text = f"{self.path} {self.name}: no response in {self.timeout_s:.3g} s"
        for index in tuple(self.sent):
            self.on_response(index, DeadlineExceeded(text))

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
