"""Uploads and downloads between nodes over plain TCP: the bytes of shards, past gRPC.

gRPC takes three to four times the CPU for the same bytes. So a node listens on one more port, which the system
chooses, and names it to peers that ask for it over gRPC. Where a peer does not know the question, or its port cannot
be reached, as behind a firewall, bytes go by gRPC, and no transfer waits for that to be found out.

    frame := kind (u8) length (u32, big endian) that many bytes

A connection begins with the listener's greeting, by which a caller knows whom it has reached. It carries any number
of streams, one after the other: the caller opens one with a frame that names its kind, and when both sides have ended
it, the next may follow. A side that fails closes the connection, the listener after it has said why. Who may open a
stream is for node.peer_api.inbound to judge, as with gRPC; with certificates for peers it is TLS, as there.
"""

from __future__ import annotations

import asyncio
import enum
import secrets
import socket
import ssl
import struct
import weakref
from collections import deque
from collections.abc import Awaitable, Callable
from typing import cast

from node import limits
from node.errors import HoldfastError, TargetFailed
from node.runtime.buffers import uncleared
from node.runtime.tls import CertificateBundle, Certificates, as_file

CONNECT_S = 2.0
OPENING_S = 3.0  # what a new connection gets to say what it wants
IDLE_S = 60.0  # a listener closes what was not used for so long,
SPARE_S = 30.0  # and a caller uses nothing that may be closed just then
SPARE = 8  # idle connections to a peer
ACCEPTED = 4096  # connections of all peers together; one more is closed, and its bytes go by gRPC
STOP_S = 1.0  # for handlers that are called off when the node stops
ENDING_S = 5.0  # what a caller gets to end a stream that its listener has ended

_HEAD = struct.Struct(">BI")
_PORT_BYTES = 2
_GREETING_BYTES = 16


class Frame(enum.IntEnum):
    DATA = 0
    END = 1
    FAILED = 2  # says why
    OPEN = 3  # says the kind of the stream


_KINDS = frozenset(map(int, Frame))


class Pipe(asyncio.BufferedProtocol):
    """Frames over one connection. One reader and one writer at a time."""

    def __init__(self, made: Callable[[Pipe], None] | None = None) -> None:
        self.lost = False
        self.on_lost: Callable[[], None] | None = None  # where nobody waits who could be told
        self.spare_since = 0.0
        self._made = made
        self._transport: asyncio.Transport | None = None
        self._head = memoryview(bytearray(_HEAD.size))
        self._kind = Frame.DATA
        self._body: bytearray | memoryview | None = None  # None: a head is being received
        self._room = self._head
        self._got = 0
        self._frames: deque[tuple[Frame, bytes]] = deque()
        self._full = self._paused = False
        self._writer: asyncio.Future[None] | None = None
        self._reader: asyncio.Future[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]
        assert self._transport is not None
        # Full as soon as anything is left to send. TLS is full at its limit already, not beyond it.
        limit = 0 if transport.get_extra_info("sslcontext") is None else 1
        self._transport.set_write_buffer_limits(high=limit, low=0)
        connection = transport.get_extra_info("socket")
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Else what the system holds for a slow reader grows with the speed of the line.
        ahead = limits.PEER_STREAM_AHEAD_BYTES
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, ahead)
        if self._made is not None:
            self._made(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        waiting = [each for each in (self._reader, self._writer) if each and not each.done()]
        for each in waiting:
            each.set_exception(TargetFailed("the connection was lost"))
        if not waiting and self.on_lost is not None:
            self.on_lost()

    def abort(self) -> None:
        self.lost = True
        if self._transport is not None:
            self._transport.abort()

    # ---- out -----------------------------------------------------------------------------------------
    async def send(self, kind: Frame, data: bytes | memoryview = b"") -> None:
        """Returns when the system has taken all of it."""
        self.put(kind, data)
        if self._full:
            self._writer = asyncio.get_running_loop().create_future()
            try:
                await self._writer
            except BaseException:
                self.abort()  # a part of the frame is on its way
                raise
            finally:
                self._writer = None

    def put(self, kind: Frame, data: bytes | memoryview = b"") -> None:
        """The same for a few bytes, without waiting."""
        if self.lost or self._transport is None:
            raise TargetFailed("the connection was lost")
        self._transport.writelines((_HEAD.pack(kind, len(data)), data))

    def pause_writing(self) -> None:
        self._full = True

    def resume_writing(self) -> None:
        self._full = False
        _wake(self._writer)

    # ---- in ------------------------------------------------------------------------------------------
    async def receive(self) -> tuple[Frame, bytes]:
        while not self._frames:
            if self.lost or self._transport is None:
                raise TargetFailed("the connection was lost")
            self._reader = asyncio.get_running_loop().create_future()
            try:
                await self._reader
            finally:
                self._reader = None
        frame = self._frames.popleft()
        # Also where nobody asks for more: only a connection that is read is seen to be closed.
        if self._paused and not self._frames and not self.lost and self._transport is not None:
            self._paused = False
            self._transport.resume_reading()
        return frame

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._room[self._got :]

    def buffer_updated(self, nbytes: int) -> None:
        self._got += nbytes
        if self._got < len(self._room):
            return
        self._got = 0
        if self._body is None:
            kind, length = _HEAD.unpack(self._head)
            if kind not in _KINDS or length > limits.PEER_MAX_MESSAGE_BYTES:
                self.abort()
                return
            self._kind, self._body = Frame(kind), uncleared(length)
            if length:
                self._room = memoryview(self._body)
                return
        self._frames.append((self._kind, cast(bytes, self._body)))  # nobody changes it any more
        self._body, self._room = None, self._head
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
        elif not self._paused and self._transport is not None:
            self._paused = True  # so much ahead, and no more
            self._transport.pause_reading()


def _wake(waiting: asyncio.Future[None] | None) -> None:
    if waiting is not None and not waiting.done():
        waiting.set_result(None)


def _message(kind: Frame, data: bytes) -> bytes | None:
    if kind is Frame.DATA:
        return data
    if kind is Frame.END:
        return None
    raise TargetFailed(bytes(data).decode("utf-8", "replace"))


def _context(material: CertificateBundle, protocol: ssl._SSLMethod) -> ssl.SSLContext:
    """Both sides show a certificate and ask for one of the same CA."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    with as_file(material.certificate) as certificate, as_file(material.key) as key:
        context.load_cert_chain(certificate, key)
    with as_file(material.ca) as authority:
        context.load_verify_locations(authority)
    return context


# ---- the listening side -----------------------------------------------------------------------------
class AcceptedStream:
    """node.runtime.ports.WireStream that a peer opened. An abort ends its handler, too."""

    def __init__(self, pipe: Pipe) -> None:
        self.aborted = False
        self._pipe = pipe
        self._task = asyncio.current_task()
        self._ended = False

    async def send(self, message: bytes | memoryview) -> None:
        await self._pipe.send(Frame.DATA, message)

    async def receive(self) -> bytes | None:
        if self._ended:
            return None
        message = _message(*await self._pipe.receive())
        self._ended = message is None
        return message

    async def end(self) -> None:
        """The stream ends when its handler returns."""

    def abort(self) -> None:
        if not self.aborted:
            self.aborted = True
            self._pipe.abort()
            if self._task is not None:
                self._task.cancel()


class Listener:
    """`accept(kind, stream)` runs for each stream, as for those of gRPC."""

    def __init__(
        self,
        accept: Callable[[str, AcceptedStream], Awaitable[None]],
        certificates: Certificates | None = None,
    ) -> None:
        self._accept = accept
        self._certificates = certificates
        self._shown: CertificateBundle | None = None
        self._socket: socket.socket | None = None
        self._greeting = secrets.token_bytes(_GREETING_BYTES)
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.place = b""  # what peers are told: port and greeting

    async def start(self, host: str) -> None:
        """Where no port can be had, peers use gRPC."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            self._socket = socket.create_server(
                (host, 0),
                family=family,
                dualstack_ipv6=host == "::" and socket.has_dualstack_ipv6(),
            )
        except OSError:
            return
        await self._listen(self._socket)
        self.place = self._socket.getsockname()[1].to_bytes(_PORT_BYTES, "big") + self._greeting

    async def renew(self) -> None:
        """Shows the certificates as they are. The port stays, since peers know it, and so do its connections."""
        changed = self._certificates is not None and self._certificates.material is not self._shown
        if changed and self._socket is not None:
            await self._listen(self._socket)

    async def _listen(self, listening: socket.socket) -> None:
        material = None if self._certificates is None else self._certificates.material
        context = None if material is None else _context(material, ssl.PROTOCOL_TLS_SERVER)
        server = await asyncio.get_running_loop().create_server(
            lambda: Pipe(self._made), sock=listening.dup(), ssl=context
        )
        if self._server is not None:
            self._server.close()
        self._server, self._shown = server, material

    async def stop(self) -> None:
        self.place = b""
        for listening in (self._server, self._socket):
            if listening is not None:
                listening.close()
        self._server = self._socket = None
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_S)

    def _made(self, pipe: Pipe) -> None:
        if len(self._tasks) >= ACCEPTED:
            pipe.abort()
            return
        task = asyncio.get_running_loop().create_task(self._serve(pipe))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, pipe: Pipe) -> None:
        timeout_s = OPENING_S
        try:
            pipe.put(Frame.DATA, self._greeting)
            while True:
                async with asyncio.timeout(timeout_s):
                    frame, kind = await pipe.receive()
                if frame is not Frame.OPEN:
                    return
                await self._one(pipe, bytes(kind).decode("ascii", "replace"))
                timeout_s = IDLE_S
        except (HoldfastError, TimeoutError):
            return  # whoever used it has noticed
        finally:
            pipe.abort()

    async def _one(self, pipe: Pipe, kind: str) -> None:
        stream = AcceptedStream(pipe)
        pipe.on_lost = stream.abort
        try:
            await self._accept(kind, stream)
        except HoldfastError as error:
            pipe.put(Frame.FAILED, f"{type(error).__name__}: {error}".encode())
            raise
        except asyncio.CancelledError:
            if not stream.aborted:
                raise
            raise TargetFailed("closed by the other side") from None
        finally:
            pipe.on_lost = None
        pipe.put(Frame.END)
        async with asyncio.timeout(ENDING_S):
            while await stream.receive() is not None:
                pass  # it was on its way to a handler that had enough


# ---- the dialling side ------------------------------------------------------------------------------
class ByteLane:
    """The connections to one peer's listener."""

    def __init__(self, host: str, certificates: Certificates | None = None) -> None:
        self._host = host
        self._certificates = certificates
        self._port = 0
        self._greeting = b""
        self._spare: list[Pipe] = []
        self._pipes: weakref.WeakSet[Pipe] = weakref.WeakSet()

    @property
    def is_usable(self) -> bool:
        return self._port != 0

    async def find(self, place: bytes) -> None:
        """From now on there is a way to the listener at this place; TargetFailed: there is none."""
        port, self._greeting = int.from_bytes(place[:_PORT_BYTES], "big"), place[_PORT_BYTES:]
        if port:
            # No spare: the listener closes a connection on which no stream begins within OPENING_S.
            (await self._connect(port)).abort()
            self._port = port

    def open(self, kind: str) -> OpenedStream:
        return OpenedStream(self, kind)

    def close(self) -> None:
        self._port = 0
        for pipe in list(self._pipes):
            pipe.abort()

    async def take(self) -> Pipe:
        """A connection without a stream."""
        since = asyncio.get_running_loop().time() - SPARE_S
        while self._spare:
            pipe = self._spare.pop()
            if not pipe.lost and pipe.spare_since > since:
                return pipe
            pipe.abort()
        try:
            return await self._connect(self._port)
        except TargetFailed:
            self._port = 0  # bytes go by gRPC until it is found again
            raise

    def give_back(self, pipe: Pipe) -> None:
        if self.is_usable and len(self._spare) < SPARE:
            pipe.spare_since = asyncio.get_running_loop().time()
            self._spare.append(pipe)
        else:
            pipe.abort()

    async def _connect(self, port: int) -> Pipe:
        context = None
        if self._certificates is not None:
            context = _context(self._certificates.material, ssl.PROTOCOL_TLS_CLIENT)
        pipe = Pipe()
        try:
            async with asyncio.timeout(CONNECT_S):
                await asyncio.get_running_loop().create_connection(
                    lambda: pipe, self._host, port, ssl=context
                )
                _, greeting = await pipe.receive()
            if greeting != self._greeting:
                raise TargetFailed(f"{self._host}:{port} is not the peer")
        except (OSError, TimeoutError) as error:
            pipe.abort()
            raise TargetFailed(f"{self._host}:{port}: {error or 'no answer in time'}") from error
        except BaseException:
            pipe.abort()
            raise
        self._pipes.add(pipe)
        return pipe


class OpenedStream:
    """node.runtime.ports.WireStream to a peer. Its connection is used again when both sides have ended it."""

    def __init__(self, lane: ByteLane, kind: str) -> None:
        self._lane = lane
        self._kind = kind
        self._pipe: Pipe | None = None
        self._over = False  # broken, or its connection given back
        self._ended = False
        self._ahead: list[bytes | None] = []

    async def send(self, message: bytes | memoryview) -> None:
        if self._pipe is None:
            self._pipe = await self._lane.take()
            if self._over:
                self._pipe.abort()
            else:
                self._pipe.put(Frame.OPEN, self._kind.encode())
        await self._usable().send(Frame.DATA, message)

    async def receive(self) -> bytes | None:
        if self._ahead:
            return self._ahead.pop()
        message = _message(*await self._usable().receive())
        if message is not None and self._ended:
            # The last one, as a rule: the connection is free as soon as that is known.
            self._ahead.append(_message(*await self._usable().receive()))
        if message is None or self._ahead == [None]:
            self._give_back()
        return message

    async def end(self) -> None:
        if not self._ended:
            self._ended = True
            self._usable().put(Frame.END)

    def abort(self) -> None:
        if not self._over:
            self._over = True
            if self._pipe is not None:
                self._pipe.abort()

    def _usable(self) -> Pipe:
        if self._pipe is None or self._over:
            raise TargetFailed("stream aborted")
        return self._pipe

    def _give_back(self) -> None:
        pipe = self._usable()
        if not self._ended:
            self._ended = True
            pipe.put(Frame.END)
        self._over = True
        self._lane.give_back(pipe)
