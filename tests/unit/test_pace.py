"""Background work yields to clients, and never stands still."""

from __future__ import annotations

import asyncio
import math
import random

import pytest

from node.buckets.throttle import ClientLoad, Throttle
from node.limits import MAX_THROTTLE_DELAY_S, THROTTLE_DELAY_FACTOR
from tests.fakes.virtual_time import LoopClock, run_virtual


class Work:
    """Pieces of `took_s` each; notes how many ran beside each other."""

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


def test_without_clients_work_runs_beside_each_other_and_never_rests() -> None:
    async def story() -> None:
        clock, work = LoopClock(), Work()
        pace = Throttle(clock, lambda: 0)
        began = clock.monotonic()
        done = await pace.each(range(20), work, concurrency=4, until=began + 60)
        assert sorted(done) == list(range(20)) and work.most == 4
        assert clock.monotonic() - began < 20 / 4 * 0.1 + 0.01

    run_virtual(story())


def test_with_clients_one_piece_at_a_time_with_rests_three_times_as_long() -> None:
    async def story() -> None:
        clock, work = LoopClock(), Work()
        pace = Throttle(clock, lambda: 1)
        began = clock.monotonic()
        done = await pace.each(range(10), work, concurrency=4, until=began + 60)
        took = clock.monotonic() - began
        assert done == list(range(10)) and work.most == 1
        assert took >= 10 * 0.1 * (1 + THROTTLE_DELAY_FACTOR) - 0.01

    run_virtual(story())


def test_however_slow_a_piece_was_the_rest_is_bounded() -> None:
    async def story() -> None:
        clock = LoopClock()
        began = clock.monotonic()
        await Throttle(clock, lambda: 7).delay(1000.0)
        assert clock.monotonic() - began <= MAX_THROTTLE_DELAY_S + 0.01

    run_virtual(story())


def test_work_that_does_not_fit_is_left_for_the_next_turn_in_order() -> None:
    async def story() -> None:
        clock, work = LoopClock(), Work(took_s=1.0)
        until = clock.monotonic() + 2.5
        done = await Throttle(clock, lambda: 0).each(range(100), work, concurrency=2, until=until)
        assert work.order == [0, 1, 2, 3, 4, 5] and sorted(done) == work.order

    run_virtual(story())


def test_a_piece_that_fails_ends_the_others() -> None:
    async def story() -> None:
        work = Work()

        async def fails_at_two(item: int) -> int:
            if item == 2:
                raise ValueError(item)
            return await work(item)

        with pytest.raises(ValueError, match="2"):
            await Throttle(LoopClock(), lambda: 0).each(
                range(100), fails_at_two, concurrency=3, until=math.inf
            )
        await asyncio.sleep(1)
        assert work.order == [0, 1]

    run_virtual(story())


def paced(slowed: float, minutes: float = 2.0) -> tuple[float, int]:
    """Clients whose requests take `slowed` times as long beside work -> (the rest factor, pieces done)."""

    async def story() -> tuple[float, int]:
        clock, rng, work = LoopClock(), random.Random(7), Work(took_s=0.03)
        pace = Throttle(clock, lambda: 1)
        until = clock.monotonic() + minutes * 60

        async def client() -> None:
            while clock.monotonic() < until:
                took_s = rng.lognormvariate(math.log(0.01), 0.5) * (slowed if work.running else 1.0)
                await asyncio.sleep(took_s)
                pace.client_impact.request_took(took_s)

        clients = asyncio.gather(*(client() for _ in range(4)))
        done = await pace.each(range(1_000_000), work, concurrency=4, until=until)
        await clients
        return pace.delay_factor, len(done)

    return run_virtual(story())


def test_rests_follow_from_what_clients_feel() -> None:
    gentle, many = paced(slowed=1.0)
    harsh, few = paced(slowed=3.0)
    assert gentle <= 1.5 * THROTTLE_DELAY_FACTOR and harsh > 3 * THROTTLE_DELAY_FACTOR
    assert many > 2 * few > 100, "it never stands still"


def test_requests_that_end_between_two_looks_are_seen() -> None:
    begun, running, others = 0, 0, [0]
    clients = ClientLoad(lambda: (running, begun), lambda: others)
    assert clients.count() == 0
    begun = 5
    assert clients.tick() == 5 and clients.count() == 5
    assert clients.tick() == 0 and clients.count() == 0
    others = [0, 3]
    assert clients.count() == 3
    running = 9
    assert clients.count() == 9
