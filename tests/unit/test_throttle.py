"""Tests that throttled background work yields to clients but always makes progress."""

from __future__ import annotations

import asyncio
import math
import random

import pytest

from node.buckets.throttle import BackgroundThrottle, ClientLoad
from node.limits import MAX_THROTTLE_DELAY_S, THROTTLE_DELAY_FACTOR
from tests.fakes.virtual_time import LoopClock, run_virtual


class Work:
    """Work items that take `took_s` each. Records the highest concurrency."""

    def __init__(self, took_s: float = 0.1) -> None:
        self.took_s = took_s
        self.running = self.most = 0
        self.order: list[int] = []

    async def __call__(self, item: int) -> int:
        self.order.append(item)
        self.running += 1
        self.most = max(self.most, self.running)
        await asyncio.sleep(self.took_s)
        self.running -= 1
        return item


def test_work_runs_concurrently_without_delay_when_idle() -> None:
    async def scenario() -> None:
        clock, work = LoopClock(), Work()
        throttle = BackgroundThrottle(clock, lambda: 0)
        began = clock.monotonic()
        done = await throttle.run_throttled(range(20), work, concurrency=4, until=began + 60)
        assert sorted(done) == list(range(20)) and work.most == 4
        assert clock.monotonic() - began < 20 / 4 * 0.1 + 0.01

    run_virtual(scenario())


def test_work_runs_serially_with_delays_under_client_load() -> None:
    async def scenario() -> None:
        clock, work = LoopClock(), Work()
        throttle = BackgroundThrottle(clock, lambda: 1)
        began = clock.monotonic()
        done = await throttle.run_throttled(range(10), work, concurrency=4, until=began + 60)
        took = clock.monotonic() - began
        assert done == list(range(10)) and work.most == 1
        assert took >= 10 * 0.1 * (1 + THROTTLE_DELAY_FACTOR) - 0.01

    run_virtual(scenario())


def test_delay_is_capped() -> None:
    async def scenario() -> None:
        clock = LoopClock()
        began = clock.monotonic()
        await BackgroundThrottle(clock, lambda: 7).sleep_after_work(1000.0)
        assert clock.monotonic() - began <= MAX_THROTTLE_DELAY_S + 0.01

    run_virtual(scenario())


def test_work_beyond_the_deadline_is_left_for_the_next_run() -> None:
    async def scenario() -> None:
        clock, work = LoopClock(), Work(took_s=1.0)
        until = clock.monotonic() + 2.5
        done = await BackgroundThrottle(clock, lambda: 0).run_throttled(
            range(100), work, concurrency=2, until=until
        )
        assert work.order == [0, 1, 2, 3, 4, 5] and sorted(done) == work.order

    run_virtual(scenario())


def test_failing_item_cancels_the_others() -> None:
    async def scenario() -> None:
        work = Work()

        async def fails_at_two(item: int) -> int:
            if item == 2:
                raise ValueError(item)
            return await work(item)

        with pytest.raises(ValueError, match="2"):
            await BackgroundThrottle(LoopClock(), lambda: 0).run_throttled(
                range(100), fails_at_two, concurrency=3, until=math.inf
            )
        await asyncio.sleep(1)
        assert work.order == [0, 1]

    run_virtual(scenario())


def paced(slowed: float, minutes: float = 2.0) -> tuple[float, int]:
    """Returns the delay factor and the items completed if background work slows client requests by `slowed`."""

    async def scenario() -> tuple[float, int]:
        clock, rng, work = LoopClock(), random.Random(7), Work(took_s=0.03)
        throttle = BackgroundThrottle(clock, lambda: 1)
        until = clock.monotonic() + minutes * 60

        async def client() -> None:
            while clock.monotonic() < until:
                took_s = rng.lognormvariate(math.log(0.01), 0.5) * (slowed if work.running else 1.0)
                await asyncio.sleep(took_s)
                throttle.client_impact.record_request(took_s)

        clients = asyncio.gather(*(client() for _ in range(4)))
        done = await throttle.run_throttled(range(1_000_000), work, concurrency=4, until=until)
        await clients
        return throttle.delay_factor, len(done)

    return run_virtual(scenario())


def test_delay_adapts_to_client_latency() -> None:
    gentle, many = paced(slowed=1.0)
    harsh, few = paced(slowed=3.0)
    assert gentle <= 1.5 * THROTTLE_DELAY_FACTOR and harsh > 3 * THROTTLE_DELAY_FACTOR
    assert many > 2 * few > 100, "work always makes progress"


def test_requests_that_end_between_two_samples_are_counted() -> None:
    begun, running, others = 0, 0, [0]
    clients = ClientLoad(lambda: (running, begun), lambda: others)
    assert clients.busiest_node_request_count() == 0
    begun = 5
    assert clients.sample_request_count() == 5 and clients.busiest_node_request_count() == 5
    assert clients.sample_request_count() == 0 and clients.busiest_node_request_count() == 0
    others = [0, 3]
    assert clients.busiest_node_request_count() == 3
    running = 9
    assert clients.busiest_node_request_count() == 9
