"""Tests the direct TCP streams that bypass gRPC: authentication, connection reuse and fallback."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from pathlib import Path

import pytest

from node.base.errors import TargetFailed
from node.cluster.rpc.transport.grpc_transport import (
    GrpcConnection,
    GrpcServer,
    GrpcTransport,
)
from node.cluster.rpc.transport.tcp_streams import (
    FramedConnection,
    FrameKind,
    InboundTcpStream,
    TcpConnectionPool,
    TcpStreamListener,
)
from node.runtime.network.tls import CertificateStore
from tests.contract.echo_streams import echo, exchange
from tests.fakes.certificate_authority import CertAuthority

MIB = 1 << 20


async def reached(port: int, certificates: CertificateStore | None = None) -> GrpcConnection:
    connection = GrpcTransport(certificates).dial(f"127.0.0.1:{port}", "bulk")
    await connection.discover_tcp_listener()
    return connection


@pytest.mark.parametrize("secure", [False, True])
async def test_consecutive_streams_reuse_one_connection(secure: bool, tmp_path: Path) -> None:
    certificates = CertificateStore(CertAuthority(tmp_path).files()) if secure else None
    serving = set()  # the listener has one task per connection

    async def noted(kind: str, stream: InboundTcpStream) -> None:
        serving.add(asyncio.current_task())
        await echo(kind, stream)

    server = GrpcServer(noted, lambda beat: beat, certificates)
    connection = await reached(await server.start("127.0.0.1", 0), certificates)
    try:
        assert connection.tcp_pool.is_usable
        for size in (1, 3 * MIB, 5):
            message = bytes([size % 251]) * size
            assert await exchange(connection, message) == message
        assert len(serving) == 1
    finally:
        connection.close()
        await server.stop()


async def test_stream_requires_certificate_from_the_ca(tmp_path: Path) -> None:
    mine = CertificateStore(CertAuthority(tmp_path).files())
    stranger = CertificateStore(CertAuthority(tmp_path, "another").files("stranger"))
    server = GrpcServer(echo, lambda beat: beat, mine)
    port = await server.start("127.0.0.1", 0)
    connection = await reached(port, mine)
    place = server.listener.advertised_address
    try:
        for certificates in (stranger, None):
            other = GrpcTransport(certificates).dial(f"127.0.0.1:{port}", "bulk")
            with pytest.raises(TargetFailed):
                await other.tcp_pool.probe_listener(place)
            other.close()
        assert await exchange(connection, b"mine") == b"mine"
    finally:
        connection.close()
        await server.stop()


@pytest.mark.parametrize("port_use", ["closed", "another service"])
async def test_falls_back_to_grpc_if_advertised_port_is_not_the_peer(port_use: str) -> None:
    server = GrpcServer(echo, lambda beat: beat)
    bound = await server.start("127.0.0.1", 0)

    async def greet(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 ready\r\n" * 20)

    stranger = await asyncio.start_server(greet, "127.0.0.1", 0)
    port = stranger.sockets[0].getsockname()[1]
    if port_use == "closed":
        stranger.close()
    server.listener.advertised_address = (
        port.to_bytes(2, "big") + server.listener.advertised_address[2:]
    )
    connection = await reached(bound)
    try:
        assert not connection.tcp_pool.is_usable
        assert await exchange(connection, b"x" * MIB) == b"x" * MIB
    finally:
        connection.close()
        stranger.close()
        await server.stop()


async def test_invalid_opening_closes_the_connection() -> None:
    server = GrpcServer(echo, lambda beat: beat)
    connection = await reached(await server.start("127.0.0.1", 0))
    port = int.from_bytes(server.listener.advertised_address[:2], "big")
    try:
        for junk in (b"GET / HTTP/1.1\r\n\r\n", b"\x00\xff\xff\xff\xff", b"\x01\x00\x00\x00\x00"):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(junk)
            greeting = await reader.readexactly(21)
            with contextlib.suppress(ConnectionResetError):
                async with asyncio.timeout(20):
                    assert not await reader.read(), f"more than {greeting!r}"
            writer.close()
        assert await exchange(connection, b"still here") == b"still here"
    finally:
        connection.close()
        await server.stop()


async def test_close_of_an_idle_connection_is_detected() -> None:
    """This must hold even if its last frame arrived unrequested, or the next stream would get a closed connection."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        loop, lost = asyncio.get_running_loop(), asyncio.Event()
        _, pipe = await loop.create_connection(FramedConnection, *listening.getsockname())
        pipe.on_lost = lost.set
        pipe.get_buffer(-1)[:5] = bytes((FrameKind.END, 0, 0, 0, 0))
        pipe.buffer_updated(5)
        assert await pipe.receive() == (FrameKind.END, b"")
        listening.accept()[0].close()
        await asyncio.wait_for(lost.wait(), 10)
        assert pipe.lost


async def test_probe_connection_is_not_reused() -> None:
    """The listener closes it after a few seconds, possibly just as an upload starts on it."""
    greeting, received = bytes(16), asyncio.get_running_loop().create_future()

    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(bytes((FrameKind.DATA, 0, 0, 0, len(greeting))) + greeting)
        received.set_result(await reader.read())
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        lane = TcpConnectionPool("127.0.0.1")
        await lane.probe_listener(server.sockets[0].getsockname()[1].to_bytes(2, "big") + greeting)
        assert lane.is_usable
        assert await asyncio.wait_for(received, 10) == b""


async def test_streams_survive_certificate_renewal(tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    certificates = CertificateStore(authority.files())
    listener, lane = (
        TcpStreamListener(echo, certificates),
        TcpConnectionPool("127.0.0.1", certificates),
    )
    await listener.start("127.0.0.1")
    try:
        await lane.probe_listener(listener.advertised_address)
        certificates.bundle = CertificateStore(authority.files("renewed")).bundle
        await listener.reload_certificate()
        together = await asyncio.gather(exchange(lane, b"one"), exchange(lane, b"other"))
        assert together == [b"one", b"other"]
    finally:
        lane.close()
        await listener.stop()
