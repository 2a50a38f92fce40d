"""A paced sleep never ends early, and ends by the next tick or just after a wake, whichever is first."""

import asyncio
import random

import pytest

from node.base.limits import BACKGROUND_TICK_S, DRIVE_STATE_CHECK_S, IDLE_AFTER_S, IDLE_TICK_S
from node.runtime.system.idle_pacer import IdlePacer
from tests.fakes.virtual_time import LoopClock, run_virtual

SLACK_S = 1e-6


async def run_history(rng: random.Random) -> None:
    clock = LoopClock()
    pacer, wakes, sleeps = IdlePacer(clock), [clock.monotonic()], []

    async def review() -> None:
        while True:
            pacer.review()
            quiet_s = clock.monotonic() - wakes[-1]
            assert quiet_s >= IDLE_AFTER_S if pacer.is_idle else quiet_s <= IDLE_AFTER_S + 1.5
            await clock.sleep(1.5)

    async def sleep(tick_s: float) -> None:
        while True:
            began, seconds = clock.monotonic(), rng.choice([0.1, 0.5, 3.0, 10.0])
            await pacer.sleep(seconds, tick_s)
            sleeps.append((began, began + seconds, clock.monotonic(), tick_s))

    tasks = [*map(asyncio.create_task, (review(), sleep(IDLE_TICK_S), sleep(DRIVE_STATE_CHECK_S)))]
    for _ in range(20):
        await clock.sleep(rng.expovariate(1 / 30))
        wakes.append(clock.monotonic())
        pacer.wake()
    assert not any(task.done() for task in tasks)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for began, due, ended, tick_s in sleeps:
        woken = min((at + BACKGROUND_TICK_S for at in wakes if at >= began), default=ended)
        assert due - SLACK_S <= ended <= max(due, min(due + tick_s, woken)) + SLACK_S
    assert any(ended - due > DRIVE_STATE_CHECK_S for _, due, ended, _ in sleeps)


@pytest.mark.parametrize("seed", range(10))
def test_sleeps_end_in_time(seed: int) -> None:
    run_virtual(run_history(random.Random(seed)))
