"""Allocates stripe buffers, waiting longer while saturated drives keep the buffers in use."""

from __future__ import annotations

import asyncio

from node.base.errors import DeadlineExceeded
from node.base.limits import MAX_QUEUE_WAIT_S
from node.runtime.guard.backpressure import Backpressure
from node.runtime.system.arena import Arena, Slab, SlabQuota


async def wait_for_buffer(
    arena: Arena, backpressure: Backpressure, nbytes: int, share: SlabQuota, timeout_s: float
) -> Slab:
    """Returns a slab. Raises Shed or DeadlineExceeded, like Arena.alloc."""
    if (slab := arena.try_alloc(nbytes, share)) is not None:
        return slab
    deadline = asyncio.get_running_loop().time() + MAX_QUEUE_WAIT_S
    try:
        async with backpressure.wait_in_queue(timeout_s):
            return await arena.alloc(nbytes, deadline=deadline, share=share)
    except TimeoutError:
        raise DeadlineExceeded("timed out waiting for a stripe buffer") from None
