"""Shares the event loop during a series of steps whose cost the caller controls, such as policy evaluations."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable

SLICE_S = 0.02


async def iter_in_slices[T](items: Iterable[T], now: Callable[[], float]) -> AsyncIterator[T]:
    """Yields the items. After each SLICE_S, other requests run and the request's timeout can end it."""
    began = now()
    for item in items:
        yield item
        if now() - began > SLICE_S:
            await asyncio.sleep(0)
            began = now()
