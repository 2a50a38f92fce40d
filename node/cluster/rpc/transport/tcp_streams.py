"""Carries links and shard data between nodes over plain TCP, which needs a third to a quarter of gRPC's CPU time.

Each process of a node listens on a data port, and heartbeats list the ports to use (node.cluster.rpc.data_link). While
a port is unreachable, for example behind a firewall, data goes over gRPC.

A connection starts with the listener's random greeting, which identifies it. It then carries streams one at a time:
the caller sends an OPEN frame, and the connection is reusable once both sides have sent END. A side that fails
closes the connection; the listener sends its error first. Authentication (node.cluster.rpc.server) and TLS are as for
gRPC.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
import ssl
import weakref
from collections.abc import Awaitable, Callable

from node.base import limits
from node.base.errors import HoldfastError, TargetFailed
from node.cluster.rpc.transport.peer_acceptor import PeerAcceptor
from node.cluster.rpc.transport.tcp_frames import AcceptedConnection, FramedConnection, FrameKind
from node.runtime.network.event_loop import connect_to_any
from node.runtime.network.name_resolver import RESOLVER
from node.runtime.network.tls import CertificateBundle, CertificateStore

CONNECT_S = 2.0  # if connecting takes longer, later streams use gRPC
PROBE_INTERVAL_S = 30.0  # between attempts to reach a data port again
IDLE_S = 60.0  # the listener closes connections idle for this long
SPARE_S = 30.0  # callers reuse only younger connections, to avoid racing with that
SPARE = 8  # idle connections kept per peer
ACCEPTED = 4096  # limit for all peers; further connections are closed and use gRPC
# Unauthenticated connections of unknown hosts. Every worker has a port, and a TLS handshake can hold 400 KiB.
STRANGERS = 64
ENDING_S = 30.0  # for the caller to read what is still in transit and end the stream

_CALLS = "frames"  # the kind of stream that carries a link
_GREETING_BYTES = 16


def _payload_or_raise(kind: FrameKind, data: bytes) -> bytes | None:
    if kind is FrameKind.DATA:
        return data
    if kind is FrameKind.END:
        return None
    raise TargetFailed(bytes(data).decode("utf-8", "replace"))


# ---- the listening side -----------------------------------------------------------------------------
class InboundTcpStream:
    """A PeerStream that a peer opened. Aborting it also cancels its handler."""

    def __init__(self, pipe: AcceptedConnection) -> None:
        self.aborted = False
        self._pipe = pipe
        self._task = asyncio.current_task()
        self._ended = False

    def mark_authenticated(self) -> None:
        self._pipe.mark_authenticated()

    async def send(self, message: bytes | memoryview) -> None:
        await self._pipe.send(FrameKind.DATA, message)

    async def receive(self) -> bytes | None:
        if self._ended:
            return None
        message = _payload_or_raise(*await self._pipe.receive())
        self._ended = message is None
        return message

    async def half_close(self) -> None:
        """Does nothing: the stream ends when its handler returns."""

    def abort(self) -> None:
        if not self.aborted:
            self.aborted = True
            self._pipe.abort()
            if self._task is not None:
                self._task.cancel()


class TcpStreamListener:
    """Accepts TCP byte streams and runs `accept(kind, stream)` for each."""

    def __init__(
        self,
        accept: Callable[[str, InboundTcpStream], Awaitable[None]],
        certificates: CertificateStore | None = None,
    ) -> None:
        self._accept = accept
        self._certificates = certificates
        self._shown: CertificateBundle | None = None
        self._tls: ssl.SSLContext | None = None
        self._greeting = secrets.token_bytes(_GREETING_BYTES)
        self._acceptor = PeerAcceptor(self._serve_connection, STRANGERS)

    async def start(self, host: str, port: int = 0) -> int:
        """Starts listening and returns the bound port, or 0. Raises OSError if a given `port` is unavailable."""
        await self.reload_certificate()
        try:
            return await self._acceptor.start(host, port)
        except OSError:
            if port:
                raise
            return 0  # peers then use only gRPC

    async def reload_certificate(self) -> None:
        """Switches to renewed certificates, keeping the port and its connections."""
        if self._certificates is not None and self._certificates.bundle is not self._shown:
            bundle = self._certificates.bundle
            self._tls, self._shown = bundle.build_peer_tls_context(ssl.PROTOCOL_TLS_SERVER), bundle

    async def stop(self) -> None:
        await self._acceptor.stop()

    async def _serve_connection(
        self, connection: socket.socket, on_authenticated: Callable[[], None]
    ) -> None:
        if self._acceptor.connections > ACCEPTED:
            connection.close()
            return
        loop, pipe = asyncio.get_running_loop(), AcceptedConnection(on_authenticated)
        try:
            await loop.connect_accepted_socket(lambda: pipe, connection, ssl=self._tls)
            pipe.send_nowait(FrameKind.DATA, self._greeting)
            while True:
                async with asyncio.timeout(IDLE_S):
                    frame, kind = await pipe.receive()
                if frame is not FrameKind.OPEN:
                    return
                await self._serve_stream(pipe, bytes(kind).decode("ascii", "replace"))
        except HoldfastError, OSError:  # OSError: a timeout, or a failed TLS handshake
            return  # the stream's user has already seen the error
        finally:
            pipe.abort()

    async def _serve_stream(self, pipe: AcceptedConnection, kind: str) -> None:
        stream = InboundTcpStream(pipe)
        pipe.on_lost = stream.abort
        if kind == _CALLS:
            pipe.enable_keepalive()
        try:
            await self._accept(kind, stream)
        except HoldfastError as error:
            pipe.send_nowait(FrameKind.FAILED, f"{type(error).__name__}: {error}".encode())
            raise
        except asyncio.CancelledError:
            if not stream.aborted:
                raise
            raise TargetFailed("closed by the other side") from None
        finally:
            pipe.on_lost = None
        pipe.send_nowait(FrameKind.END)
        async with asyncio.timeout(ENDING_S):
            while await stream.receive() is not None:
                pass  # discard data that the handler did not read


# ---- the dialling side ------------------------------------------------------------------------------
class TcpDataConnection:
    """Implements DataConnection as a pool. The handshake on its first stream identifies the listener."""

    def __init__(self, host: str, port: int, certificates: CertificateStore | None = None) -> None:
        self._host = host
        self._port = port
        self._certificates = certificates
        self._is_usable = True
        self._greeting = b""
        self._spare: list[FramedConnection] = []
        self._pipes: weakref.WeakSet[FramedConnection] = weakref.WeakSet()
        self._probe: asyncio.Task[None] | None = None

    def check_usable(self) -> bool:
        if not self._is_usable and (self._probe is None or self._probe.done()):
            self._probe = asyncio.get_running_loop().create_task(self._probe_port())
        return self._is_usable

    async def _probe_port(self) -> None:
        with contextlib.suppress(TargetFailed):
            # Not pooled: the listener closes a connection that does not authenticate in time.
            (await self._connect(CONNECT_S)).abort()
            self._is_usable = True
        await asyncio.sleep(PROBE_INTERVAL_S)

    def open(self, kind: str) -> OutboundTcpStream:
        return OutboundTcpStream(self, kind)

    def close(self) -> None:
        if self._probe is not None:
            self._probe.cancel()
        self._is_usable = False
        for pipe in list(self._pipes):
            pipe.abort()

    async def acquire_connection(self) -> FramedConnection:
        now = asyncio.get_running_loop().time
        began = now()
        while self._spare:
            pipe = self._spare.pop()
            if not pipe.lost and pipe.spare_since > began - SPARE_S:
                return pipe
            pipe.abort()
        if not self._is_usable:
            raise TargetFailed(f"{self._host}:{self._port} is not connected")
        try:
            return await self._connect(limits.SLOWEST_PEER_S)
        except TargetFailed:
            self._is_usable = False  # use gRPC until the listener is found again
            raise
        finally:
            # The network is slow, or the transfer gave up on a port that a firewall now blocks.
            if now() - began >= CONNECT_S:
                self._is_usable = False

    def release_connection(self, pipe: FramedConnection) -> None:
        if self._is_usable and len(self._spare) < SPARE:
            pipe.spare_since = asyncio.get_running_loop().time()
            self._spare.append(pipe)
        else:
            pipe.abort()

    async def _connect(self, timeout_s: float) -> FramedConnection:
        context = None
        if self._certificates is not None:
            context = self._certificates.bundle.build_peer_tls_context(ssl.PROTOCOL_TLS_CLIENT)
        pipe = FramedConnection()
        try:
            async with asyncio.timeout(timeout_s):
                addresses = await RESOLVER.resolve_peer(self._host)
                await connect_to_any(lambda: pipe, self._host, addresses, self._port, ssl=context)
                _, greeting = await pipe.receive()
            self._greeting = self._greeting or greeting
            if greeting != self._greeting:
                raise TargetFailed(f"{self._host}:{self._port} is not the expected peer")
        except (OSError, TimeoutError) as error:
            pipe.abort()
            raise TargetFailed(f"{self._host}:{self._port}: {str(error) or 'timed out'}") from error
        except BaseException:
            pipe.abort()
            raise
        self._pipes.add(pipe)
        return pipe


class OutboundTcpStream:
    """A PeerStream to a peer. Its connection returns to the pool once both sides have ended it."""

    def __init__(self, lane: TcpDataConnection, kind: str) -> None:
        self._lane = lane
        self._kind = kind
        self._pipe: FramedConnection | None = None
        self._over = False  # aborted, or the connection was returned
        self._ended = False
        self._ahead: list[bytes | None] = []

    async def send(self, message: bytes | memoryview) -> None:
        if self._pipe is None:
            self._pipe = await self._lane.acquire_connection()
            if self._over:
                self._pipe.abort()
            else:
                self._pipe.send_nowait(FrameKind.OPEN, self._kind.encode())
                if self._kind == _CALLS:
                    self._pipe.enable_keepalive()
        await self._require_connection().send(FrameKind.DATA, message)

    async def receive(self) -> bytes | None:
        if self._ahead:
            return self._ahead.pop()
        message = _payload_or_raise(*await self._require_connection().receive())
        if message is not None and self._ended:
            # Usually the last message. Read ahead so that the connection is freed early.
            self._ahead.append(_payload_or_raise(*await self._require_connection().receive()))
        if message is None or self._ahead == [None]:
            self._release_connection()
        return message

    async def half_close(self) -> None:
        if not self._ended:
            self._ended = True
            self._require_connection().send_nowait(FrameKind.END)

    def abort(self) -> None:
        if not self._over:
            self._over = True
            if self._pipe is not None:
                self._pipe.abort()

    def _require_connection(self) -> FramedConnection:
        if self._pipe is None or self._over:
            raise TargetFailed("stream aborted")
        return self._pipe

    def _release_connection(self) -> None:
        pipe = self._require_connection()
        if not self._ended:
            self._ended = True
            pipe.send_nowait(FrameKind.END)
        self._over = True
        self._lane.release_connection(pipe)
