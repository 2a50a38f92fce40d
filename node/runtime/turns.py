"""Fewer and fuller wake-ups: standing back for what has already arrived, and pauses that end together."""

from __future__ import annotations

import types
from collections.abc import Generator

from node.limits import BACKGROUND_TICK_S, GATHER_TURNS


@types.coroutine
def after_what_waits() -> Generator[None, None, None]:
    """Returns some turns of the loop later: at once when it is idle, else when waiting input was taken.

    A writer that stands back before it takes its batch sends fewer and larger ones under load, and
    every batch costs its receiver a wake-up; when little is to do, turns cost microseconds.
    """
    for _ in range(GATHER_TURNS):
        yield  # a turn, as asyncio.sleep(0) takes it


def in_company(now: float, pause_s: float) -> float:
    """How long to pause for about `pause_s`, so that it ends on a tick on which other background work begins, too.

    `now`: monotonic. An idle node is mostly woken by timers, and each wake-up costs more than what is then done.
    """
    return max(0.0, round((now + pause_s) / BACKGROUND_TICK_S) * BACKGROUND_TICK_S - now)
