"""A timeout that asks, when it is about to expire, whether it may last longer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType

RECHECK_S = 0.25  # between checks whether an extended timeout still holds
ROUNDING_S = 0.001


class ExtensibleTimeout:
    """Like asyncio.timeout, but after `timeout_s` it lasts until `extended_s()` have passed in all."""

    def __init__(self, timeout_s: float, extended_s: Callable[[], float]) -> None:
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        self._timeout_s = timeout_s
        self._extended_s = extended_s
        self._limit = asyncio.timeout(None)
        self._timer: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> None:
        await self._limit.__aenter__()
        self._timer = self._loop.call_later(self._timeout_s, self._expire_or_extend)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._timer is not None:
            self._timer.cancel()
        await self._limit.__aexit__(kind, error, traceback)

    def _expire_or_extend(self) -> None:
        self._timer = None  # it refers to this object, and a cycle would keep buffers alive
        now = self._loop.time()
        left_s = self._began + self._extended_s() - now
        if left_s > ROUNDING_S:
            self._timer = self._loop.call_later(min(left_s, RECHECK_S), self._expire_or_extend)
        else:
            self._limit.reschedule(now)
