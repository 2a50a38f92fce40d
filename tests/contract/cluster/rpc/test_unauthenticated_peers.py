"""What a caller gets from the peer port and a data port before it authenticates, and that peers still get through."""

import asyncio
import contextlib

import grpc
import pytest

from erasure.geometry import MAX_SET_DRIVES
from erasure.stripe import HEADER_BYTES
from node.base.limits import MIB
from node.cluster.quorum import messages
from node.cluster.rpc.methods import Lane
from node.cluster.rpc.transport import grpc_heartbeats, grpc_relay, peer_acceptor, tcp_streams
from node.cluster.rpc.transport.grpc_transport import BEAT, CLIENT_OPTIONS, GrpcServer
from node.runtime.network.tls import CertificateStore
from tests.contract.wire_harness import (
    ListeningPeer,
    deadline_in,
    open_client,
    serve_peer,
    use_direct_streams,
)
from tests.fakes.certificate_authority import CertAuthority
from tests.fakes.waiting import until

LIMIT = 8
ROWS = ((bytes(16), bytes(HEADER_BYTES)),) * MAX_SET_DRIVES
LARGEST_HEADER = messages.encode(messages.ShardWriteHeader(bytes(16), 1 << 40, 14, MIB, ROWS))


class Stranger(asyncio.Protocol):
    is_closed = False

    def connection_lost(self, _error):
        self.is_closed = True


@pytest.fixture
async def connect(monkeypatch):
    monkeypatch.setattr(grpc_relay, "STRANGERS", LIMIT)
    monkeypatch.setattr(tcp_streams, "STRANGERS", LIMIT)
    monkeypatch.setattr(peer_acceptor, "AUTHENTICATION_S", 600)

    async def connect(port, source="127.0.0.2"):
        transport, stranger = await asyncio.get_running_loop().create_connection(
            Stranger, "127.0.0.1", port, local_addr=(source, 0)
        )
        held.callback(transport.abort)
        return stranger

    with contextlib.ExitStack() as held:
        yield connect


@pytest.fixture
async def callee():
    async def count(_context, _header, data):
        return b"%d" % sum([len(message) async for message in data])

    async with serve_peer(ListeningPeer(upload=count)) as callee:
        yield callee


async def check_upload(peers, callee, size=MIB):
    transfer = await peers.open_upload(callee.name, LARGEST_HEADER, deadline=deadline_in(60))
    await transfer.send(bytes(size))
    assert int(await transfer.finish()) == size


@pytest.mark.parametrize("secure", [False, True])
@pytest.mark.parametrize("which", ["peer", "data"])
async def test_host_with_the_most_connections_loses_its_oldest(connect, which, secure, tmp_path):
    certificates = CertificateStore(CertAuthority(tmp_path).files()) if secure else None
    server = GrpcServer(None, None, certificates)
    port = {"peer": await server.start("127.0.0.1", 0), "data": server.data_port}[which]
    try:
        other = await connect(port, "127.0.0.3")
        many = [await connect(port) for _ in range(4 * LIMIT)]
        await until(lambda: all(each.is_closed for each in many[: 1 - LIMIT]), 10)
        assert not any(each.is_closed for each in (other, *many[1 - LIMIT :]))
    finally:
        await server.stop()


@pytest.mark.parametrize("source", ["127.0.0.1", "127.0.0.2"])
async def test_peer_connects_while_strangers_fill_both_ports(connect, callee, source):
    for port in (callee.port, callee.server.data_port) * 2 * LIMIT:
        await connect(port, source)
    async with open_client(callee.name) as peers:
        await check_upload(peers, callee)
        await use_direct_streams(peers, callee)
        await check_upload(peers, callee)


async def test_host_of_a_peer_has_a_higher_limit(connect, callee, monkeypatch):
    monkeypatch.setattr(peer_acceptor, "MAX_PER_PEER_HOST", 8 * LIMIT)
    async with open_client(callee.name) as peers:
        await use_direct_streams(peers, callee)
        await check_upload(peers, callee)
        await asyncio.gather(*(check_upload(peers, callee, 1) for _ in range(8 * LIMIT)))
        first, *kept = [await connect(callee.port, "127.0.0.1") for _ in range(8 * LIMIT + 1)]
        await until(lambda: first.is_closed, 10)
        assert not any(each.is_closed for each in kept)


async def test_only_unauthenticated_connections_time_out(connect, callee, monkeypatch):
    monkeypatch.setattr(peer_acceptor, "AUTHENTICATION_S", 2)
    async with open_client(callee.name) as peers:
        session = peers.links[callee.name, Lane.BULK].session
        strangers = [await connect(port) for port in (callee.port, callee.server.data_port)]
        await until(lambda: all(each.is_closed for each in strangers), 10)
        await check_upload(peers, callee)
        assert peers.links[callee.name, Lane.BULK].session is session


async def test_valid_heartbeat_lifts_the_limits_but_nothing_is_decompressed():
    assert grpc_heartbeats.HEARTBEATS_IN_FLIGHT <= grpc_relay.UNAUTHENTICATED_CALLS
    server = GrpcServer(None, lambda beat: b"%d" % len(beat))
    port = await server.start("127.0.0.1", 0)
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", CLIENT_OPTIONS) as channel:
            beat = channel.unary_unary(BEAT)
            for size in (1, *[MIB] * 2 * grpc_relay.UNAUTHENTICATED_CALLS):
                assert int(await beat(bytes(size), timeout=30)) == size
            for algorithm in (grpc.Compression.Gzip, grpc.Compression.Deflate):
                assert int(await beat(bytes(MIB), compression=algorithm, timeout=30)) < MIB // 100
    finally:
        await server.stop()
