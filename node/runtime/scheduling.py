"""Fewer and fuller wake-ups: standing back for what has already arrived, and pauses that end together."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from node.limits import BACKGROUND_TICK_S

GATHER_ITERATIONS = 4  # of the event loop, that a batch of messages or verbs waits for company


def call_after_pending_io(
    loop: asyncio.AbstractEventLoop, action: Callable[..., None], *arguments: object
) -> None:
    """`action(*arguments)` some turns of the loop later: at once when it is idle, else when waiting input was taken.

    A writer that stands back before it takes its batch sends fewer and larger ones under load, and
    every batch costs its receiver a wake-up; when little is to do, turns cost microseconds.
    """
    soon: Callable[..., object] = loop.call_soon
    soon(
        *(soon,) * GATHER_ITERATIONS, action, *arguments
    )  # each turn plans the next, without the interpreter


def wake(waiting: asyncio.Future[None]) -> None:
    """Unless it was called off meanwhile."""
    if not waiting.done():
        waiting.set_result(None)


def aligned_delay(now: float, pause_s: float) -> float:
    """How long to pause for about `pause_s`, so that it ends on a tick on which other background work begins, too.

    `now`: monotonic. An idle node is mostly woken by timers, and each wake-up costs more than what is then done.
    """
    return max(0.0, round((now + pause_s) / BACKGROUND_TICK_S) * BACKGROUND_TICK_S - now)
