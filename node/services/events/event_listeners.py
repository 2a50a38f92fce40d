"""Connects the event listeners of one process to the feeds of all nodes (node.services.events.event_feed).

A listener gets every event that is acknowledged after it has subscribed, or it ends with EventsLost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn

from node.base.errors import HoldfastError, Shed, Unavailable
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import Membership
from node.runtime.guard.shares import Share
from node.runtime.interfaces import Clock
from node.services.events import event_feed
from node.services.events.event_feed import EventFilter, LiveEvent, Poll, Subscribe, Unsubscribe

RETRY_S = 0.25
_CALL_S = 10.0
_THIS_NODE = ""

Deliver = Callable[[list[LiveEvent]], Awaitable[None]]


class EventsLost(Unavailable):
    """A listener would miss events from now on, so it must be disconnected."""


class EventListeners:
    """Publishes this process's events while anyone listens, and opens the subscriptions of its own listeners.

    `publish` and `call_feed` reach this node's feed, which may be in another process.
    """

    def __init__(
        self,
        peers: PeerClient,
        membership: Membership,
        clock: Clock,
        publish: Callable[[LiveEvent], None],
        call_feed: Callable[[bytes], Awaitable[bytes]],
    ) -> None:
        # Of all listeners in the cluster. Requests test this first, so that they do no work while it is empty.
        self.filters: tuple[EventFilter, ...] = ()
        self.publish = publish
        self._call_feed = call_feed
        self._peers = peers
        self._membership = membership
        self._clock = clock
        self._closed = asyncio.Event()

    def is_wanted(self, bucket: str, key: str, event: str, is_noncurrent: bool = False) -> bool:
        return any(each.matches(bucket, key, event, is_noncurrent) for each in self.filters)

    def close(self) -> None:
        """Disconnects this process's listeners, which would otherwise delay its shutdown."""
        self._closed.set()

    async def subscribe(
        self, listener: str, wanted: EventFilter, share: Share | None, *, deadline: float
    ) -> set[str]:
        """Subscribes at all online nodes and returns them, for `follow`. Raises Unavailable."""
        nodes = [_THIS_NODE, *filter(self._is_online, self._peers.peers)]
        payload = event_feed.encode(Subscribe(listener, wanted, share))
        results = await asyncio.gather(
            *(self._subscribe_at(node, payload, deadline) for node in nodes), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                await self._unsubscribe(listener, set(nodes))
                raise result
        return {node for node, result in zip(nodes, results, strict=True) if result}

    async def _subscribe_at(self, node: str, payload: bytes, deadline: float) -> bool:
        """Returns False if the node has gone offline."""
        while self._is_online(node):
            try:
                await self._call(node, payload, deadline)
                return True
            except Unavailable as error:
                if isinstance(error, Shed) or self._clock.monotonic() + RETRY_S >= deadline:
                    raise
            await self._clock.sleep(RETRY_S)
        return False

    async def follow(self, listener: str, nodes: set[str], deliver: Deliver) -> NoReturn:
        """Passes events to `deliver` until it is cancelled. Raises EventsLost, or the error of `deliver`."""
        try:
            await run_until_first_ends(
                self._fail_when_closed(),
                self._fail_when_node_joins(nodes),
                *(self._poll(listener, node, deliver) for node in sorted(nodes)),
            )
        finally:
            await self._unsubscribe(listener, nodes)
        raise AssertionError("the tasks of a listener end only with an error")

    async def _poll(self, listener: str, node: str, deliver: Deliver) -> None:
        received = 0
        while True:
            payload = event_feed.encode(Poll(listener, received))
            try:
                response = await self._call(node, payload, self._clock.monotonic() + _CALL_S)
            except HoldfastError:
                # The node keeps the events, or reports their loss when it is back.
                await self._clock.sleep(RETRY_S)
                continue
            events = event_feed.decode_batch(response)
            if events is None:
                raise EventsLost(
                    f"the listener fell behind the events of {node or 'this node'}, or that node restarted"
                )
            if events:
                received += len(events)
                await deliver(events)

    async def _fail_when_closed(self) -> None:
        await self._closed.wait()
        raise EventsLost("the node is stopping")

    async def _fail_when_node_joins(self, nodes: set[str]) -> None:
        absent = [peer for peer in self._peers.peers if peer not in nodes]
        while not (joined := list(filter(self._is_online, absent))):
            await self._clock.sleep(event_feed.POLL_WAIT_S)
        raise EventsLost(f"{joined[0]} came online after the listener had subscribed")

    async def _unsubscribe(self, listener: str, nodes: set[str]) -> None:
        """Frees the subscriptions at once. Those that this misses end with their leases."""
        payload = event_feed.encode(Unsubscribe(listener))
        for peer in sorted(nodes - {_THIS_NODE}):
            self._peers.send_one_way(peer, RpcMethod.EVENTS, payload)
        with suppress(HoldfastError):
            await self._call(_THIS_NODE, payload, self._clock.monotonic() + RETRY_S)

    def _is_online(self, node: str) -> bool:
        return node == _THIS_NODE or node in self._membership.online_peers()

    async def _call(self, node: str, payload: bytes, deadline: float) -> bytes:
        if node != _THIS_NODE:
            return await self._peers.call(node, RpcMethod.EVENTS, payload, deadline=deadline)
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                return await self._call_feed(payload)
        except TimeoutError:
            raise Unavailable("the main process did not respond in time") from None


async def run_until_first_ends(*work: Awaitable[object]) -> None:
    """Runs all of `work` until one part ends, cancels the rest, and raises that part's error, if any."""
    tasks = [asyncio.ensure_future(each) for each in work]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    next(task for task in tasks if task in done).result()
