"""A job's cursor never passes unfinished work, whatever fails and in whatever order ranges end."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest

from node.base.errors import QuorumLost
from node.runtime.observe.log import get_logger
from node.services.jobs import executor
from node.services.jobs.executor import ABANDON_AFTER_S, RangeCall, RangeExecutor, RangeState
from node.services.jobs.ranges import RangeRun
from tests.fakes.virtual_time import LoopClock, run_virtual

KEYS = 200


class Numbers:
    """Processes the numbers below KEYS. A request is the first number of a range and the one after its last."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.processed = set()
        self.saved = 0
        self.paused = False

    def fail_sometimes(self):
        if self.rng.random() < 0.02:
            raise QuorumLost("injected")

    async def plan_range(self, cursor):
        self.fail_sometimes()
        end = min(cursor + self.rng.randint(1, 9), KEYS)
        return bytes([cursor, end]), end if end < KEYS else None

    async def run_range(self, request):
        first, end = request
        await asyncio.sleep(self.rng.expovariate(0.5))
        self.fail_sometimes()
        self.paused |= self.rng.random() < 0.02
        stop = self.rng.choice([end, self.rng.randint(first, end)])
        self.processed.update(range(first, stop))
        return bytes([stop])

    async def record_result(self, request, result):
        self.fail_sometimes()
        return bytes([result[0], request[1]]) if result[0] < request[1] else None

    async def save_cursor(self, cursor):
        self.fail_sometimes()
        assert cursor > self.saved and self.processed >= set(range(cursor))
        self.saved = cursor


@pytest.mark.parametrize("seed", range(40))
def test_an_interrupted_run_skips_nothing(seed):
    async def scenario():
        source, clock = Numbers(seed), LoopClock()
        for _ in range(500):
            source.paused = False
            run = RangeRun(
                source,
                source.saved,
                clock=clock,
                run_range=source.run_range,
                count_slots=lambda: 6,
                is_paused=lambda: source.paused,
            )
            until = clock.monotonic() + source.rng.uniform(1, 60)
            with contextlib.suppress(QuorumLost, TimeoutError):  # the timeout is a power-off
                if await asyncio.wait_for(run.run(until), source.rng.uniform(1, 60)):
                    break
            assert len(asyncio.all_tasks()) == 1
        else:
            pytest.fail("the job never finished")
        assert source.processed == set(range(KEYS))

    run_virtual(scenario())


async def call(runner, range_id, request=None, job="scan"):
    payload = executor.encode(RangeCall(job, range_id, request))
    return executor.decode_reply(await runner.handle_call(payload))


def test_a_long_range_survives_while_it_is_polled_and_is_cancelled_afterwards():
    async def scenario():
        runner, ended = RangeExecutor(get_logger("test")), []

        async def handler(request):
            await asyncio.sleep(100)
            ended.append(request)
            return request.upper()

        runner.handlers["scan"] = handler
        await call(runner, 1, b"abandoned")
        await call(runner, 2, b"polled")
        reply = await call(runner, 2, b"polled")  # a repeated start joins the running range
        while reply.state is RangeState.RUNNING:
            await asyncio.sleep(ABANDON_AFTER_S / 2)
            reply = await call(runner, 2)
        assert (reply.state, reply.result, ended) == (RangeState.DONE, b"POLLED", [b"polled"])
        assert (await call(runner, 1)).state is RangeState.FAILED
        assert "does not run" in (await call(runner, 3, b"", job="future")).error

    run_virtual(scenario())
