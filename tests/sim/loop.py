"""A deterministic event loop in virtual time, with simulated processes that can freeze or end at any step.

A handle belongs to the `SimProcess` in its context. When no handle is ready, time jumps to the next timer. A frozen
process's handles wait until it thaws. Those of an ended process never run, not even `finally` blocks, as after a
power-off. Descriptors, executors and threads raise errors.

Only the seed determines the order: tasks hash by a serial number, and garbage collection is off during a run.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import itertools
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

START_S = 1000.0
# This many handles without time advancing indicate a busy loop.
SPIN = 3_000_000

_process: contextvars.ContextVar[SimProcess | None] = contextvars.ContextVar(
    "process", default=None
)


class Deadlock(RuntimeError):
    """Nothing is scheduled, so all tasks would wait forever."""


class Livelock(RuntimeError):
    """Handles keep running without time advancing."""


class SimProcess:
    """One run of a process. Its handles run only while it is alive and not frozen."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.alive = True
        self.frozen = False
        self.preempted = False  # waiting for a CPU
        self.running = True
        self.held: list[asyncio.Handle] = []
        # Kept until the simulation ends, so that no destructor runs at an arbitrary time.
        self.dropped: list[asyncio.Handle] = []
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.context = contextvars.copy_context()
        self.context.run(_process.set, self)

    def end(self) -> None:
        """Ends the process immediately."""
        self.alive = self.running = False
        self.dropped += self.held
        self.held = []

    def freeze(self) -> None:
        self.frozen = True
        self.running = False

    def thaw(self) -> None:
        if self.frozen:
            self.frozen = False
            self._resume()

    def preempt(self) -> None:
        self.preempted = True
        self.running = False

    def reschedule(self) -> None:
        self.preempted = False
        self._resume()

    def _resume(self) -> None:
        if not self.frozen and not self.preempted:
            self.running = self.alive
            held, self.held = self.held, []
            loop = asyncio.get_running_loop()
            assert isinstance(loop, SimLoop)
            loop.requeue(held)

    def spawn(self, work: Coroutine[Any, Any, T], name: str = "") -> asyncio.Task[T]:
        """Creates a task in this process."""
        loop = asyncio.get_running_loop()
        context = self.context.copy()
        return loop.create_task(work, name=name or None, context=context)

    def soon(self, work: Callable[..., object], *arguments: Any) -> None:
        asyncio.get_running_loop().call_soon(work, *arguments, context=self.context)

    def after(self, delay_s: float, work: Callable[..., object], *arguments: Any) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(delay_s, work, *arguments, context=self.context)


def current_process() -> SimProcess | None:
    """Returns the process whose code is running."""
    return _process.get()


class SimTask(asyncio.Task):  # type: ignore[type-arg]
    """A task whose hash is its creation order."""

    numbers = itertools.count(1)

    def __new__(cls, *_arguments: Any, **_options: Any) -> SimTask:
        task = super().__new__(cls)
        task.number = next(cls.numbers)  # type: ignore[attr-defined]
        return task

    def __hash__(self) -> int:
        number: int = self.number  # type: ignore[attr-defined]
        return number

    def __eq__(self, other: object) -> bool:
        return self is other


class SimLoop(asyncio.BaseEventLoop):
    """The event loop. `steps` counts the handles run, and `problems` collects unhandled exceptions."""

    _ready: Any
    _scheduled: Any

    def __init__(self) -> None:
        super().__init__()
        self._now = START_S
        self.steps = 0
        self.problems: list[dict[str, Any]] = []
        self.set_exception_handler(lambda _, context: self.problems.append(context))
        SimTask.numbers = itertools.count(1)

    def time(self) -> float:
        return self._now

    def requeue(self, handles: list[asyncio.Handle]) -> None:
        """Queues the handles of a thawed process in their original order."""
        self._ready.extend(handles)

    def create_task(  # type: ignore[override]
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: contextvars.Context | None = None,
    ) -> asyncio.Task[T]:
        if context is None:
            task: asyncio.Task[T] = SimTask(coro, loop=self, name=name)
            proc = _process.get()
        else:
            task = SimTask(coro, loop=self, name=name, context=context)
            proc = context.get(_process)
        if proc is not None:
            proc.tasks[task] = None
            task.add_done_callback(proc.tasks.pop)
        return task

    def call_soon(  # type: ignore[override]
        self,
        callback: Callable[..., object],
        *arguments: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, arguments, self, context)
        self._ready.append(handle)
        return handle

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *arguments: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, arguments, self, context)
        self._timers += 1
        # Tuples compare in C, and the counter keeps timers with equal times in FIFO order.
        heapq.heappush(self._scheduled, (when, self._timers, timer))
        timer._scheduled = True  # type: ignore[attr-defined]
        return timer

    def _run_once(self) -> None:
        ready, scheduled = self._ready, self._scheduled
        if self._timer_cancelled_count:  # type: ignore[has-type]
            self._drop_cancelled(scheduled)
        if not ready:
            if not scheduled:
                raise Deadlock("nothing is scheduled")
            self._now = max(self._now, scheduled[0][0])
        while scheduled and scheduled[0][0] <= self._now:
            handle = heapq.heappop(scheduled)[2]
            handle._scheduled = False
            ready.append(handle)
        began, count = self._now, 0
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle._cancelled:
                continue
            proc = handle._context.get(_process)
            if proc is None or proc.running:
                handle._run()
                count += 1
            elif proc.alive:
                proc.held.append(handle)
            else:
                proc.dropped.append(handle)
        self.steps += count
        if self._now != began or count == 0:
            return
        if began == self._still_since:
            self._still += count
            if self._still > SPIN:
                raise Livelock(f"{self._still} handles at {began:.6f} s")
        else:
            self._still_since, self._still = began, 0

    _still_since = 0.0
    _still = 0
    _timers = 0

    def _drop_cancelled(self, scheduled: list[Any]) -> None:
        while scheduled and scheduled[0][2]._cancelled:
            self._timer_cancelled_count -= 1  # type: ignore[has-type]
            heapq.heappop(scheduled)[2]._scheduled = False
        if self._timer_cancelled_count > 200 and 2 * self._timer_cancelled_count > len(scheduled):
            kept = []
            for entry in scheduled:
                if entry[2]._cancelled:
                    entry[2]._scheduled = False
                else:
                    kept.append(entry)
            heapq.heapify(kept)
            scheduled[:] = kept
            self._timer_cancelled_count = 0

    def call_soon_threadsafe(self, *_: Any, **__: Any) -> Any:
        raise RuntimeError("no other thread in a simulation")

    def run_in_executor(self, *_: Any) -> Any:
        raise RuntimeError("no executor in a simulation: work goes through the Cpu port")

    def _process_events(self, _events: Any) -> None:
        raise RuntimeError("no descriptors in a simulation")

    def _write_to_self(self) -> None:
        raise RuntimeError("no other thread in a simulation")


def run(main: Coroutine[Any, Any, T]) -> tuple[T, SimLoop]:
    """Runs `main` in virtual time. Returns its result and the loop, whose `problems` the caller must check."""
    loop = SimLoop()
    asyncio.set_event_loop(loop)
    try:
        return loop.run_until_complete(main), loop
    finally:
        asyncio.set_event_loop(None)
        loop.close()
