"""Sends RPC calls to peers, with timeouts and circuit breakers.

It keeps one persistent link per peer and lane. Calls are batched on the link (node.cluster.rpc.link), and shard data
uses separate streams (node.cluster.rpc.shard_transfer). Commits, reads and shard data prefer a second link, to one of
the peer's data ports (node.cluster.rpc.data_link).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from node.base.errors import HoldfastError, TargetDown
from node.base.limits import MAX_CALL_S
from node.cluster.rpc.auth import IncarnationTable
from node.cluster.rpc.data_link import DataLink, choose_data_port
from node.cluster.rpc.errors import PeerRefused
from node.cluster.rpc.link import LinkState, NodeCredentials, PeerLink
from node.cluster.rpc.methods import DATA_LANES, LANES, LINK_LANES, Lane, RpcMethod
from node.cluster.rpc.shard_transfer import (
    ShardDownload,
    ShardUpload,
    TransferContext,
    has_live_transfer,
)
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import PEER_METHODS, validate_policy_tables
from node.runtime.guard.targets import CallTarget
from node.runtime.interfaces import Clock, PeerTransport, Rng
from node.runtime.observe.log import get_logger

PATH = "peer"
_WARN_AFTER_FAILURES = 7  # of a data link; these take longer than the restart of a worker

_Route = tuple[PeerLink, DataLink | None, CallTarget]

# Metric labels. DRIVE_OPS keeps its released label.
_NAMES = {method: method.name for method in RpcMethod} | {RpcMethod.DRIVE_OPS: "VERBS"}
_POLICIES = {method: PEER_METHODS[method.name] for method in RpcMethod}


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkFailure:
    """The latest reason why a peer cannot be connected, and the number of failed attempts."""

    reason: str  # a REASON of node.cluster.rpc.errors, or "unreachable"
    message: str
    count: int
    # This node's incarnation as known to the peer, if this process has never connected to it.
    current: int = 0


def _describe_stranger(node: str) -> str:
    return f"{node} is not in the volume list of this node, or has left the cluster"


class PeerClient:
    """Sends calls to the nodes named in `peers`. Any other node is treated as offline."""

    def __init__(
        self,
        *,
        me: NodeCredentials,
        peers: Sequence[str],
        wire: PeerTransport,
        guard: Guard,
        clock: Clock,
        rng: Rng,
        incarnations: IncarnationTable,
        request_id: Callable[[], str],
        worker: tuple[int, int] = (0, 1),
        grpc_only: bool = False,
    ) -> None:
        """`worker` is this process's index within the node (0 for the main one), and the node's number of workers."""
        validate_policy_tables(method.name for method in RpcMethod)
        self.peers: tuple[str, ...] = ()
        self._me, self._wire, self._rng, self._incarnations = me, wire, rng, incarnations
        self._guard = guard
        self._clock = clock
        self._request_id = request_id
        self._failures: dict[str, LinkFailure] = {}
        self._linked_once: set[str] = set()
        self._on_failure: Callable[[str, LinkFailure], None] | None = None
        self.links: dict[tuple[str, Lane], PeerLink] = {}
        self.data_links: dict[tuple[str, Lane], DataLink] = {}
        self._routes: dict[tuple[str, RpcMethod], _Route] = {}
        self._ranks: dict[str, int] = {}  # this node's position among the callers of each peer
        self._worker = worker
        self._grpc_only = grpc_only
        self._unreachable_data_ports: set[str] = set()  # by peer, once logged
        self._log = get_logger("holdfast.node")
        self._on_activity: Callable[[str], None] = lambda _peer: None
        self._get_extension_s: Callable[[], float] = float
        self._is_running = False
        self.streams = TransferContext(guard=guard, clock=clock, request_id=request_id)
        self.set_peers({peer: peer for peer in peers}, me.node)

    # ---- peers that come and go ----
    def set_peers(self, addresses: Mapping[str, str], own_address: str) -> None:
        """Applies the peers' addresses by id. Calls to a former peer fail as if it were offline."""
        me = self._me.node
        assert me not in addresses
        before, self.peers = self.peers, tuple(addresses)
        lower = sum(peer < me for peer in addresses)
        self._ranks = {peer: lower - (peer < me) for peer in addresses}
        for peer in before:
            if peer not in addresses:
                self._remove_peer(peer)
        for peer in addresses:
            if peer not in before:
                self._add_peer(peer)
        for link in self._all_links:
            link.set_addresses(addresses[link.peer], own_address)
            if self._is_running and link.peer not in before:
                link.start()

    def _add_peer(self, peer: str) -> None:
        for lane in LINK_LANES:
            self.links[peer, lane] = self._build_link(PeerLink, peer, lane)
            self._guard.get_target("peer", peer, lane)
        for lane in DATA_LANES:
            self.data_links[peer, lane] = self._build_link(DataLink, peer, lane)
        for method in RpcMethod:
            lane = LANES[method] if LANES[method] is not Lane.HEARTBEAT else Lane.CONTROL
            self._routes[peer, method] = (
                self.links[peer, lane],
                self.data_links.get((peer, lane)),
                self._guard.get_target("peer", peer, lane),
            )

    def _remove_peer(self, peer: str) -> None:
        for method in RpcMethod:
            del self._routes[peer, method]
        self._guard.remove_peer(peer)
        for lane in LINK_LANES:
            self.links.pop((peer, lane)).close(_describe_stranger(peer))
        for lane in DATA_LANES:
            self.data_links.pop((peer, lane)).close(_describe_stranger(peer))
        self._failures.pop(peer, None)
        self._linked_once.discard(peer)
        self._unreachable_data_ports.discard(peer)

    def _build_link[L: PeerLink](self, kind: type[L], peer: str, lane: Lane) -> L:
        link = kind(
            peer,
            lane,
            me=self._me,
            wire=self._wire,
            incarnations=self._incarnations,
            clock=self._clock,
            rng=self._rng,
            on_ready=self._on_data_link_ready if kind is DataLink else self._on_link_ready,
            on_lost=self._on_data_link_lost if kind is DataLink else self._on_link_lost,
        )
        link.on_peer_activity = self._on_activity
        link.get_timeout_extension_s = self._get_extension_s
        return link

    @property
    def _all_links(self) -> tuple[PeerLink, ...]:
        return (*self.links.values(), *self.data_links.values())

    # ---- lifecycle ----
    def start(self) -> None:
        self._is_running = True
        for link in self._all_links:
            link.start()

    async def stop(self) -> None:
        self._is_running = False
        await asyncio.gather(*(link.stop() for link in self._all_links))

    def set_peer_activity_callback(self, callback: Callable[[str], None]) -> None:
        """Registers a callback for every batch received from a peer, which shows that it is online."""
        self._on_activity = callback
        for link in self._all_links:
            link.on_peer_activity = callback

    def set_timeout_extension_source(self, source: Callable[[], float]) -> None:
        """Lets handshakes take longer while the whole cluster is slow (see node.cluster.state.membership)."""
        self._get_extension_s = source
        for link in self._all_links:
            link.get_timeout_extension_s = source

    def set_link_failure_callback(self, callback: Callable[[str, LinkFailure], None]) -> None:
        """Registers a callback for when the reason for a peer's connection failure changes."""
        self._on_failure = callback

    def set_data_ports(self, peer: str, ports: Sequence[int], main_port: int = 0) -> None:
        """Applies the data ports that a peer lists in its heartbeat."""
        if self._grpc_only:
            return
        index, workers = self._worker
        if main_port and index == 0:
            # Even while the peer's workers run, because a change of port aborts the calls in flight.
            port = main_port
        else:
            port = choose_data_port(ports, self._ranks[peer], index, workers)
        for lane in DATA_LANES:
            self.data_links[peer, lane].set_port(port)

    def on_peer_offline(self, peer: str) -> None:
        """Fails all calls to a peer that membership has declared offline."""
        if peer not in self._ranks:
            return
        self._guard.mark_offline(peer)
        for lane in LINK_LANES:
            # Transfers that still move keep their connection; they have their own progress timeout.
            if not has_live_transfer(self._guard.get_target("peer", peer, lane)):
                self.links[(peer, lane)].disconnect()
                if lane in DATA_LANES:
                    self.data_links[peer, lane].disconnect()

    def on_peer_online(self, peer: str) -> None:
        """Resumes using a peer immediately, because its heartbeats have returned."""
        self._guard.allow_breaker_probes(peer)
        for lane in DATA_LANES:
            self.data_links[peer, lane].retry_promptly()
        for lane in LINK_LANES:
            link = self.links[(peer, lane)]
            link.restart_connection_attempt()
            if link.state is LinkState.READY:
                self._guard.record_probe_success(self._guard.get_target("peer", peer, lane))

    def reconnect_and_probe(self, peer: str) -> None:
        """Handles a heartbeat: reconnects links that are backing off and probes idle breakers."""
        now = self._clock.monotonic()
        for lane in LINK_LANES:
            link = self.links[(peer, lane)]
            link.end_reconnect_backoff()
            # Connecting closes the breaker anyway, and a probe waiting for that would block real calls.
            breaker = self._guard.get_target("peer", peer, lane).breaker
            if link.state is LinkState.READY and breaker.needs_probe(now):
                direct = self.data_links.get((peer, lane))
                self._send_breaker_probe(direct if direct and direct.is_usable else link, now)

    def is_connected(self, peer: str, lane: Lane = Lane.FAST) -> bool:
        link = self.links.get((peer, lane))
        return link is not None and link.state is LinkState.READY

    def link_failures(self) -> dict[str, LinkFailure]:
        """Returns the connection failure of each unreachable peer, for the console and the readiness page."""
        return dict(self._failures)

    # ---- calls --------------------------------------------------------------------------------------
    def call(
        self, peer: str, method: RpcMethod, payload: bytes, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Calls a peer. The future always completes by the deadline or the method's timeout, which
        saturation extends.

        It fails with the handler's error (`answered` is set), with TargetDown or Shed if nothing was sent, or with
        TargetFailed or DeadlineExceeded if the effect is unknown.
        """
        route = self._routes.get((peer, method))
        if route is None:
            unlisted: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
            unlisted.set_exception(TargetDown(_describe_stranger(peer)))
            return unlisted
        link, direct, target = route
        if direct is not None and direct.is_usable:
            link = direct
        policy = _POLICIES[method]
        # The peer decides itself how long to wait for its drives.
        limit_s = (
            MAX_CALL_S
            if link.lane is Lane.FAST
            else self._guard.backpressure.extend(policy.attempt_s)
        )
        expires_at = min(deadline, self._clock.monotonic() + limit_s)
        send = partial(link.submit_call, method, payload, expires_at, self._request_id())
        return self._guard.start_call(PATH, _NAMES[method], policy, target, send, deadline=deadline)

    def send_one_way(self, peer: str, method: RpcMethod, payload: bytes) -> None:
        """Sends a one-way message, even if the breaker is open, since no caller waits. It may arrive twice."""
        route = self._routes.get((peer, method))
        if route is None:
            return
        link, direct, _ = route
        if direct is not None and direct.is_usable:
            link = direct
        expires_at = self._clock.monotonic() + _POLICIES[method].attempt_s
        link.send_one_way(method, payload, expires_at, self._request_id())

    async def open_upload(self, peer: str, header: bytes, *, deadline: float) -> ShardUpload:
        """Opens a byte stream to a peer, which ends with the peer's reply."""
        link, target = self._choose_stream_route(peer)
        upload = ShardUpload(self.streams, link, target, header, deadline)
        await upload.open()
        return upload

    def open_download(self, peer: str, header: bytes, *, deadline: float) -> ShardDownload:
        """Returns a byte stream from a peer, which opens on the first read."""
        link, target = self._choose_stream_route(peer)
        return ShardDownload(self.streams, link, target, header, deadline)

    def _choose_stream_route(self, peer: str) -> tuple[PeerLink, CallTarget]:
        direct = self.data_links.get((peer, Lane.BULK))
        if direct is None:
            closed = self._build_link(PeerLink, peer, Lane.BULK)
            closed.close(_describe_stranger(peer))
            target = self._guard.get_target("former peer", "a former peer", Lane.BULK)
            target.breaker.force_open()
            return closed, target
        link = direct if direct.can_open_stream() else self.links[peer, Lane.BULK]
        return link, self._guard.get_target("peer", peer, Lane.BULK)

    def _send_breaker_probe(self, link: PeerLink, now: float) -> None:
        policy = _POLICIES[RpcMethod.HELLO]
        deadline = now + policy.attempt_s
        self._guard.start_call(
            PATH,
            _NAMES[RpcMethod.HELLO],
            policy,
            self._guard.get_target("peer", link.peer, link.lane),
            lambda: link.submit_call(RpcMethod.HELLO, b"", deadline, self._request_id()),
            deadline=deadline,
        )

    # ---- link callbacks ----

    def _on_link_ready(self, link: PeerLink) -> None:
        self._failures.pop(link.peer, None)
        self._linked_once.add(link.peer)
        link.on_peer_activity(link.peer)
        self._guard.record_probe_success(self._guard.get_target("peer", link.peer, link.lane))

    def _on_link_lost(self, link: PeerLink, error: HoldfastError) -> None:
        if isinstance(error, TargetDown):
            return
        reason = error.reason if isinstance(error, PeerRefused) else "unreachable"
        before = self._failures.get(link.peer)
        refused = isinstance(error, PeerRefused) and link.peer not in self._linked_once
        failure = LinkFailure(
            reason=reason,
            message=str(error),
            count=1 if before is None else before.count + 1,
            current=error.current if refused else 0,  # type: ignore[attr-defined]
        )
        self._failures[link.peer] = failure
        if self._on_failure is not None and (before is None or before.reason != reason):
            self._on_failure(link.peer, failure)

    def _on_data_link_ready(self, link: PeerLink) -> None:
        self._guard.record_probe_success(self._guard.get_target("peer", link.peer, link.lane))
        if link.lane is Lane.FAST and link.peer in self._unreachable_data_ports:
            self._unreachable_data_ports.remove(link.peer)
            self._log.info("peer's data port reachable again", peer=link.peer)

    def _on_data_link_lost(self, link: PeerLink, error: HoldfastError) -> None:
        peer, fallback = link.peer, self.links[link.peer, link.lane]
        link.hand_over_unconfirmed(fallback)
        if fallback.state is not LinkState.READY:
            return  # the whole peer is unreachable, which that link reports
        if not link.failures:
            # The calls that have just failed with the session must not open the breaker for the other link too.
            target = self._guard.get_target("peer", peer, link.lane)
            asyncio.get_running_loop().call_soon(self._guard.record_probe_success, target)
        port = self.data_links[peer, link.lane].port
        is_blocked = port and link.lane is Lane.FAST and link.failures >= _WARN_AFTER_FAILURES
        if is_blocked and peer not in self._unreachable_data_ports:
            self._unreachable_data_ports.add(peer)
            self._log.warning(
                "peer's data port unreachable; using its peer port, which is slower",
                peer=peer,
                port=port,
                reason=str(error),
                remedy="set HOLDFAST_DATA_PORTS on the peer to ports that the firewall allows, or to off",
            )
