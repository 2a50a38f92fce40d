"""Lets the event loop serve requests during computations that grow with the number of identities."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable

from iam.row_map import Steps

ITEMS_PER_TURN = 32  # of the event loop


async def run_in_steps[T](steps: Steps[T]) -> T:
    """Runs a computation and returns its result. A short one, such as a single change, never pauses."""
    number = 0
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        number += 1
        if number % ITEMS_PER_TURN == 0:
            await asyncio.sleep(0)


async def iter_in_steps[T](items: Iterable[T]) -> AsyncIterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if number % ITEMS_PER_TURN == 0:
            await asyncio.sleep(0)
