"""Applies a timeout to work in a thread. The caller stops waiting, but the thread cannot be cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from node.base.errors import DeadlineExceeded
from node.base.limits import CPU_WORK_S


async def await_with_timeout[T](work: Awaitable[T]) -> T:
    """Returns the result of work in a thread. Raises DeadlineExceeded after CPU_WORK_S.

    The work continues even if the caller is cancelled, and owns its buffers until it finishes.
    """
    running = asyncio.ensure_future(work)
    done, _ = await asyncio.wait((running,), timeout=CPU_WORK_S)
    if not done:
        raise DeadlineExceeded(f"work in a thread timed out after {CPU_WORK_S:.3g} s")
    return running.result()
