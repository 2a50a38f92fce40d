"""Buffers a node's events for the listeners of the whole cluster (`mc watch`), in the node's main process.

A listener subscribes at every node and polls each of them (node.services.events.event_listeners). A poll waits for the
next event and confirms the earlier ones, so a lost response loses nothing. A subscription that falls behind or is no
longer polled is dropped, and its next poll says so. Nothing here is stored on the drives.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from node.base.errors import Shed, Unavailable
from node.base.limits import KIB, MIB
from node.base.model.event_names import matches_event_name
from node.base.model.notifications import matches_wildcard
from node.runtime.guard.shares import Share, SharedLimit

MAX_LISTENERS = 256  # in the cluster, because each one subscribes at every node
# How many bytes of events a node may publish after the oldest one that a listener has not confirmed. Subscriptions
# share the events, so this also limits the memory for all of them.
MAX_BACKLOG_BYTES = 16 * MIB
# Well below the time from which a call counts as slow, or idle polls would open the control lane's circuit breaker.
POLL_WAIT_S = 0.75
LEASE_S = 60.0  # a subscription ends if it is not polled for this long
_BATCH_BYTES = 128 * KIB


class EventFilter(msgspec.Struct, frozen=True, array_like=True):
    """The events that a listener wants. An empty `bucket` means all buckets."""

    bucket: str
    events: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""

    def matches(self, bucket: str, key: str, event: str, is_noncurrent: bool = False) -> bool:
        """Tag changes and expirations of noncurrent versions go only to listeners that ask for them by name.

        `mc mirror --watch` takes every creation or removal for one of the current version. It would cut its copy to
        the size of the tagged version, or delete it.
        """
        return (
            self.bucket in ("", bucket)
            and matches_event_name(self.events, event, as_minio=not is_noncurrent)
            and matches_wildcard(f"{self.prefix}*", key)
            and matches_wildcard(f"*{self.suffix}", key)
        )


class LiveEvent(msgspec.Struct, frozen=True, array_like=True):
    """An event for listeners. `owner` owns the bucket, and `record` is the JSON for the client.

    `name` is MinIO's, by which a node of 0.3.0 decides whether to hide the metadata. `aws_name` is set if it differs.
    """

    bucket: str
    owner: str
    key: str
    version: str
    name: str
    record: bytes
    aws_name: str = ""
    is_noncurrent: bool = False


class Subscribe(msgspec.Struct, frozen=True, array_like=True, tag=1):
    listener: str
    wanted: EventFilter
    share: Share | None = None


class Poll(msgspec.Struct, frozen=True, array_like=True, tag=2):
    listener: str
    received: int  # the number of events that earlier polls returned


class Unsubscribe(msgspec.Struct, frozen=True, array_like=True, tag=3):
    listener: str


encode = msgspec.msgpack.Encoder().encode
decode_filters = msgspec.msgpack.Decoder(tuple[EventFilter, ...]).decode
# The response to a poll: its events, or None if the subscription was dropped.
decode_batch = msgspec.msgpack.Decoder(list[LiveEvent] | None).decode
decode_event = msgspec.msgpack.Decoder(LiveEvent).decode
_decode_call = msgspec.msgpack.Decoder(Subscribe | Poll | Unsubscribe).decode


@dataclass(slots=True)
class _Subscription:
    wanted: EventFilter
    lease: asyncio.TimerHandle
    share: Share | None
    # Each event has the number of bytes that the node had published before it.
    events: deque[tuple[int, LiveEvent]] = field(default_factory=deque)
    confirmed: int = 0
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class EventFeed:
    """Holds the subscriptions of one node.

    `announce` passes their filters to the node's processes. Its result completes when all of them have applied these.
    """

    def __init__(self, announce: Callable[[tuple[EventFilter, ...]], Awaitable[bool]]) -> None:
        self._announce = announce
        self._subscriptions: dict[str, _Subscription] = {}
        self._published_bytes = 0
        self._limit = SharedLimit("event listeners", MAX_LISTENERS)

    def publish(self, event: LiveEvent) -> None:
        entry = self._published_bytes, event
        self._published_bytes += len(event.record)
        name = event.aws_name or event.name
        for listener, subscription in list(self._subscriptions.items()):
            events = subscription.events
            if events and self._published_bytes - events[0][0] > MAX_BACKLOG_BYTES:
                self._drop(listener)
            elif subscription.wanted.matches(event.bucket, event.key, name, event.is_noncurrent):
                events.append(entry)
                subscription.changed.set()

    async def handle_call(self, payload: bytes) -> bytes:
        """Handles a listener's call. Each may be repeated."""
        call = _decode_call(payload)
        if isinstance(call, Poll):
            return encode(await self._poll(call))
        if isinstance(call, Subscribe):
            await self._subscribe(call)
        else:
            self._drop(call.listener)
        return b""

    async def _subscribe(self, call: Subscribe) -> None:
        if call.listener not in self._subscriptions:
            if not self._limit.try_acquire(call.share):
                raise Shed(
                    f"the cluster's {MAX_LISTENERS} event listeners, or the account's share of them, are in use"
                )
            lease = self._start_lease(call.listener)
            self._subscriptions[call.listener] = _Subscription(call.wanted, lease, call.share)
        if not await self._announce_filters():
            raise Unavailable("some workers have not confirmed the new event listener yet")

    async def _poll(self, call: Poll) -> list[LiveEvent] | None:
        subscription = self._subscriptions.get(call.listener)
        if subscription is None:
            return None
        subscription.lease.cancel()
        subscription.lease = self._start_lease(call.listener)
        while subscription.confirmed < call.received and subscription.events:
            subscription.events.popleft()
            subscription.confirmed += 1
        if not subscription.events:
            subscription.changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_WAIT_S):
                    await subscription.changed.wait()
        if call.listener not in self._subscriptions:
            return None
        batch, size_bytes = [], 0
        for _, event in subscription.events:
            batch.append(event)
            size_bytes += len(event.record)
            if size_bytes >= _BATCH_BYTES:
                break
        return batch

    def _start_lease(self, listener: str) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(LEASE_S, self._drop, listener)

    def _drop(self, listener: str) -> None:
        subscription = self._subscriptions.pop(listener, None)
        if subscription is not None:
            self._limit.release(subscription.share)
            subscription.lease.cancel()
            subscription.events.clear()
            subscription.changed.set()
            self._announce_filters()

    def _announce_filters(self) -> Awaitable[bool]:
        return self._announce(
            tuple(dict.fromkeys(each.wanted for each in self._subscriptions.values()))
        )
