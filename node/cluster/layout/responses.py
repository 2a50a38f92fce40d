"""Collects the responses of nodes or drives without waiting long for the slowest."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from node.base.errors import HoldfastError

GRACE_S = 0.5  # for the remaining responses, once there are enough


async def collect[T](
    calls: Mapping[str, Awaitable[T]], is_enough: Callable[[dict[str, T]], bool] = lambda _: False
) -> tuple[dict[str, T], dict[str, HoldfastError]]:
    """Runs the calls, each of which must have a deadline. Returns the results and the errors by name."""
    results: dict[str, T] = {}
    errors: dict[str, HoldfastError] = {}

    async def record(name: str, call: Awaitable[T]) -> None:
        try:
            results[name] = await call
        except HoldfastError as error:
            errors[name] = error

    tasks = [asyncio.create_task(record(*each)) for each in calls.items()]
    pending = set(tasks)
    try:
        while pending and not is_enough(results):
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        if pending:
            await asyncio.wait(pending, timeout=GRACE_S)
        for task in tasks:
            if task.done():
                task.result()  # raises unexpected errors
        return dict(results), dict(errors)
    finally:
        for task in tasks:
            task.cancel()
