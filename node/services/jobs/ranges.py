"""Runs a job's key ranges in parallel, and keeps the cursor from which it resumes.

Ranges are planned in order and finish in any order. The cursor is the end of the longest unbroken sequence of
finished ranges, so a power-off repeats some ranges and never skips one.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from node.base.errors import HoldfastError
from node.runtime.interfaces import Clock

SAVE_INTERVAL_S = 5.0
MAX_UNSAVED_RANGES = 4096  # that may finish while an earlier range is still running


class RangeSource[Cursor](Protocol):
    """The coordinator's part of a job. Its methods are never called concurrently."""

    async def plan_range(self, cursor: Cursor) -> tuple[bytes, Cursor | None]:
        """Returns the request for the range at `cursor`, and the cursor after it, or None for the last range."""
        ...

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        """Takes a handler's result, in any order. Returns a request for the rest of an unfinished range."""
        ...

    async def save_cursor(self, cursor: Cursor) -> None:
        """Stores a cursor before which every range is finished. It is not called for the end of the last range."""
        ...


@dataclass(slots=True)
class _PlannedRange[Cursor]:
    request: bytes
    next_cursor: Cursor | None
    is_finished: bool = False


class RangeRun[Cursor]:
    """One call of JobHandle.run_ranges."""

    def __init__(
        self,
        source: RangeSource[Cursor],
        cursor: Cursor,
        *,
        clock: Clock,
        run_range: Callable[[bytes], Awaitable[bytes]],
        count_slots: Callable[[], int],
        is_paused: Callable[[], bool],
    ) -> None:
        self._source = source
        self._clock = clock
        self._run_range = run_range
        self._count_slots = count_slots
        self._is_paused = is_paused
        self._next: Cursor | None = cursor
        self._unsaved: Cursor | None = None
        self._saved_at = clock.monotonic()
        self._planned: deque[_PlannedRange[Cursor]] = deque()
        self._running: dict[asyncio.Future[bytes], _PlannedRange[Cursor]] = {}

    async def run(self, until: float) -> bool:
        try:
            await self._plan_ranges(until)
            while self._running:
                await asyncio.wait(
                    self._running, timeout=SAVE_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
                )
                await self._record_results()
                if self._clock.monotonic() - self._saved_at >= SAVE_INTERVAL_S:
                    await self._save_cursor()
                await self._plan_ranges(until)
        except HoldfastError:
            await self._cancel_ranges()
            with contextlib.suppress(HoldfastError):  # the first error is the one to report
                await self._save_cursor()
            raise
        finally:
            await self._cancel_ranges()
        if self._next is None and not self._planned:
            return True
        await self._save_cursor()
        return False

    async def _plan_ranges(self, until: float) -> None:
        while (
            self._next is not None
            and len(self._running) < self._count_slots()
            and len(self._planned) < MAX_UNSAVED_RANGES
            and self._clock.monotonic() < until
            and not self._is_paused()
        ):
            request, self._next = await self._source.plan_range(self._next)
            self._planned.append(_PlannedRange(request, self._next))
            self._start_range(self._planned[-1])

    def _start_range(self, planned: _PlannedRange[Cursor]) -> None:
        self._running[asyncio.ensure_future(self._run_range(planned.request))] = planned

    async def _record_results(self) -> None:
        for task in [task for task in self._running if task.done()]:
            planned = self._running.pop(task)
            remainder = await self._source.record_result(planned.request, task.result())
            if remainder is None:
                planned.is_finished = True
            elif not self._is_paused():
                # This continues after `until` too, or a long range would never move the cursor.
                planned.request = remainder
                self._start_range(planned)
            while self._planned and self._planned[0].is_finished:
                self._unsaved = self._planned.popleft().next_cursor

    async def _save_cursor(self) -> None:
        self._saved_at = self._clock.monotonic()
        if self._unsaved is not None:
            cursor, self._unsaved = self._unsaved, None
            await self._source.save_cursor(cursor)

    async def _cancel_ranges(self) -> None:
        tasks, self._running = list(self._running), {}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
