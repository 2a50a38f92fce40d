"""A bulkhead: a concurrency limit with a bounded queue. Further callers are rejected immediately."""

from __future__ import annotations

import asyncio
import collections

from node.base.errors import Shed


class Bulkhead:
    """A first-come, first-served weighted semaphore for one event loop.

    A caller takes `weight` permits of `max_running` and must release the same number.
    """

    __slots__ = ("_max_running", "_max_waiting", "_queue", "name", "running")

    def __init__(self, name: str, max_running: int, max_waiting: int) -> None:
        assert max_running > 0 and max_waiting >= 0
        self.name = name
        self.running = 0
        self._max_running = max_running
        self._max_waiting = max_waiting
        self._queue: collections.deque[tuple[int, asyncio.Future[None]]] = collections.deque()

    @property
    def waiter_count(self) -> int:
        return len(self._queue)

    @property
    def free_permits(self) -> int:
        return self._max_running - self.running

    def resize(self, max_running: int) -> None:
        """Changes the limit. Waiters are admitted at the next release."""
        self._max_running = max_running

    def try_acquire(self, weight: int = 1) -> bool:
        if self.running + weight > self._max_running or self._queue:
            return False
        self.running += weight
        return True

    async def acquire(self, weight: int = 1) -> None:
        """Waits for permits. Raises Shed if the queue is full. The caller sets the timeout."""
        assert weight <= self._max_running, f"{self.name}: weight {weight} exceeds the limit"
        if self.try_acquire(weight):
            return
        if len(self._queue) >= self._max_waiting:
            raise Shed(f"{self.name}: {self.running} running and {len(self._queue)} waiting")
        permit: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter = (weight, permit)
        self._queue.append(waiter)
        try:
            await permit
        except asyncio.CancelledError:
            if permit.done() and not permit.cancelled():
                self.release(weight)  # granted at the moment of cancellation: pass it on
            elif waiter in self._queue:  # otherwise _wake_waiters has already skipped it
                self._queue.remove(waiter)
                self._wake_waiters()  # a lighter waiter behind it may now fit
            raise

    def release(self, weight: int = 1) -> None:
        self.running -= weight
        assert self.running >= 0
        if self._queue:
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        while self._queue and self.running + self._queue[0][0] <= self._max_running:
            weight, permit = self._queue.popleft()
            if not permit.done():
                self.running += weight
                permit.set_result(None)
