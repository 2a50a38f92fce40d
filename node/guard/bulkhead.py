"""A bulkhead: so much runs, so many wait, the rest is refused at once."""

from __future__ import annotations

import asyncio
import collections

from node.errors import Shed


class Bulkhead:
    """First come, first served. Used on one event loop.

    Who enters takes one permit, or as much of `max_running` as its `weight` says, and leaves with the same.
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
    def waiting(self) -> int:
        return len(self._queue)

    @property
    def free(self) -> int:
        return self._max_running - self.running

    @property
    def capacity(self) -> int:
        return self._max_running + self._max_waiting

    def try_enter(self, weight: int = 1) -> bool:
        """Take a permit without waiting."""
        if self.running + weight > self._max_running or self._queue:
            return False
        self.running += weight
        return True

    async def enter(self, weight: int = 1) -> None:
        """Take a permit, waiting in the queue; Shed when the queue is full. The caller bounds the wait."""
        assert weight <= self._max_running, f"{self.name}: {weight} can never enter"
        if self.try_enter(weight):
            return
        if len(self._queue) >= self._max_waiting:
            raise Shed(f"{self.name}: {self.running} running and {len(self._queue)} waiting")
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        place = (weight, turn)
        self._queue.append(place)
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled():
                self.leave(weight)  # the permit was handed over in the same moment: pass it on
            elif place in self._queue:  # or a permit came free since, and it was passed over
                self._queue.remove(place)
                self._admit()  # whoever stood behind a heavy one may fit
            raise

    def leave(self, weight: int = 1) -> None:
        """Give the permit to the next in the queue."""
        self.running -= weight
        assert self.running >= 0
        if self._queue:
            self._admit()

    def _admit(self) -> None:
        while self._queue and self.running + self._queue[0][0] <= self._max_running:
            weight, turn = self._queue.popleft()
            if not turn.done():
                self.running += weight
                turn.set_result(None)
