"""A node's event feed delivers each event once, or tells the listener that it has lost some."""

from __future__ import annotations

import asyncio

from node.runtime.guard.guard import RULES
from node.services.events import event_feed
from node.services.events.event_feed import (
    EventFeed,
    EventFilter,
    LiveEvent,
    Poll,
    Subscribe,
    Unsubscribe,
)

WANTED = EventFilter("data", ("s3:ObjectCreated:*",))


class Node:
    def __init__(self):
        self.unwatched = asyncio.Event()
        self.feed = EventFeed(self.announce)

    def announce(self, filters):
        if not filters:
            self.unwatched.set()
        return asyncio.ensure_future(asyncio.sleep(0, True))

    async def call(self, message):
        return await self.feed.handle_call(event_feed.encode(message))

    async def poll(self, listener, received):
        events = event_feed.decode_batch(await self.call(Poll(listener, received)))
        return events and [event.key for event in events]

    def publish(self, key, bucket="data", size_bytes=1):
        self.feed.publish(LiveEvent(bucket, "", key, "", "ObjectCreated:Put", bytes(size_bytes)))


async def test_events_stay_until_they_are_confirmed():
    node = Node()
    await node.call(Subscribe("one", WANTED))
    node.publish("a")
    node.publish("elsewhere", bucket="other")
    await node.call(Subscribe("one", WANTED))  # a repeated call
    assert await node.poll("one", 0) == ["a"]
    node.publish("b")
    assert await node.poll("one", 0) == ["a", "b"]  # the first response was lost
    node.publish("c")
    assert await node.poll("one", 2) == ["c"]
    await node.call(Unsubscribe("one"))
    assert node.unwatched.is_set()


async def test_only_the_slow_listener_is_dropped():
    node = Node()
    for listener in ("slow", "fast"):
        await node.call(Subscribe(listener, WANTED))
    await node.call(Subscribe("idle", EventFilter("other", WANTED.events)))
    for number in range(5):
        node.publish(str(number), size_bytes=event_feed.MAX_BACKLOG_BYTES // 4)
        assert await node.poll("fast", number) == [str(number)]
    assert await node.poll("slow", 0) is None
    node.publish("late", bucket="other")
    assert await node.poll("idle", 0) == ["late"]


def test_idle_polls_do_not_make_a_peer_look_slow():
    assert RULES["control"].slow_s >= 2 * event_feed.POLL_WAIT_S


async def test_abandoned_subscription_ends(monkeypatch):
    monkeypatch.setattr(event_feed, "LEASE_S", 0.0)
    node = Node()
    await node.call(Subscribe("one", WANTED))
    await asyncio.wait_for(node.unwatched.wait(), 60)
    assert await node.poll("one", 0) is None
