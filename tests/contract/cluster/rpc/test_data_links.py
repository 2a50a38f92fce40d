"""Tests, over real sockets, that calls and transfers prefer a peer's data port and never depend on it."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest
from structlog.testing import capture_logs

from node.base.errors import TargetFailed
from node.cluster.rpc import link
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import PeerServer
from node.cluster.rpc.transport.tcp_streams import TcpStreamListener
from tests.contract.wire_harness import (
    CLOCK,
    RNG,
    ListeningPeer,
    deadline_in,
    open_client,
    serve_peer,
)
from tests.fakes.waiting import until


def build_handlers(name, notified):
    """Returns handlers that respond with the name of their process."""

    def notify(_context, payload):
        notified.append((name, bytes(payload)))
        return b""

    async def download(_context, _header):
        yield name

    handlers = {
        RpcMethod.COMMIT: lambda _context, payload: name + payload,
        RpcMethod.INFO: lambda *_: name,
        RpcMethod.PREPARE: lambda *_: asyncio.get_running_loop().create_future(),
        RpcMethod.FINISH: notify,
    }
    return {"handlers": handlers, "download": download}


class Pair:
    """A caller, and a peer with a main process and one worker."""

    def __init__(self, peers, main, notified):
        self.peers, self.main, self.name, self.notified = peers, main, main.name, notified
        self.worker = TcpStreamListener(None)

    async def start_worker(self, port=0):
        server = PeerServer(
            me=self.main.inbound.me, peers=self.main.callers, incarnations=self.main.incarnations, clock=CLOCK, rng=RNG,
            upload=None, **build_handlers(b"worker", self.notified),
        )  # fmt: skip
        self.worker = TcpStreamListener(server.accept)
        port = await self.worker.start("127.0.0.1", port)
        self.peers.set_data_ports(self.name, [port])
        await self.wait_for_data_links(usable=True)
        return port

    async def wait_for_data_links(self, *, usable):
        await until(
            lambda: all(each.is_usable is usable for each in self.peers.data_links.values())
        )

    def call(self, method, payload=b""):
        return self.peers.call(self.name, method, payload, deadline=deadline_in(30))

    async def find_servers(self):
        """Returns the processes that serve a commit and a download."""
        download = self.peers.open_download(self.name, b"", deadline=deadline_in(30))
        return {await self.call(RpcMethod.COMMIT), *[bytes(data) async for data in download]}


@contextlib.asynccontextmanager
async def open_pair(**options):
    notified = []
    callee = ListeningPeer(**build_handlers(b"main", notified))
    async with serve_peer(callee), open_client(callee.name, **options) as peers:
        pair = Pair(peers, callee, notified)
        try:
            yield pair
        finally:
            await pair.worker.stop()


async def test_data_goes_to_the_worker_while_its_port_is_listed():
    async with open_pair() as pair:
        assert await pair.find_servers() == {b"main"}
        port = await pair.start_worker()
        assert await pair.find_servers() == {b"worker"}
        assert await pair.call(RpcMethod.INFO) == b"main"
        payloads = [RNG.bytes(size) for size in (1, 20_000, 600_000, 3_000_000) * 3]
        replies = await asyncio.gather(*(pair.call(RpcMethod.COMMIT, each) for each in payloads))
        assert replies == [b"worker" + each for each in payloads]
        for ports, server in (([0], b"main"), ([port], b"worker"), ([], b"main")):
            pair.peers.set_data_ports(pair.name, ports)
            assert await pair.find_servers() == {server}


@pytest.mark.parametrize(("index", "server"), [(0, b"main"), (1, b"worker")])
async def test_only_a_main_process_uses_the_data_port_of_a_main_process(index, server):
    async with open_pair(worker=(index, 2)) as pair:
        port = await pair.start_worker()
        pair.peers.set_data_ports(pair.name, [port], pair.main.server.data_port)
        await pair.wait_for_data_links(usable=True)
        assert await pair.find_servers() == {server}


@pytest.mark.parametrize("is_fixed", [True, False], ids=["same port", "new port"])
async def test_the_main_process_stands_in_for_an_exited_worker(is_fixed):
    async with open_pair() as pair:
        port = await pair.start_worker()
        in_flight = [pair.call(RpcMethod.PREPARE) for _ in range(40)]
        pair.peers.send_one_way(pair.name, RpcMethod.FINISH, b"unlock")
        await pair.worker.stop()
        errors = await asyncio.gather(*in_flight, return_exceptions=True)
        assert all(isinstance(error, TargetFailed) for error in errors)
        await until(lambda: (b"main", b"unlock") in pair.notified)
        await pair.wait_for_data_links(usable=False)
        assert await pair.find_servers() == {b"main"}, "the circuit breaker must be closed"
        assert not pair.peers.link_failures()
        await pair.start_worker(port if is_fixed else 0)
        assert await pair.find_servers() == {b"worker"}


async def test_no_call_waits_for_a_silent_port_and_the_log_names_it_once(monkeypatch):
    async with open_pair() as pair:
        monkeypatch.setattr(link, "BACKOFF_FIRST_S", 0.0001)
        monkeypatch.setitem(link.CONNECT_S, "fast", 0.02)
        with socket.create_server(("127.0.0.1", 0)) as silent, capture_logs() as lines:
            port = silent.getsockname()[1]
            pair.peers.set_data_ports(pair.name, [port])
            while pair.peers.data_links[pair.name, "fast"].failures < 10:
                assert await pair.find_servers() == {b"main"}
        assert [line["port"] for line in lines if line["log_level"] == "warning"] == [port]
