"""Tests the direct TCP streams that bypass gRPC: authentication, connection reuse and fallback."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from pathlib import Path

import pytest

from node.base.errors import TargetFailed
from node.cluster.rpc.transport.grpc_transport import GrpcServer
from node.cluster.rpc.transport.tcp_streams import (
    FramedConnection,
    FrameKind,
    InboundTcpStream,
    TcpDataConnection,
    TcpStreamListener,
)
from node.runtime.network.tls import CertificateStore
from tests.contract.echo_streams import echo, exchange
from tests.fakes.certificate_authority import CertAuthority
from tests.fakes.waiting import until

MIB = 1 << 20


async def listen_and_dial(
    server: GrpcServer, certificates: CertificateStore | None = None
) -> TcpDataConnection:
    await server.start("127.0.0.1", 0)
    return TcpDataConnection("127.0.0.1", server.data_port, certificates)


@pytest.mark.parametrize("secure", [False, True])
async def test_consecutive_streams_reuse_one_connection(secure: bool, tmp_path: Path) -> None:
    certificates = CertificateStore(CertAuthority(tmp_path).files()) if secure else None
    serving = set()  # the listener has one task per connection

    async def noted(kind: str, stream: InboundTcpStream) -> None:
        serving.add(asyncio.current_task())
        await echo(kind, stream)

    server = GrpcServer(noted, lambda beat: beat, certificates)
    connection = await listen_and_dial(server, certificates)
    try:
        for size in (1, 3 * MIB, 5):
            message = bytes([size % 251]) * size
            assert await exchange(connection, message) == message
        assert len(serving) == 1
    finally:
        connection.close()
        await server.stop()


async def test_stream_requires_certificate_from_the_ca(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("node.base.limits.SLOWEST_PEER_S", 3)  # without TLS, no greeting arrives
    mine = CertificateStore(CertAuthority(tmp_path).files())
    stranger = CertificateStore(CertAuthority(tmp_path, "another").files("stranger"))
    server = GrpcServer(echo, lambda beat: beat, mine)
    connection = await listen_and_dial(server, mine)
    try:
        for certificates in (stranger, None):
            other = TcpDataConnection("127.0.0.1", server.data_port, certificates)
            with pytest.raises(TargetFailed):
                await exchange(other, b"theirs")
            other.close()
        assert await exchange(connection, b"mine") == b"mine"
    finally:
        connection.close()
        await server.stop()


@pytest.mark.parametrize("port_use", ["closed", "another service"])
async def test_port_that_is_not_the_peer_is_not_used(port_use: str) -> None:
    async def greet(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 ready\r\n" * 20)
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as stranger:
        connection = TcpDataConnection(*stranger.sockets[0].getsockname())
        if port_use == "closed":
            stranger.close()
        with pytest.raises(TargetFailed):
            await exchange(connection, b"x")
        assert not connection.check_usable()
        connection.close()


async def test_invalid_opening_closes_the_connection() -> None:
    server = GrpcServer(echo, lambda beat: beat)
    connection = await listen_and_dial(server)
    port = server.data_port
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

    port = socket.socket()
    port.bind(("127.0.0.1", 0))
    lane = TcpDataConnection(*port.getsockname())
    with pytest.raises(TargetFailed):
        await lane.acquire_connection()
    async with await asyncio.start_server(greet, sock=port):
        await until(lane.check_usable)
        assert await asyncio.wait_for(received, 10) == b""
        lane.close()


async def test_streams_survive_certificate_renewal(tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    certificates = CertificateStore(authority.files())
    listener = TcpStreamListener(echo, certificates)
    lane = TcpDataConnection("127.0.0.1", await listener.start("127.0.0.1"), certificates)
    try:
        assert await exchange(lane, b"before") == b"before"
        certificates.bundle = CertificateStore(authority.files("renewed")).bundle
        await listener.reload_certificate()
        together = await asyncio.gather(exchange(lane, b"one"), exchange(lane, b"other"))
        assert together == [b"one", b"other"]
    finally:
        lane.close()
        await listener.stop()
