"""Sends and receives the frames of a TCP connection between nodes (node.cluster.rpc.transport.tcp_streams).

frame := kind (u8) length (u32, big endian) that many bytes
"""

from __future__ import annotations

import asyncio
import enum
import socket
import struct
from collections import deque
from collections.abc import Callable
from typing import cast

from node.base import limits
from node.base.errors import TargetFailed
from node.runtime.system.buffers import alloc_uninitialized
from node.runtime.system.scheduling import resolve_if_pending

_HEAD = struct.Struct(">BI")
# One read takes a header and this much of what follows. The rest of a larger frame is read in place.
_READ_AHEAD_BYTES = 16 * limits.KIB
# For one frame, and for all that are unread. The opening of an upload to 16 drives takes 4.5 KiB.
UNAUTHENTICATED_BYTES = 8 * limits.KIB
UNAUTHENTICATED_FRAMES = 16


class FrameKind(enum.IntEnum):
    DATA = 0
    END = 1
    FAILED = 2  # carries the error
    OPEN = 3  # carries the stream kind


_KINDS = tuple(FrameKind)


class FramedConnection(asyncio.BufferedProtocol):
    """Sends and receives frames on one TCP connection. Supports one reader and one writer at a time."""

    def __init__(self, read_ahead_bytes: int = _READ_AHEAD_BYTES) -> None:
        self.lost = False
        self.on_lost: Callable[[], None] | None = None  # called if no reader or writer is waiting
        self.spare_since = 0.0
        self._transport: asyncio.Transport | None = None
        self._ahead = memoryview(bytearray(read_ahead_bytes))
        self._kind = FrameKind.DATA
        self._body: bytearray | memoryview | None = None  # of a frame that is partly received
        self._room = self._ahead
        self._got = 0
        self._frames: deque[tuple[FrameKind, bytes]] = deque()
        self._full = self._paused = False
        self._writer: asyncio.Future[None] | None = None
        self._reader: asyncio.Future[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]
        assert self._transport is not None
        # Pause as soon as any data is buffered. TLS pauses at its limit rather than above it.
        limit = 0 if transport.get_extra_info("sslcontext") is None else 1
        self._transport.set_write_buffer_limits(high=limit, low=0)
        connection = transport.get_extra_info("socket")
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Otherwise the kernel's buffer for a slow reader grows with the link speed.
        ahead = limits.PEER_STREAM_AHEAD_BYTES
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP, ahead)

    def enable_keepalive(self) -> None:
        """Ends the connection if it breaks silently. Not for transfers, whose reader may pause for longer."""
        if self.lost or self._transport is None or self._transport.is_closing():
            return
        set_option = self._transport.get_extra_info("socket").setsockopt
        set_option(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        set_option(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, int(limits.KEEPALIVE_INTERVAL_S))
        set_option(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, int(limits.KEEPALIVE_INTERVAL_S))
        set_option(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * limits.SLOWEST_PEER_S))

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
    async def send(self, kind: FrameKind, data: bytes | memoryview = b"") -> None:
        """Sends a frame and returns when the kernel has accepted all of it."""
        self.send_nowait(kind, data)
        if self._full:
            self._writer = asyncio.get_running_loop().create_future()
            try:
                await self._writer
            except BaseException:
                self.abort()  # the frame may be partly sent
                raise
            finally:
                self._writer = None

    def send_nowait(self, kind: FrameKind, data: bytes | memoryview = b"") -> None:
        if self.lost or self._transport is None or self._transport.is_closing():
            raise TargetFailed("the connection was lost")
        self._transport.writelines((_HEAD.pack(kind, len(data)), data))

    def pause_writing(self) -> None:
        self._full = True

    def resume_writing(self) -> None:
        self._full = False
        if self._writer is not None:
            resolve_if_pending(self._writer)

    # ---- in ------------------------------------------------------------------------------------------
    async def receive(self) -> tuple[FrameKind, bytes]:
        while not self._frames:
            if self.lost or self._transport is None:
                raise TargetFailed("the connection was lost")
            self._reader = asyncio.get_running_loop().create_future()
            try:
                await self._reader
            finally:
                self._reader = None
        frame = self._frames.popleft()
        # Resume even without a reader, because a close is detected only by reading.
        if self._paused and not self._frames and self._has_room():
            self._set_paused(False)
        return frame

    def _has_room(self) -> bool:
        return self._got < len(self._room)

    def _set_paused(self, paused: bool) -> None:
        if paused == self._paused or self.lost or self._transport is None:
            return
        self._paused = paused
        if paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._room[self._got :]

    def buffer_updated(self, nbytes: int) -> None:
        self._got += nbytes
        if self._body is None:
            self._split_frames()
        elif self._got == len(self._room):
            self._frames.append((self._kind, cast(bytes, self._body)))  # never modified again
            self._body, self._room, self._got = None, self._ahead, 0
        if not self._frames or self.lost:
            return
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
        else:
            self._set_paused(True)  # until the reader has taken these frames

    def _split_frames(self) -> None:
        """Queues the complete frames that were read ahead, and prepares to receive the rest of the last one."""
        data, at, end = self._ahead, 0, self._got
        while end - at >= _HEAD.size:
            kind, length = _HEAD.unpack_from(data, at)
            if kind >= len(_KINDS) or length > limits.PEER_MAX_MESSAGE_BYTES:
                self._got = 0
                self.abort()
                return
            at += _HEAD.size
            if at + length > end:
                self._kind, self._body = _KINDS[kind], alloc_uninitialized(length)
                self._room, self._got = memoryview(self._body), end - at
                self._room[: self._got] = data[at:end]
                return
            self._frames.append((_KINDS[kind], data[at : at + length].tobytes()))
            at += length
        self._got = end - at
        if self._got:
            data[: self._got] = data[at:end]


class AcceptedConnection(FramedConnection):
    """The listening side, which allocates nothing on a caller's word until `mark_authenticated`.

    A peer sends large frames right behind the one that authenticates it. Frames are therefore parsed, and refused,
    only when the reader asks for them.
    """

    def __init__(self, on_authenticated: Callable[[], None]) -> None:
        super().__init__(UNAUTHENTICATED_BYTES)
        self._on_authenticated = on_authenticated
        self._is_authenticated = False
        self._frames_left = UNAUTHENTICATED_FRAMES

    def mark_authenticated(self) -> None:
        if self._is_authenticated:
            return
        self._is_authenticated = True
        self._on_authenticated()
        unread = self._ahead[: self._got]
        self._room = self._ahead = memoryview(bytearray(_READ_AHEAD_BYTES))
        self._ahead[: self._got] = unread
        self._split_frames()
        self._set_paused(bool(self._frames))

    async def receive(self) -> tuple[FrameKind, bytes]:
        if not self._is_authenticated and not self._frames:
            self._take_one_frame()
        return await super().receive()

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_authenticated:
            super().buffer_updated(nbytes)
            return
        self._got += nbytes
        if self._reader is not None and not self._reader.done():
            self._take_one_frame()
            if self._frames:
                self._reader.set_result(None)
        if not self._has_room():
            self._set_paused(True)

    def _take_one_frame(self) -> None:
        if self._got < _HEAD.size:
            return
        kind, length = _HEAD.unpack_from(self._ahead)
        end = _HEAD.size + length
        if kind >= len(_KINDS) or end > UNAUTHENTICATED_BYTES or not self._frames_left:
            self.abort()
        elif end <= self._got:
            self._frames_left -= 1
            self._frames.append((_KINDS[kind], self._ahead[_HEAD.size : end].tobytes()))
            self._ahead[: self._got - end] = self._ahead[end : self._got]
            self._got -= end
