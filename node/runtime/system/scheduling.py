"""Event loop helpers that reduce wake-ups by batching writes and aligning timers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from node.base.limits import BACKGROUND_TICK_S, SLOW_BACKGROUND_TICK_S

GATHER_ITERATIONS = 4  # event loop iterations for which a batch collects messages


def call_after_pending_io(
    loop: asyncio.AbstractEventLoop, action: Callable[..., None], *arguments: object
) -> None:
    """Calls `action(*arguments)` a few loop iterations later, after pending input has been processed.

    Under load this gives fewer, larger batches and so fewer wake-ups. On an idle loop it costs microseconds.
    """
    soon: Callable[..., object] = loop.call_soon
    # Each iteration schedules the next, without running Python code.
    soon(*(soon,) * GATHER_ITERATIONS, action, *arguments)


def resolve_if_pending(waiting: asyncio.Future[None]) -> None:
    if not waiting.done():
        waiting.set_result(None)


def align_delay_to_tick(now: float, pause_s: float) -> float:
    """Returns a delay close to `pause_s` that ends on a shared background tick. `now` is monotonic.

    An idle node is woken mostly by timers, and each wake-up costs more than the work that it does.
    """
    is_slow = pause_s >= SLOW_BACKGROUND_TICK_S - BACKGROUND_TICK_S
    tick_s = SLOW_BACKGROUND_TICK_S if is_slow else BACKGROUND_TICK_S
    return max(0.0, round((now + pause_s) / tick_s) * tick_s - now)
