"""An event loop in virtual time: when no callback is ready, time jumps to the next timer.

Timers with equal times fire in the order of their creation. Tests run millions of callbacks, so the loop leaves out
asyncio's debug mode and argument checks.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from contextvars import Context, copy_context
from heapq import heappop, heappush
from typing import Any

import msgspec

START_S = 1000.0


class Deadlock(RuntimeError):
    """Nothing is scheduled, so all tasks would wait forever."""


class Handle(msgspec.Struct, eq=False):
    """Replaces `asyncio.Handle` and `asyncio.TimerHandle`."""

    callback: Callable[..., object] | None
    arguments: tuple[Any, ...]
    context: Context
    due_s: float = 0.0

    def cancel(self) -> None:
        self.callback, self.arguments = None, ()

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.due_s


class VirtualLoop(asyncio.BaseEventLoop):
    """`steps` counts the callbacks run, and `problems` collects unhandled exceptions."""

    get_debug = staticmethod(bool)  # returns False without a Python call; every new future asks
    may_run: Callable[[Handle], bool] | None = None  # lets a subclass withhold callbacks

    def __init__(self) -> None:
        super().__init__()
        self._now = START_S
        self._timer_numbers = itertools.count()
        self.steps = 0
        self.problems: list[dict[str, Any]] = []
        self.set_exception_handler(lambda _, context: self.problems.append(context))

    def time(self) -> float:
        return self._now

    def call_soon(self, callback, *arguments, context=None) -> Handle:
        handle = Handle(callback, arguments, copy_context() if context is None else context)
        self._ready.append(handle)
        return handle

    def call_later(self, delay, callback, *arguments, context=None) -> Handle:
        return self._add_timer(self._now + delay, callback, arguments, context)

    def call_at(self, when, callback, *arguments, context=None) -> Handle:
        return self._add_timer(when, callback, arguments, context)

    def _add_timer(self, when, callback, arguments, context) -> Handle:
        timer = Handle(callback, arguments, copy_context() if context is None else context, when)
        heappush(self._scheduled, (when, next(self._timer_numbers), timer))
        return timer

    def _run_once(self) -> None:
        ready, timers, may_run = self._ready, self._scheduled, self.may_run
        if not ready:
            while timers and timers[0][2].callback is None:
                heappop(timers)
            if not timers:
                raise Deadlock("deadlock: nothing is scheduled")
            if timers[0][0] > self._now:
                self._now = timers[0][0]
        while timers and timers[0][0] <= self._now:
            ready.append(heappop(timers)[2])
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle.callback is not None and (may_run is None or may_run(handle)):
                self.steps += 1
                try:
                    handle.context.run(handle.callback, *handle.arguments)
                except (Exception, asyncio.CancelledError) as error:
                    message = f"exception in callback {handle.callback!r}"
                    self.call_exception_handler({"message": message, "exception": error})

    def call_soon_threadsafe(self, *_: Any, **__: Any) -> Any:
        raise RuntimeError("no other thread in virtual time")

    def run_in_executor(self, *_: Any) -> Any:
        raise RuntimeError("no executor in virtual time: work goes through the Cpu port")

    def _asyncgen_finalizer_hook(self, generator: Any) -> None:
        self._asyncgens.discard(generator)
        if not self.is_closed():
            self.call_soon(self.create_task, generator.aclose())
