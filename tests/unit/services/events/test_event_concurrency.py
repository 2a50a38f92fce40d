"""Tests, in virtual time, that a webhook gets as many concurrent requests as it can take, and no more."""

from __future__ import annotations

import asyncio
import random

import pytest

from node.base.limits import EVENTS_CONCURRENCY, MAX_EVENTS_CONCURRENCY
from node.base.model.notifications import NotificationEvent
from node.services.events.event_backlog import SizeClass
from node.services.events.notification_sender import NotificationSender
from node.services.events.webhooks import Webhook
from tests.fakes.virtual_time import run_virtual


class Receiver:
    """Handles `threads` requests at a time, and queues the others."""

    def __init__(self, threads, draw_s):
        self.threads, self.draw_s, self.status = asyncio.Semaphore(threads), draw_s, 200
        self.sender = NotificationSender({"hook": Webhook("url", self.post)})
        self.running = self.peak = self.failures = 0

    async def post(self, *_):
        async with self.threads:
            await asyncio.sleep(self.draw_s())
        return self.status

    async def send(self, count):
        """Keeps the sender as busy as it allows, and returns the most concurrent requests among the last half."""
        event, ended = NotificationEvent("hook", "bucket", "key", "1", 0.0, "{}"), asyncio.Event()

        async def deliver():
            failure = await self.sender.deliver(event)
            self.failures += failure is not None
            self.running -= 1
            ended.set()

        async with asyncio.TaskGroup() as group:
            for number in range(count):
                lane = "hook", SizeClass.TINY
                while not self.sender.has_room(*lane, {lane: self.running}):
                    ended.clear()
                    await ended.wait()
                self.running += 1
                self.peak = max(self.peak, self.running) if number > count // 2 else 0
                group.create_task(deliver())
        return self.peak


@pytest.mark.parametrize(
    ("threads", "seconds", "least", "most"),
    [
        (10_000, 0.05, MAX_EVENTS_CONCURRENCY, MAX_EVENTS_CONCURRENCY),
        (10_000, 1.5, MAX_EVENTS_CONCURRENCY, MAX_EVENTS_CONCURRENCY),
        (64, 0.05, 64, 256),
        (1, 0.001, 8, 32),
        (1, 0.05, 8, 32),
        (1, 1.0, 8, 8),
    ],
)
def test_the_concurrency_fits_the_receiver(threads, seconds, least, most):
    async def scenario():
        rng = random.Random(1)
        receiver = Receiver(threads, lambda: seconds * rng.uniform(0.8, 1.2))
        assert least <= await receiver.send(6000) <= most and not receiver.failures

    run_virtual(scenario())


def test_a_failing_receiver_gets_few_requests_and_recovers():
    async def scenario():
        receiver = Receiver(10_000, lambda: 0.05)
        await receiver.send(3000)
        receiver.status = 429
        assert await receiver.send(2000) == EVENTS_CONCURRENCY
        receiver.status = 200
        assert await receiver.send(4000) == MAX_EVENTS_CONCURRENCY

    run_virtual(scenario())


@pytest.mark.parametrize("factor", [2, 50])
def test_a_receiver_that_becomes_slower_at_any_load_is_measured_again(factor):
    async def scenario():
        receiver = Receiver(10_000, lambda: 0.001)
        await receiver.send(20)
        receiver.draw_s = lambda: 0.001 * factor
        assert await receiver.send(12_000) == MAX_EVENTS_CONCURRENCY

    run_virtual(scenario())
