"""Calls that the guard watches while they are under way: one alone, or a call group to several targets at once.

A call group is for the drives of a node: one operation asked of each of them, one future with all their answers,
one bound. Each drive is admitted and judged by itself; what one drive does never hides what its
neighbours said: once half of those that can have answered, the others get `late_s` more, then the
answers are handed over as they are. Those that come later are still judged, by their own bound.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from node.errors import DeadlineExceeded, HoldfastError
from node.guard.observer import Observer
from node.guard.targets import InFlightCount, Target
from node.guard.timer_wheel import Cancel, TimerWheel
from node.runtime.ports import Clock

T = TypeVar("T")
Answered = Callable[[Any], None]  # with the answer, or with the HoldfastError that it failed with
Send = Callable[[Answered], None]


class Guard(Protocol):
    """Of node.guard.guard."""

    clock: Clock
    observer: Observer
    bounds: TimerWheel

    def publish(self, target: Target) -> None: ...
    def classify(
        self,
        target: Target | None,
        ticket: int,
        error: BaseException,
        seconds: float,
        *,
        expired_blames: bool = True,
    ) -> str: ...


class Call:
    """One watched future of Guard.start."""

    __slots__ = (
        "began",
        "blames",
        "bound_s",
        "cancel_bound",
        "future",
        "guard",
        "name",
        "path",
        "row",
        "target",
        "ticket",
    )
    guard: Guard
    path: str
    name: str
    row: InFlightCount
    target: Target | None
    ticket: int
    began: float
    bound_s: float
    blames: bool  # whether an expiry is the target's fault
    future: asyncio.Future[Any]
    cancel_bound: Cancel | None

    def expire(self) -> None:
        future = self.future
        if not future.done():
            future.set_exception(
                DeadlineExceeded(f"{self.path} {self.name}: no answer in {self.bound_s:.3g} s")
            )

    def fail(self, error: HoldfastError) -> None:
        if not self.future.done():
            self.future.set_exception(error)

    def finished(self, future: asyncio.Future[Any]) -> None:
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
                target.breaker.neutral(self.ticket)
        else:
            error = future.exception()
            if error is None:
                outcome = "ok"
                if target is not None and target.breaker.succeeded(self.ticket, now, seconds):
                    guard.publish(target)
            else:
                outcome = guard.classify(
                    target, self.ticket, error, seconds, expired_blames=self.blames
                )
        guard.observer.guard_outcome(self.path, self.name, outcome, seconds)


class _Pending:
    """Stands where an answer has not come."""


PENDING = _Pending()


class CallGroup(msgspec.Struct, Generic[T], eq=False):
    """Made by Guard.call_group. `future` ends with made(answers): an answer, a HoldfastError or PENDING each.

    `stand_in` gives what takes the place of the last two.
    """

    guard: Guard
    path: str
    name: str
    row: InFlightCount
    made: Callable[[tuple[Any, ...]], T]
    stand_in: Callable[[Any], Any] | None
    began: float
    bound_s: float
    blames: bool  # whether an expiry is the target's fault
    late_s: float
    future: asyncio.Future[T]
    answers: list[Any]
    sent: dict[int, tuple[Target, int, Answered]] = {}  # under way, each with its ticket
    took_s: list[float] = []  # of good answers that the observer has not heard of
    good: int = 0
    cancel_bound: Cancel | None = None  # None: it is still being sent
    cancel_late: Cancel | None = None

    def answered(self, index: int, answer: Any) -> None:
        if index not in self.sent:
            return  # its bound was reached, or its target declared dead
        target, ticket, answered = self.sent.pop(index)
        del target.waiting[answered]
        self.row.running -= 1
        self.answers[index] = answer
        guard = self.guard
        now = guard.clock.monotonic()
        seconds = now - self.began
        if isinstance(answer, BaseException):
            outcome = guard.classify(target, ticket, answer, seconds, expired_blames=self.blames)
            guard.observer.guard_outcome(self.path, self.name, outcome, seconds)
        else:
            self.good += 1
            self.took_s.append(seconds)
            if target.breaker.succeeded(ticket, now, seconds):
                guard.publish(target)
        if self.cancel_bound is None:
            return
        if not self.sent:
            self.cancel_bound()
            self.deliver()
        elif self.cancel_late is None and len(self.sent) <= self.good:
            # Failures do not count: a refusal does not tell how long an answer takes.
            self.cancel_late = guard.bounds.add(now + self.late_s, self.deliver)

    def expire(self) -> None:
        text = f"{self.path} {self.name}: no answer in {self.bound_s:.3g} s"
        for index in tuple(self.sent):
            self.answered(index, DeadlineExceeded(text))

    def deliver(self) -> None:
        if self.cancel_late is not None:
            self.cancel_late()
        if self.took_s:
            self.guard.observer.guard_outcome(self.path, self.name, "ok", *self.took_s)
            self.took_s.clear()
        if self.future.done():
            return
        answers = tuple(self.answers)
        if self.good < len(answers) and self.stand_in is not None:
            answers = tuple(map(self.stand_in, answers))
        try:
            self.future.set_result(self.made(answers))
        except Exception as error:  # the caller's, not the target's whose answer came last
            self.future.set_exception(error)
