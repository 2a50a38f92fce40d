"""A deterministic event loop in virtual time, with simulated processes that can freeze or end at any step.

A handle belongs to the `SimProcess` in its context. When no handle is ready, time jumps to the next timer. A frozen
process's handles wait until it thaws. Those of an ended process never run, not even `finally` blocks, as after a
power-off. Descriptors, executors and threads raise errors.

Only the seed determines the order: tasks hash by a serial number, and garbage collection is off during a run.
"""

from __future__ import annotations

import asyncio
import contextvars
import itertools
from collections.abc import Callable, Coroutine
from typing import Any

from tests.fakes.virtual_loop import Handle, VirtualLoop

# This many handles without time advancing indicate a busy loop.
SPIN = 3_000_000

_process: contextvars.ContextVar[SimProcess | None] = contextvars.ContextVar(
    "process", default=None
)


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
        self.held: list[Handle] = []
        # Kept until the simulation ends, so that no destructor runs at an arbitrary time.
        self.dropped: list[Handle] = []
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.context = contextvars.copy_context()
        self.context.run(_process.set, self)

    def end(self) -> None:
        """Ends the process immediately."""
        self.alive = self.running = False
        self.dropped += self.held
        self.held = []

    def revive_tasks(self) -> None:
        """Lets the tasks of an ended process run again, so that they can be cancelled after the simulation."""
        self.running = True
        dropped, self.dropped = self.dropped, []
        asyncio.get_running_loop().requeue(list(filter(_advances_a_task, dropped)))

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

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str = "") -> asyncio.Task[T]:
        """Creates a task in this process."""
        loop = asyncio.get_running_loop()
        context = self.context.copy()
        return loop.create_task(work, name=name or None, context=context)

    def soon(self, work: Callable[..., object], *arguments: Any) -> None:
        asyncio.get_running_loop().call_soon(work, *arguments, context=self.context)

    def after(self, delay_s: float, work: Callable[..., object], *arguments: Any) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(delay_s, work, *arguments, context=self.context)


def _advances_a_task(handle: Handle) -> bool:
    """Returns whether the handle is a step of a task, or the callback of a finished future."""
    if isinstance(getattr(handle.callback, "__self__", None), asyncio.Task):
        return True
    return any(asyncio.isfuture(each) and each.done() for each in handle.arguments)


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


class SimLoop(VirtualLoop):
    """Runs only the handles of running processes, and detects busy loops."""

    def __init__(self) -> None:
        super().__init__()
        self._still_since_s, self._steps_then = self.time(), 0
        SimTask.numbers = itertools.count(1)

    def requeue(self, handles: list[Handle]) -> None:
        """Queues the handles of a thawed process in their original order."""
        self._ready.extend(handles)

    def create_task[T](  # type: ignore[override]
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

    def may_run(self, handle: Handle) -> bool:
        if self._now != self._still_since_s:
            self._still_since_s, self._steps_then = self._now, self.steps
        elif self.steps - self._steps_then > SPIN:
            raise Livelock(f"over {SPIN} handles at {self._now:.6f} s")
        proc = handle.context.get(_process)
        if proc is None or proc.running:
            return True
        (proc.held if proc.alive else proc.dropped).append(handle)
        return False


def run[T](main: Coroutine[Any, Any, T]) -> tuple[T, SimLoop]:
    """Runs `main` in virtual time. Returns its result and the loop, whose `problems` the caller must check."""
    loop = SimLoop()
    asyncio.set_event_loop(loop)
    try:
        return loop.run_until_complete(main), loop
    finally:
        asyncio.set_event_loop(None)
        loop.close()
