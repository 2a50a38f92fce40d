"""Waits for enough responses to concurrent requests, with a timeout and without a task per request.

Results are kept in order of arrival. Requests still pending when a wait ends keep running; their errors are
consumed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from typing import Protocol, Self

from node.base.errors import DeadlineExceeded

_LOOK_S = 0.05  # how often `wait_for_responsive_nodes` checks for unresponsive nodes


def _always_false() -> bool:
    return False


class ReadOnlyFuture[T](Protocol):
    """The reading side of asyncio.Future. It is covariant, so one FanOut can collect futures of several types."""

    def done(self) -> bool: ...
    def cancelled(self) -> bool: ...
    def exception(self) -> BaseException | None: ...
    def result(self) -> T: ...
    def add_done_callback(self, callback: Callable[[Self], object], /) -> None: ...


class FanOut[K: Hashable, T]:
    """Collects the results of futures by key. Futures may be added during a wait."""

    def __init__(
        self, took: Callable[[K, float], None] | None = None, monotonic: Callable[[], float] = float
    ) -> None:
        """`took(key, seconds)` receives the latency of each success or timeout, measured by `monotonic`."""
        self.results: dict[K, T] = {}
        self.errors: dict[K, BaseException] = {}
        self.pending: set[K] = set()
        self._took = took
        self._monotonic = monotonic
        self._loop = asyncio.get_running_loop()
        self._waiter: asyncio.Future[bool] | None = None
        self._enough: Callable[[], bool] = _always_false

    def add(self, key: K, future: ReadOnlyFuture[T]) -> None:
        """Adds a future. Its key must not be pending."""
        assert key not in self.pending
        self.pending.add(key)
        if future.done():
            self._on_done(key, self._monotonic(), future)
        else:
            future.add_done_callback(partial(self._on_done, key, self._monotonic()))

    def add_all(self, futures: Mapping[K, asyncio.Future[T]]) -> None:
        for key, future in futures.items():
            self.add(key, future)

    async def wait_until(self, enough: Callable[[], bool], timeout_s: float) -> bool:
        """Waits until `enough()` holds or nothing is pending, and returns `enough()`. Returns False on timeout."""
        if enough():
            return True
        if not self.pending:
            return enough()  # the first call may have added futures that were already done
        if timeout_s <= 0:
            return False
        assert self._waiter is None
        waiter: asyncio.Future[bool] = self._loop.create_future()
        self._waiter, self._enough = waiter, enough
        timer = self._loop.call_later(timeout_s, self._on_timeout)
        try:
            return await waiter
        finally:
            timer.cancel()
            self._waiter, self._enough = None, _always_false  # `enough` may refer to this object

    async def wait_for_responsive_nodes(
        self, is_straggler: Callable[[K], bool], enough: Callable[[], bool] = _always_false
    ) -> None:
        """Waits until `enough()` holds or only stragglers are pending. The futures must have deadlines."""
        while not enough() and not all(map(is_straggler, self.pending)):
            await self.wait_until(enough, _LOOK_S)

    def _on_timeout(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(False)

    def _on_done(self, key: K, began: float, future: ReadOnlyFuture[T]) -> None:
        self.pending.discard(key)
        error = asyncio.CancelledError() if future.cancelled() else future.exception()
        if error is None:
            self.results[key] = future.result()
            self.errors.pop(key, None)
        else:
            self.errors[key] = error
        if self._took is not None and (error is None or isinstance(error, DeadlineExceeded)):
            self._took(key, self._monotonic() - began)
        if self._waiter is not None:
            enough = self._enough()
            if (enough or not self.pending) and not self._waiter.done():
                self._waiter.set_result(enough)
