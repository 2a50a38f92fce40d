"""Requests, responses and one-way messages between the main process and a worker.

    message := length (u32, of the payload) id (u32) kind (u8) subject (u8) payload

Messages of one event loop iteration are sent together. A closed connection means that the other process has exited,
and pending requests fail with TargetFailed. Requests have no timeout, because each side monitors the other.
"""

from __future__ import annotations

import asyncio
import enum
import socket
import struct
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from node.base.errors import TargetFailed
from node.base.limits import MIB
from node.cluster.rpc.errors import decode_error, encode_error

MAX_UNSENT_BYTES = 64 * MIB  # a larger backlog closes the connection
# A larger response waits until the backlog is sent, because a few of them would exceed its limit.
LARGE_RESPONSE_BYTES = 1 * MIB

Response = bytes | Awaitable[bytes]
Handler = Callable[[bytes], Response]

_HEAD = struct.Struct("<IIBB")


class MessageChannel(Protocol):
    """One end of a connection between two processes of a node. `lost` completes when the other one exits."""

    lost: asyncio.Future[None]

    def request(self, subject: int, payload: bytes = b"") -> asyncio.Future[bytes]: ...

    def notify(self, subject: int, payload: bytes = b"") -> None: ...

    def close(self) -> None: ...


class _FrameKind(enum.IntEnum):
    REQUEST = 0
    NOTIFY = 1
    RESPONSE = 2
    FAILED = 3


class SocketChannel(asyncio.Protocol):
    """Implements `MessageChannel` over a socket. `handlers` maps subjects to their handlers."""

    def __init__(self, handlers: Mapping[int, Handler]) -> None:
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._loop = asyncio.get_running_loop()
        self._handlers = handlers
        self._transport: asyncio.Transport | None = None
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._next_id = 0
        self._out: list[bytes] = []
        self._large_responses: deque[tuple[int, bytes]] = deque()  # with their ids
        self._is_writing_paused = False
        self._in = bytearray()
        self._tasks: set[asyncio.Future[bytes]] = set()

    @classmethod
    async def from_socket(
        cls, connection: socket.socket, handlers: Mapping[int, Handler]
    ) -> SocketChannel:
        loop = asyncio.get_running_loop()
        _, channel = await loop.create_unix_connection(lambda: cls(handlers), sock=connection)
        return channel

    def request(self, subject: int, payload: bytes = b"") -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = self._loop.create_future()
        if self.lost.done():
            future.set_exception(TargetFailed("the other process of this node has exited"))
            return future
        self._next_id = (self._next_id + 1) & 0xFFFFFFFF
        self._waiting[self._next_id] = future
        self._queue_message(self._next_id, _FrameKind.REQUEST, subject, payload)
        return future

    def notify(self, subject: int, payload: bytes = b"") -> None:
        self._queue_message(0, _FrameKind.NOTIFY, subject, payload)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    # ---- sending --------------------------------------------------------------------------------
    def _queue_message(
        self, message_id: int, kind: _FrameKind, subject: int, payload: bytes
    ) -> None:
        if self.lost.done():
            return
        if not self._out:
            self._loop.call_soon(self._flush)
        self._out += (_HEAD.pack(len(payload), message_id, kind, subject), payload)

    def _flush(self) -> None:
        out, self._out = self._out, []
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        transport.write(b"".join(out))
        if transport.get_write_buffer_size() > MAX_UNSENT_BYTES:
            transport.abort()  # treat a process that does not read as exited
        else:
            self._send_large_response()

    def _send_large_response(self) -> None:
        if self._large_responses and not self._is_writing_paused and not self._out:
            message_id, payload = self._large_responses.popleft()
            self._queue_message(message_id, _FrameKind.RESPONSE, 0, payload)

    def pause_writing(self) -> None:
        self._is_writing_paused = True

    def resume_writing(self) -> None:
        self._is_writing_paused = False
        self._send_large_response()

    # ---- receiving ------------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.lost.done():
            self.lost.set_result(None)
        waiting, self._waiting = self._waiting, {}
        for future in waiting.values():
            if not future.done():
                future.set_exception(TargetFailed("the other process of this node has exited"))
        for task in self._tasks:
            task.cancel()

    def data_received(self, data: bytes) -> None:
        self._in += data
        at, end, found = 0, len(self._in), []
        while end - at >= _HEAD.size:
            length, message_id, kind, subject = _HEAD.unpack_from(self._in, at)
            begin = at + _HEAD.size
            if end - begin < length:
                break
            at = begin + length
            found.append((message_id, kind, subject, bytes(self._in[begin:at])))
        del self._in[:at]
        for message in found:
            self._dispatch_message(*message)

    def _dispatch_message(self, message_id: int, kind: int, subject: int, payload: bytes) -> None:
        if kind == _FrameKind.REQUEST:
            self._handle_request(message_id, subject, payload)
        elif kind == _FrameKind.NOTIFY:
            self._handlers[subject](payload)
        elif (future := self._waiting.pop(message_id, None)) is not None and not future.done():
            if kind == _FrameKind.RESPONSE:
                future.set_result(payload)
            else:
                name, _, detail = payload.decode().partition("\n")
                future.set_exception(decode_error("this node", name, detail))

    def _handle_request(self, message_id: int, subject: int, payload: bytes) -> None:
        try:
            response = self._handlers[subject](payload)
        except Exception as error:  # every handler error becomes a response
            self._send_error(message_id, error)
            return
        if isinstance(response, bytes):
            self._queue_message(message_id, _FrameKind.RESPONSE, 0, response)
            return
        pending = asyncio.ensure_future(response)
        self._tasks.add(pending)
        pending.add_done_callback(lambda done: self._on_handler_done(message_id, done))

    def _on_handler_done(self, message_id: int, done: asyncio.Future[bytes]) -> None:
        self._tasks.discard(done)
        if done.cancelled():
            self._send_error(message_id, TargetFailed("the request was cancelled"))
        elif (error := done.exception()) is not None:
            self._send_error(message_id, error)
        elif len(done.result()) > LARGE_RESPONSE_BYTES:
            self._large_responses.append((message_id, done.result()))
            self._send_large_response()
        else:
            self._queue_message(message_id, _FrameKind.RESPONSE, 0, done.result())

    def _send_error(self, message_id: int, error: BaseException) -> None:
        self._queue_message(
            message_id, _FrameKind.FAILED, 0, "\n".join(encode_error(error)).encode()
        )
