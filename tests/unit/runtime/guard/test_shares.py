"""The queue of a shared limit: each account's part of it, the order of service, and cancellation."""

import asyncio
import random

import pytest

from node.base.errors import Shed
from node.runtime.guard.shares import Share, SharedLimit

ANN, BOB = Share("ann"), Share("bob")


async def test_a_full_queue_of_one_account_leaves_room_and_a_turn_for_another():
    limit = SharedLimit("things", 1, max_waiting=8)
    assert limit.try_acquire(ANN)
    waiters = [asyncio.ensure_future(limit.acquire(share)) for share in (*[ANN] * 5, BOB)]
    await asyncio.sleep(0)
    with pytest.raises(Shed):
        await limit.acquire(ANN)
    limit.release(ANN)
    limit.release(ANN)
    await asyncio.sleep(0)
    assert [each.done() for each in waiters] == [True, False, False, False, False, True]
    for each in waiters:
        each.cancel()


@pytest.mark.parametrize("seed", range(5))
async def test_cancellation_at_any_moment_loses_no_permit(seed):
    rng, limit = random.Random(seed), SharedLimit("things", 8, max_waiting=1000)

    async def use(share, amount):
        await limit.acquire(share, amount)
        try:
            await asyncio.sleep(0)
        finally:
            limit.release(share, amount)

    tasks = [
        asyncio.ensure_future(use(rng.choice([ANN, BOB, None]), rng.randint(1, 8)))
        for _ in range(200)
    ]
    for task in tasks:
        await asyncio.sleep(0)
        rng.choice([task, rng.choice(tasks)]).cancel()
    await asyncio.wait(tasks, timeout=30)
    assert all(task.cancelled() or task.result() is None for task in tasks)
    assert limit.try_acquire(ANN, 8)
