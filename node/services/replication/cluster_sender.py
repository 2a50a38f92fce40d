"""Lets all nodes send the versions that the leader node's delivery job takes from the queue.

The leader keeps the queue, the order of each key and the status. It passes one event at a time to the least busy node,
and waits for the result. If that node fails or cannot use the target, another one tries at once.
"""

from __future__ import annotations

import asyncio
import math
import zlib
from collections import Counter
from collections.abc import Mapping

import msgspec

from node.base.errors import HoldfastError
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.services.events.event_backlog import SizeClass, classify_size
from node.services.events.event_delivery import DeliveryFailure
from node.services.jobs.dispatcher import AVOID_AFTER_FAILURE_S, RangeDispatcher
from node.services.remote_s3.client import RemoteTargets
from node.services.replication.outbox import target_of
from node.services.replication.replicator import Replicator
from node.services.replication.send_limits import (
    MIN_CONCURRENCY,
    UPLOADS_PER_NODE,
    compute_limits,
    is_streamed,
)

# A heartbeat field for each target, with a checksum of its address. Nodes of 0.3.0 have none, and so get no events.
SENDS_TO = "sends_to:"
REPORT_NODE_FAILURE_S = 30.0  # unless the node succeeds earlier
_HANDLER = "replication"
_GROWTH_PER_SUCCESS = 1 / 16

_decode_event = msgspec.msgpack.Decoder(NotificationEvent).decode
_decode_result = msgspec.msgpack.Decoder(DeliveryFailure | None).decode


class ClusterSender:
    """Implements `EventSender` for replication. Every node has one, which also runs the leader's requests."""

    def __init__(
        self,
        cluster: Cluster,
        replicator: Replicator,
        endpoints: RemoteTargets,
        dispatcher: RangeDispatcher,
    ) -> None:
        self.targets = endpoints.names
        self._cluster = cluster
        self._clock = cluster.clock
        self._replicator = replicator
        self._endpoints = endpoints
        self._dispatcher = dispatcher
        self._running: Counter[tuple[str, str, SizeClass]] = Counter()  # by node, target and size
        self._failures: dict[tuple[str, str], tuple[float, str]] = {}  # by node and target
        self._windows: dict[str, float] = {}  # the reduced limits of targets that have failed
        self._requests: dict[asyncio.Task[object], str | None] = {}  # with their leaders
        cluster.membership.add_peer_status_listener(self._cancel_requests_of_former_leaders)
        dispatcher.register_handler(_HANDLER, self._handle_request, in_workers=False)
        for target, server in endpoints.servers.items():
            cluster.membership.set_heartbeat_value(
                SENDS_TO + target, zlib.crc32(server.encode()) + 1
            )

    # ---- limits ----
    def has_room(
        self, target: str, size: SizeClass, running: Mapping[tuple[str, SizeClass], int]
    ) -> bool:
        counts = {each: running.get((target, each), 0) for each in SizeClass}
        nodes = len(self._list_nodes(target))
        limits = compute_limits(*self._endpoints.get_limits(target), nodes)
        streamed = sum(count for each, count in counts.items() if is_streamed(each))
        return (
            sum(counts.values()) < min(limits.versions, self._windows.get(target, math.inf))
            and counts[size] < UPLOADS_PER_NODE[size] * nodes
            and (not is_streamed(size) or streamed < limits.streamed_versions)
        )

    def _adapt_window(self, target: str, failure: DeliveryFailure | None) -> None:
        """Sends less to a target that fails, because it may be overloaded."""
        if failure is None and target in self._windows:
            self._windows[target] += _GROWTH_PER_SUCCESS
        elif failure is not None and failure.affects_target and failure.text:
            running = sum(count for (_, name, _), count in self._running.items() if name == target)
            self._windows[target] = max(running / 2, MIN_CONCURRENCY)

    # ---- nodes ----
    def _list_nodes(self, target: str) -> list[str]:
        """Returns the nodes that may send to the target now, this one first."""
        cluster, membership, field = self._cluster, self._cluster.membership, SENDS_TO + target
        address = membership.local_heartbeat_value(field)
        nodes = [cluster.me] + [
            peer
            for peer in membership.online_peers()
            if address
            and membership.peer_heartbeat_value(peer, field) == address
            and not cluster.is_straggler(peer)
        ]
        since = self._clock.monotonic() - AVOID_AFTER_FAILURE_S
        usable = [n for n in nodes if self._failures.get((n, target), (since,))[0] <= since]
        return usable or [cluster.me]

    def list_problems(self) -> list[str]:
        """Names the nodes that have recently failed to send what another node could send."""
        since = self._clock.monotonic() - REPORT_NODE_FAILURE_S
        self._failures = {key: one for key, one in self._failures.items() if one[0] > since}
        return [
            f"on {node}, {text}, so other nodes send its share"
            for (node, _), (_, text) in sorted(self._failures.items())
            if text
        ]

    # ---- sending ----
    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        target, size = target_of(event.target), classify_size(event.size_bytes)
        await self._endpoints.get_current_config(target)  # reloads the limits

        def choose(nodes: list[str]) -> str:
            return min(nodes, key=lambda node: self._running[node, target, size])

        first, me = choose(self._list_nodes(target)), self._cluster.me
        failure = await self._deliver_from(first, event)
        if failure is None or failure.is_final:
            return failure
        # The leader is one of the two, because a firewall may admit only the node that sent in earlier releases.
        others = [me] if first != me else [n for n in self._list_nodes(target) if n != me]
        if not others or (first == me and not failure.affects_target):
            return failure
        second = await self._deliver_from(choose(others), event)
        if second is None or not failure.text:
            self._failures[first, target] = self._clock.monotonic(), failure.text
        return failure if second is not None and not second.text else second

    async def _deliver_from(self, node: str, event: NotificationEvent) -> DeliveryFailure | None:
        """A failure has no text if the node itself does not respond, which the status shows anyway."""
        target = target_of(event.target)
        key = node, target, classify_size(event.size_bytes)
        self._running[key] += 1
        try:
            if node == self._cluster.me:
                failure = await self._replicator.deliver(event)
            else:
                failure = await self._deliver_from_peer(node, event)
        finally:
            self._running[key] -= 1
        if failure is None:
            self._failures.pop((node, target), None)
        self._adapt_window(target, failure)
        return failure

    async def _deliver_from_peer(
        self, node: str, event: NotificationEvent
    ) -> DeliveryFailure | None:
        try:
            result = await self._dispatcher.run_on(node, _HANDLER, msgspec.msgpack.encode(event))
        except HoldfastError:
            # If it is still sending, it corrects what its late request changes (late_deliveries).
            return DeliveryFailure("", affects_target=True)
        failure: DeliveryFailure | None = _decode_result(result)
        return failure

    async def _handle_request(self, payload: bytes) -> bytes:
        task = asyncio.current_task()
        assert task is not None
        self._requests[task] = self._cluster.find_leader()
        try:
            return msgspec.msgpack.encode(await self._replicator.deliver(_decode_event(payload)))
        finally:
            del self._requests[task]

    def _cancel_requests_of_former_leaders(self, *_change: object) -> None:
        """The next leader sends these versions again, and must not be overtaken by their older uploads."""
        for task, leader in list(self._requests.items()):
            if leader != self._cluster.find_leader():
                task.cancel()

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        await self._replicator.mark_undeliverable(event)
