"""Tests membership over real heartbeats: going online and offline, loop lag and mismatched secrets."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import AsyncIterator, Callable

import pytest

from node.base import limits
from node.cluster.rpc.auth import ClusterKeys, IncarnationTable
from node.cluster.rpc.errors import WRONG_SECRET
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.transport import grpc_heartbeats
from node.cluster.rpc.transport.grpc_heartbeats import (
    HEARTBEATS_IN_FLIGHT,
    TRIAL_TIMEOUT_S,
    GrpcHeartbeatSender,
)
from node.cluster.rpc.transport.grpc_transport import GrpcServer
from node.cluster.state.failure_detector import DetectorTimeouts, PeerStatus
from node.cluster.state.membership import Membership
from node.runtime.observe.metrics import Metrics
from tests.contract.wire_harness import CLOCK, SECRET
from tests.fakes.waiting import until

RULES = DetectorTimeouts(interval_s=0.05)


class NoLinks:
    def __init__(self) -> None:
        self.log: list[tuple[str, str]] = []

    def on_peer_offline(self, peer: str) -> None:
        self.log.append(("lost", peer))

    def on_peer_online(self, peer: str) -> None:
        self.log.append(("returned", peer))

    def set_data_ports(self, peer, ports, main_port):
        pass

    def reconnect_and_probe(self, peer: str) -> None:
        pass

    def set_peer_activity_callback(self, callback: Callable[[str], None]) -> None:
        pass


async def no_streams(_kind: str, _stream: object) -> None:
    raise AssertionError


class Node:
    """A node that binds its port before it starts heartbeats, so that two nodes can be given each other's names."""

    def __init__(self) -> None:
        self.membership: Membership | None = None
        self.links = NoLinks()
        self.name = ""
        self._server = GrpcServer(no_streams, self._beat)

    def _beat(self, data: bytes) -> bytes:
        return b"" if self.membership is None else self.membership.handle_heartbeat(data)

    async def listen(self, port: int = 0) -> None:
        self.name = f"127.0.0.1:{await self._server.start('127.0.0.1', port)}"

    def begin(self, *peers: str, incarnation: int = 1, secret: bytes = SECRET) -> None:
        self.membership = Membership(
            me=NodeCredentials(node=self.name, incarnation=incarnation, keys=ClusterKeys(secret)),
            peers=peers,
            links=self.links,
            clock=CLOCK,
            observer=Metrics().guard,
            incarnations=IncarnationTable(),
            rules=RULES,
        )
        self.membership.start(GrpcHeartbeatSender(), self.membership.on_heartbeat_response)

    def status(self, peer: str) -> PeerStatus:
        assert self.membership is not None
        return self.membership.peer_state(peer).status

    async def stop(self) -> None:
        if self.membership is not None:
            self.membership.stop()
        await self._server.stop(0)


@contextlib.asynccontextmanager
async def two_nodes() -> AsyncIterator[tuple[Node, Node]]:
    a, b = Node(), Node()
    await a.listen()
    await b.listen()
    try:
        yield a, b
    finally:
        await a.stop()
        await b.stop()


async def test_two_nodes_find_each_other_and_exchange_versions() -> None:
    async with two_nodes() as (a, b):
        a.begin(b.name, incarnation=11)
        b.begin(a.name, incarnation=22)
        await until(lambda: a.status(b.name) is PeerStatus.UP and b.status(a.name) is PeerStatus.UP)
        assert a.membership is not None and b.membership is not None
        a.membership.set_heartbeat_value("identity", 42)
        await until(lambda: b.membership.peer_state(a.name).versions == {"identity": 42})  # type: ignore[union-attr]
        await until(lambda: a.membership.peer_state(b.name).rtt_s > 0)  # type: ignore[union-attr]
        assert b.membership.peer_state(a.name).incarnation == 11
        assert a.membership.online_peers() == (b.name,)


async def test_stopped_node_goes_offline_and_online_again() -> None:
    async with two_nodes() as (a, b):
        a.begin(b.name)
        b.begin(a.name, incarnation=1)
        await until(lambda: a.status(b.name) is PeerStatus.UP)
        await b.stop()
        await until(lambda: a.status(b.name) is PeerStatus.DEAD)
        again = Node()
        await again.listen(int(b.name.rpartition(":")[2]))
        again.begin(a.name, incarnation=2)
        try:
            await until(lambda: a.status(b.name) is PeerStatus.UP)
            assert [what for what, _ in a.links.log] == ["returned", "lost", "returned"]
        finally:
            await again.stop()


async def test_nodes_of_different_secrets_never_count_as_up() -> None:
    async with two_nodes() as (a, b):
        a.begin(b.name)
        b.begin(a.name, secret=b"another cluster's")
        assert a.membership is not None
        await until(lambda: a.membership.refused.get(WRONG_SECRET, 0) >= 3)  # type: ignore[union-attr]
        assert a.status(b.name) is PeerStatus.UNKNOWN
        assert a.membership.online_peers() == ()


async def test_heartbeats_continue_and_report_lag_while_the_loop_is_blocked() -> None:
    """The loop of `a` is blocked. `b` runs its own loop on another thread and observes the lag."""
    ready = threading.Event()
    stop = threading.Event()
    lags: list[float] = []
    names: dict[str, str] = {}

    async def other() -> None:
        b = Node()
        await b.listen()
        names["b"] = b.name
        ready.set()
        await until(lambda: "a" in names)
        b.begin(names["a"])
        while not stop.is_set():
            assert b.membership is not None
            lags.append(b.membership.peer_state(names["a"]).lag_s)
            await asyncio.sleep(0.02)
        await b.stop()

    a = Node()
    await a.listen()
    thread = threading.Thread(target=lambda: asyncio.run(other()))
    thread.start()
    try:
        await asyncio.to_thread(ready.wait, 20)
        a.begin(names["b"])
        names["a"] = a.name
        await until(lambda: a.status(names["b"]) is PeerStatus.UP)
        blocked_until = time.monotonic() + 20
        while max(lags, default=0.0) < 0.5 and time.monotonic() < blocked_until:
            time.sleep(0.05)  # noqa: ASYNC251 - blocks the loop on purpose
        assert max(lags) >= 0.5
        await until(lambda: lags[-1] < 0.3)
        assert a.status(names["b"]) is PeerStatus.UP, (
            "a blocked local loop is not blamed on the peer"
        )
    finally:
        stop.set()
        await asyncio.to_thread(thread.join, 20)
        await a.stop()


class Relay:
    """Forwards TCP connections to a port, `delay_s` late in each direction."""

    def __init__(self, port: int) -> None:
        self.delay_s = 0.0
        self.writers: list[asyncio.StreamWriter] = []
        self.stalled: set[asyncio.StreamWriter] = set()  # their data is dropped without a reset
        self._port = port

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        self.writers += writer, far_writer
        with contextlib.suppress(ConnectionError):
            await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            if writer not in self.stalled:
                asyncio.get_running_loop().call_later(self.delay_s, self._write, writer, data)

    def _write(self, writer: asyncio.StreamWriter, data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)


@contextlib.asynccontextmanager
async def relayed_heartbeats(delay_s: float) -> AsyncIterator[tuple[Relay, list[float]]]:
    """Sends heartbeats to an echo server through a relay, and yields the relay and the round-trip times."""
    server, sender = GrpcServer(no_streams, lambda beat: beat), GrpcHeartbeatSender()
    relay, rtts_s = Relay(await server.start("127.0.0.1", 0)), []
    relay.delay_s = delay_s
    listener = await asyncio.start_server(relay.serve, "127.0.0.1", 0)
    name = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    sender.start(
        {name: name}.copy, 0.1, lambda _: b"beat", lambda _peer, _beat, rtt_s: rtts_s.append(rtt_s)
    )
    try:
        yield relay, rtts_s
    finally:
        await asyncio.to_thread(sender.stop)
        listener.close()
        for writer in relay.writers:
            writer.close()
        await server.stop(0)


async def test_heartbeats_connect_and_return_over_a_slow_network() -> None:
    async with relayed_heartbeats(delay_s=0.6) as (_, rtts_s):
        await until(lambda: len(rtts_s) > HEARTBEATS_IN_FLIGHT)
        assert min(rtts_s) > TRIAL_TIMEOUT_S


async def test_stalled_heartbeat_connection_is_replaced_without_waiting_for_a_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "SLOWEST_PEER_S", 3600.0)
    monkeypatch.setattr(grpc_heartbeats, "CLIENT_OPTIONS", [("grpc.use_local_subchannel_pool", 1)])
    async with relayed_heartbeats(delay_s=0.0) as (relay, rtts_s):
        await until(lambda: len(rtts_s) > 1)
        relay.stalled.update(relay.writers)
        rtts_s.clear()
        await until(lambda: len(rtts_s) > 2 * HEARTBEATS_IN_FLIGHT)
        assert len(relay.writers) > len(relay.stalled)
