"""Runs file system calls outside every thread pool, because a call to a hung mount never returns its thread."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import Any

_Call = tuple[Callable[..., object], tuple[object, ...]]


class FileThreads:
    """Starts a thread for each call. Equal calls share the one in progress, so each gets at most one thread stuck."""

    def __init__(self) -> None:
        self._waiters: dict[_Call, set[asyncio.Future[Any]]] = {}

    async def run[T](self, work: Callable[..., T], *arguments: object) -> T:
        """Returns `work(*arguments)`. The arguments must be hashable, and the caller sets the timeout."""
        loop, call = asyncio.get_running_loop(), (work, arguments)
        if call not in self._waiters:
            threading.Thread(target=self._call, args=(loop, call), name="file", daemon=True).start()
        waiters = self._waiters.setdefault(call, set())
        done: asyncio.Future[T] = loop.create_future()
        waiters.add(done)
        try:
            return await done
        finally:
            waiters.discard(done)

    def _call(self, loop: asyncio.AbstractEventLoop, call: _Call) -> None:
        (work, arguments), result, failure = call, None, None
        try:
            result = work(*arguments)
        except Exception as error:  # raised in the callers
            failure = error
        with contextlib.suppress(RuntimeError):  # the loop has closed
            loop.call_soon_threadsafe(self._finish, call, result, failure)

    def _finish(self, call: _Call, result: object, failure: Exception | None) -> None:
        for done in self._waiters.pop(call):
            if done.done():
                continue
            if failure is None:
                done.set_result(result)
            else:
                done.set_exception(failure)
