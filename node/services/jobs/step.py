"""An admitted step of a job, which long work can end and start again between its pieces."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from contextvars import ContextVar

_current: ContextVar[Step | None] = ContextVar("step", default=None)


class Step:
    """An asynchronous context manager that holds an admission from `admit`."""

    def __init__(self, admit: Callable[[], AbstractAsyncContextManager[None]]) -> None:
        self._admit = admit
        self._admission = AsyncExitStack()
        self.task: asyncio.Task[object] | None = None

    async def __aenter__(self) -> None:
        await self._admission.enter_async_context(self._admit())
        self.task = asyncio.current_task()
        self._token = _current.set(self)

    async def __aexit__(self, *_error: object) -> None:
        _current.reset(self._token)
        await self._admission.aclose()

    async def renew(self) -> None:
        """Ends the step and waits for the job's next turn. Hold no lock or buffer across this."""
        await self._admission.aclose()
        await self._admission.enter_async_context(self._admit())


def get_current_step() -> Step | None:
    """Returns the step that the calling task is in. Tasks that a step starts inherit its context, but not the step."""
    step = _current.get()
    return step if step is not None and step.task is asyncio.current_task() else None
