"""Defines the interfaces to the clock, randomness, threads, drives and network, which simulation tests replace."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from node.base.errors import HoldfastError


class Clock(Protocol):
    def monotonic(self) -> float:
        """Returns monotonic seconds. Deadlines are values of this clock."""
        ...

    def now(self) -> float:
        """Returns Unix time. Use it for Last-Modified and signatures, never for ordering."""
        ...

    async def sleep(self, seconds: float) -> None: ...


class Rng(Protocol):
    def bytes(self, count: int, /) -> bytes:
        """Returns cryptographically secure random bytes."""
        ...

    def uniform(self, low: float, high: float) -> float: ...

    def choice[T](self, items: Sequence[T]) -> T: ...


class CpuExecutor(Protocol):
    async def run[T](self, work: Callable[..., T], *arguments: object) -> T:
        """Runs CPU-heavy work that releases the GIL in a thread."""
        ...


class Drive(Protocol):
    """One local drive, which takes encoded drive operations and returns encoded replies."""

    def submit(self, frame: bytes) -> asyncio.Future[bytes]:
        """Queues an operation, prefixed with the 16-byte id of the drive.

        The future fails with TargetFailed if the drive process has exited. It has no timeout (the guard adds one),
        and cancelling it only discards the reply.
        """
        ...

    def send(self, frame: bytes, on_reply: Callable[[bytes | HoldfastError], None]) -> None:
        """Like `submit`, but calls `on_reply` once with the reply or error.

        The callback may run before `send` returns, and must not raise.
        """
        ...


class PeerStream(Protocol):
    """An ordered two-way stream of messages up to PEER_MAX_MESSAGE_BYTES, for one reader and one writer.

    `send` and `receive` raise TargetFailed once the stream is broken or aborted. Cancelling either may break it.
    """

    async def send(self, message: bytes | memoryview) -> None:
        """Sends a message and waits, without a timeout, for flow control. Its buffer may then be reused."""
        ...

    async def receive(self) -> bytes | None:
        """Returns the next message, or None at the end of the stream.

        On the listening side, None may also mean that the caller disconnected, so a protocol may need an end
        marker.
        """
        ...

    async def half_close(self) -> None:
        """Half-closes the stream from the dialling side, which may still receive."""
        ...

    def abort(self) -> None:
        """Breaks the stream in both directions. Safe to call at any time and repeatedly."""
        ...


class InboundPeerStream(PeerStream, Protocol):
    """A stream that a caller opened. Its connection is limited in bytes and time until the caller authenticates."""

    def mark_authenticated(self) -> None: ...


class PeerConnection(Protocol):
    """One connection to one peer. If it breaks, so do all its streams."""

    def open(self, kind: str) -> PeerStream:
        """Opens a frames, upload or download stream without blocking. Errors appear on first use."""
        ...

    def close(self) -> None:
        """Closes the connection and its streams without blocking."""
        ...


class DataConnection(PeerConnection, Protocol):
    """A connection to a data port, on which each stream needs a TCP connection of its own."""

    def check_usable(self) -> bool:
        """Returns whether new streams connect promptly. If not, it tests the port from time to time."""
        ...


class PeerTransport(Protocol):
    """The byte transport to peers, on which node.cluster.rpc builds authentication, calls and transfers."""

    def dial(self, address: str, lane: str) -> PeerConnection:
        """Returns a new connection for a lane (node.cluster.rpc.methods.Lane). Never blocks or raises."""
        ...

    def dial_data_port(self, address: str, port: int) -> DataConnection:
        """Like `dial`, for another port of the peer's host."""
        ...

    async def probe(self, address: str, message: bytes) -> bytes:
        """Returns the response of the heartbeat handler there, or raises TargetFailed. The caller sets the timeout."""
        ...


class HeartbeatSender(Protocol):
    """Sends heartbeats on schedule, even when the event loop is busy."""

    def start(
        self,
        get_addresses: Callable[[], Mapping[str, str]],
        interval_s: float,
        build_heartbeat: Callable[[str], bytes],
        on_reply: Callable[[str, bytes, float], None],
    ) -> None:
        """Sends `build_heartbeat(peer)`, unless it is empty, to each peer's current address every interval.

        Both functions may run on another thread. `on_reply(peer, response, rtt_s)` runs on the event loop.
        """
        ...

    def stop(self) -> None: ...
