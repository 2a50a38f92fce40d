"""Relays the peer port's connections to the gRPC server, and limits what they send before they authenticate.

gRPC has one set of limits for all connections, and buffers messages before a handler sees them. It therefore listens
on a Unix socket, behind this relay (docs/decisions/0036). TLS passes through.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
from collections.abc import Callable

from node.base import limits
from node.cluster.rpc.transport.peer_acceptor import PeerAcceptor
from node.runtime.system.scheduling import resolve_if_pending

STRANGERS = 256  # unauthenticated connections of unknown hosts
UNAUTHENTICATED_BYTES = 32 * limits.KIB  # includes the TLS handshake with its certificate chain
UNAUTHENTICATED_CALLS = 4  # the heartbeats that a peer may have in flight

_BUFFER_BYTES = 256 * limits.KIB
_SCHEME = "unix-abstract:"
# HTTP/2: a preface, then frames that begin with length (u24), type (u8), flags (u8) and stream (u32).
_PREFACE_BYTES = 24
_FRAME_HEAD_BYTES = 9
_HEADERS = 1


class GrpcRelay:
    """Relays the connections of `acceptor` to the gRPC server that listens on `grpc_address`."""

    def __init__(self, *, has_tls: bool) -> None:
        name = _generate_socket_name()
        self.grpc_address = _SCHEME + name
        self.socket_path = "\0" + name
        self.acceptor = PeerAcceptor(self._serve, STRANGERS)
        self._has_tls = has_tls
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))
        self._lift_limits: dict[str, Callable[[], None]] = {}  # by gRPC's name for the caller
        self.caller_addresses: dict[str, str] = {}  # likewise

    def mark_authenticated(self, caller: str) -> None:
        """Lifts the limits of a connection. `caller` is the `peer()` of one of its calls."""
        if lift := self._lift_limits.pop(caller, None):
            lift()

    async def _serve(self, outer: socket.socket, on_authenticated: Callable[[], None]) -> None:
        with outer, contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as inner:
            timeout_ms = int(1000 * limits.SLOWEST_PEER_S)
            outer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            outer.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)
            name, address = _generate_socket_name(), outer.getpeername()[0]
            inner.setblocking(False)
            inner.bind("\0" + name)
            inner.connect(self.socket_path)  # a Unix socket connects or fails at once
            ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            # With TLS the calls cannot be counted, but they require a client certificate.
            allowance = Allowance(counts_calls=not self._has_tls)
            inward = _Pump(outer, inner, self._buffer, ended, allowance)
            outward = _Pump(inner, outer, self._buffer, ended, None)

            def lift_limits() -> None:
                on_authenticated()
                inward.remove_allowance()

            self._lift_limits[_SCHEME + name] = lift_limits
            self.caller_addresses[_SCHEME + name] = address
            try:
                await ended
            finally:
                self._lift_limits.pop(_SCHEME + name, None)
                del self.caller_addresses[_SCHEME + name]
                inward.stop()
                outward.stop()


def _generate_socket_name() -> str:
    return f"holdfast-{secrets.token_hex(12)}"


class Allowance:
    """Counts an unauthenticated connection's bytes and calls. A few bytes start a call, which costs far more."""

    def __init__(self, *, counts_calls: bool) -> None:
        self.bytes_left = UNAUTHENTICATED_BYTES
        self.calls_left = UNAUTHENTICATED_CALLS
        self._counts_calls = counts_calls
        self._head = b""  # the start of an incomplete frame header
        self._skip = _PREFACE_BYTES

    def spend(self, received: bytes | memoryview) -> None:
        self.bytes_left -= len(received)
        if not self._counts_calls:
            return
        data, at = self._head + received, self._skip
        while at + _FRAME_HEAD_BYTES <= len(data):
            self.calls_left -= data[at + 3] == _HEADERS
            at += _FRAME_HEAD_BYTES + int.from_bytes(data[at : at + 3], "big")
        self._head, self._skip = data[at:], max(0, at - len(data))


class _Pump:
    """Copies one direction of a connection, and resolves `ended` when it closes. It reads only while it can write."""

    def __init__(
        self,
        source: socket.socket,
        target: socket.socket,
        shared_buffer: memoryview,
        ended: asyncio.Future[None],
        allowance: Allowance | None,
    ) -> None:
        self._source = source
        self._target = target
        self._buffer = shared_buffer
        self._ended = ended
        self._allowance = allowance
        self._unsent = memoryview(b"")
        self._loop = ended.get_loop()
        self._loop.add_reader(source, self._read)

    def remove_allowance(self) -> None:
        self._allowance = None
        if not self._unsent and not self._ended.done():
            self._loop.add_reader(self._source, self._read)

    def stop(self) -> None:
        self._loop.remove_reader(self._source)
        self._loop.remove_writer(self._target)
        resolve_if_pending(self._ended)

    def _read(self) -> None:
        allowance = self._allowance
        room = len(self._buffer) if allowance is None else allowance.bytes_left
        if not room:
            self._loop.remove_reader(self._source)  # what it has sent may still authenticate it
            return
        try:
            data = self._buffer[: self._source.recv_into(self._buffer, room)]
        except BlockingIOError:
            return
        except OSError:
            self.stop()
            return
        if allowance is not None:
            allowance.spend(data)
        if not data or (allowance is not None and allowance.calls_left < 0):
            self.stop()
        elif unsent := self._send(data):
            self._unsent = memoryview(bytes(unsent))
            self._loop.remove_reader(self._source)
            self._loop.add_writer(self._target, self._flush)

    def _flush(self) -> None:
        self._unsent = self._send(self._unsent) or memoryview(b"")  # frees the copy
        if not self._unsent:
            self._loop.remove_writer(self._target)
            self._loop.add_reader(self._source, self._read)

    def _send(self, data: memoryview) -> memoryview:
        """Returns what was not sent."""
        try:
            return data[self._target.send(data) :]
        except BlockingIOError:
            return data
        except OSError:
            self.stop()
            return data
