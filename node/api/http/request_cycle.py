"""Passes one HTTP request to the ASGI application and writes its response to the connection."""

from __future__ import annotations

import asyncio
import re
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol

from node.api.http.asgi import STALLED, App, Message, Scope
from node.api.http.body_reader import DirectBodyReader
from node.api.http.flow_control import FlowControl
from node.api.http.request_head import STATUS_LINES, BodyFraming
from node.base import limits
from node.runtime.observe.log import get_logger

CLIENT_READ_AHEAD_BYTES = 256 * limits.KIB  # received but not yet read by the application
_SMALL_WRITE = 64 * limits.KIB  # up to this size, a body is copied behind the headers
_FRAMING_HEADERS = re.compile(rb"(\r\n(?i:content-length: ([^\r]+)|connection: ([^\r]*)))").findall
_FAILED = b"Internal Server Error"


class KeepAlive:
    """Whether a server's connections may stay open after their next response."""

    is_allowed = True


class Connection(Protocol):
    """The interface of HttpConnection that a request in progress uses."""

    loop: asyncio.AbstractEventLoop
    transport: asyncio.Transport
    flow: FlowControl
    keep_alive: KeepAlive

    def start_next_request(self) -> None: ...

    def start_lingering_close(self) -> None:
        """Closes gracefully after a complete response, while the client may still be sending."""
        ...

    def open_body_reader(self, on_buffer_full: Callable[[], None]) -> DirectBodyReader: ...
    def close_body_reader(self) -> None: ...


class RequestResponseCycle:
    """One HTTP request and its response. It does not keep the ASGI scope, which would create a reference cycle."""

    __slots__ = (
        "_body_reader",
        "_buffered",
        "_changed",
        "_chunked",
        "_chunks",
        "_connection",
        "_end_given",
        "_flow",
        "_head",
        "_is_http_10",
        "_is_wanted",
        "_method",
        "_owed",
        "_started",
        "_transport",
        "_until_closed",
        "_waits",
        "broken",
        "disconnected",
        "keep_alive",
        "left_to_come",
        "more_body",
        "responded",
    )  # fmt: skip

    def __init__(
        self,
        connection: Connection,
        method: str,
        version: str,
        framing: BodyFraming,
        keep_alive: bool,
    ) -> None:
        self._connection = connection
        self._transport = connection.transport
        self._flow = connection.flow
        self._method = method
        self._is_http_10 = version == "1.0"
        self._changed: asyncio.Event | None = None  # created on the first wait
        self.keep_alive = keep_alive
        self.disconnected = False
        # the request
        self.left_to_come, self._waits = framing
        self.more_body = True
        self.broken = False  # a framing error: the body will never be complete
        self._chunks: deque[bytes] = deque()
        self._buffered = 0
        self._is_wanted = False
        self._end_given = False
        self._body_reader: DirectBodyReader | None = None
        # the response
        self._started = False
        self.responded = False
        self._head = b""
        self._owed = 0  # body bytes still to send, by Content-Length
        self._chunked = False
        self._until_closed = False  # HTTP/1.0: closing the connection ends the body

    async def run(self, app: App, scope: Scope) -> None:
        """Runs the application. If it raises or sends no response, the client gets a 500 or an aborted response."""
        try:
            # A pipelined request must not build a second unread response.
            if self._flow.write_paused:
                await self._flow.drain()
                if self.disconnected:
                    return
            await app(scope, self.receive, self.send)
        except asyncio.CancelledError:  # the shutdown grace period has expired
            if not self.responded:
                self.abort()
        except Exception as error:  # an application error must not escape the connection
            await self._send_internal_error(error)
        else:
            if not self.responded and not self.disconnected:
                await self._send_internal_error(None)

    async def _send_internal_error(self, error: Exception | None) -> None:
        log = get_logger("holdfast.http")
        log.error("HTTP application failed to respond", exc_info=error)
        if self.responded:
            return
        if self._started:
            self.abort()
            return
        headers = [(b"Content-Type", b"text/plain"), (b"Content-Length", b"%d" % len(_FAILED))]
        headers.append((b"Connection", b"close"))
        await self.send({"type": "http.response.start", "status": 500, "headers": headers})
        await self.send({"type": "http.response.body", "body": _FAILED})

    # ---- called by the connection ----------------------------------------------------------------
    def feed_body(self, data: bytes) -> None:
        """Buffers the next body bytes, or discards them if the response is already complete."""
        if self.left_to_come is not None:
            self.left_to_come -= len(data)
        if self.responded:
            return
        if self._chunks and len(self._chunks[-1]) + len(data) < limits.KIB:
            self._chunks[-1] += data  # a tiny chunk would take many times its size
        else:
            self._chunks.append(data)
        self._buffered += len(data)
        is_ahead = not self._is_wanted or self._buffered > CLIENT_READ_AHEAD_BYTES
        if is_ahead and self.left_to_come != 0:
            self._flow.pause_reading()
        self._wake_waiter()

    @property
    def buffered_bytes(self) -> int:
        return self._buffered

    def end_body(self) -> None:
        self.more_body = False
        self._wake_waiter()

    def mark_body_incomplete(self) -> None:
        """Marks the body as incomplete. The application may still respond; the connection then closes."""
        self.broken = True
        self.keep_alive = False
        self._wake_waiter()

    def mark_disconnected(self) -> None:
        self.disconnected = True
        self._wake_waiter()

    def _wake_waiter(self) -> None:
        if self._changed is not None:
            self._changed.set()

    async def _wait_until_woken(self) -> None:
        if self._changed is None:
            self._changed = asyncio.Event()
        self._changed.clear()
        await self._changed.wait()

    # ---- request body ----------------------------------------------------------------------------
    def _send_100_continue(self) -> None:
        if self._waits and not self._transport.is_closing():
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            self._waits = False

    async def receive(self) -> Message:
        self._is_wanted = True
        self._send_100_continue()
        if not self._has_message() and not await self._wait_for_message():
            return {"type": STALLED}
        if self.disconnected or self.responded:
            return {"type": "http.disconnect"}
        if self._chunks:
            data = self._chunks.popleft()
            self._buffered -= len(data)
            if self._buffered <= CLIENT_READ_AHEAD_BYTES // 2:
                self._flow.resume_reading()
            more = bool(self._chunks) or self.more_body
            self._end_given = not more
            return {"type": "http.request", "body": data, "more_body": more}
        if self.broken:
            return {"type": "http.disconnect"}
        self._end_given = True
        return {"type": "http.request", "body": b"", "more_body": False}

    async def receive_into(self, view: memoryview) -> int:
        """Reads the next bytes of a body of known length into `view` and returns their count.

        The view is filled unless the body ends or the client disconnects. Raises TimeoutError if the client sends
        nothing for BODY_PROGRESS_TIMEOUT_S. `receive` still reports the end of the body.
        """
        assert self.left_to_come is not None, "the body has a length"
        self._send_100_continue()
        filled = self._copy_buffered_body(view)
        space = min(len(view) - filled, self.left_to_come)
        if not space or self._is_finished():
            return filled
        if self._body_reader is None:
            self._body_reader = self._connection.open_body_reader(self._wake_waiter)
        rest = view[filled : filled + space]
        got = self._body_reader.read_arrived(rest)
        self.left_to_come -= got
        if got < space:
            got += await self._read_from_socket(self._body_reader, rest[got:])
        if not self.left_to_come:
            self._body_reader = None
            self._connection.close_body_reader()
            self.end_body()
        return filled + got

    def _copy_buffered_body(self, view: memoryview) -> int:
        filled = 0
        while self._chunks and filled < len(view):
            chunk = self._chunks[0]
            take = min(len(chunk), len(view) - filled)
            view[filled : filled + take] = memoryview(chunk)[:take]
            filled += take
            if take == len(chunk):
                self._chunks.popleft()
            else:
                self._chunks[0] = chunk[take:]
        self._buffered -= filled
        return filled

    async def _read_from_socket(self, reader: DirectBodyReader, view: memoryview) -> int:
        loop = self._connection.loop
        timer: asyncio.TimerHandle | None = None
        stalled = False

        def watch() -> None:
            nonlocal stalled, timer
            due = reader.last_progress_at + limits.BODY_PROGRESS_TIMEOUT_S
            if loop.time() < due:
                timer = loop.call_at(due, watch)
            else:
                stalled = True
                self._wake_waiter()

        reader.start_reading(view)
        watch()
        try:
            while not (reader.is_full or stalled or self._is_finished()):
                await self._wait_until_woken()
        finally:
            if timer is not None:
                timer.cancel()
            got = reader.stop_reading()
            assert self.left_to_come is not None
            self.left_to_come -= got
        if stalled and self.left_to_come:
            raise TimeoutError
        return got

    def _is_finished(self) -> bool:
        return self.disconnected or self.responded or self.broken

    async def _wait_for_message(self) -> bool:
        """Waits for the next ASGI message. Returns False if the client stalls while sending the body."""
        stalled = False

        def stall() -> None:
            nonlocal stalled
            stalled = True
            self._wake_waiter()

        timer = None
        if self.more_body:
            timer = self._connection.loop.call_later(limits.BODY_PROGRESS_TIMEOUT_S, stall)
        try:
            while not self._has_message() and not stalled:
                self._flow.resume_reading()
                await self._wait_until_woken()
        finally:
            if timer is not None:
                timer.cancel()
        return self._has_message()

    def _has_message(self) -> bool:
        if self._chunks or self._is_finished():
            return True
        return not self.more_body and not self._end_given

    # ---- response --------------------------------------------------------------------------------
    async def send(self, message: Message) -> None:
        if self._flow.write_paused and not self.disconnected:
            await self._flow.drain()
        if self.disconnected:
            return
        kind = message["type"]
        if kind == "http.response.start" and not self._started:
            self._prepare_response_head(message["status"], message.get("headers", ()))
        elif kind == "http.response.body" and self._started and not self.responded:
            body = message.get("body", b"")
            more = message.get("more_body", False)
            self._write_body(body, more)
            if more and self._flow.write_paused and isinstance(body, memoryview):
                await self._flow.drain()  # the caller may reuse the view after this returns
            if not more:
                if self._flow.write_paused:
                    self._flow.hold_unread_response(len(body))
                self._finish_response()
        else:
            raise RuntimeError(f"ASGI message {kind!r} is out of order")

    def _prepare_response_head(self, status: int, headers: Iterable[tuple[bytes, bytes]]) -> None:
        """Builds the status line and headers, which are sent with the first body chunk."""
        keep_alive = self.keep_alive and not self._must_close_connection()
        fields = list(map(b": ".join, headers))
        block = b"\r\n".join([b"", *fields, b""])
        if len(block) - len(block.translate(None, b"\r\n\0")) != 2 * len(fields) + 2:
            raise RuntimeError("a response header contains a line break or NUL")
        length: int | None = None
        for line, size, options in _FRAMING_HEADERS(block):
            if size:
                length = int(size)
            else:
                keep_alive = keep_alive and b"close" not in options.lower()
                block = block.replace(line, b"", 1)
        chunked = until_closed = False
        if length is None and self._method != "HEAD":
            until_closed = self._is_http_10
            chunked = not until_closed and status not in (204, 304)
        if chunked:
            block += b"Transfer-Encoding: chunked\r\n"
        if not keep_alive:
            block += b"Connection: close\r\n"
        self._head = STATUS_LINES[status] + block[2:] + b"\r\n"
        self._owed = 0 if self._method == "HEAD" else length or 0
        self._chunked, self._until_closed = chunked, until_closed
        self.keep_alive = keep_alive
        self._started = True

    def _must_close_connection(self) -> bool:
        if not self._connection.keep_alive.is_allowed:
            return True
        if self._waits or self.broken or self._body_reader is not None:
            return True
        if not self.more_body:
            return False
        return self.left_to_come is None or self.left_to_come > limits.DISCARDED_BODY_BYTES

    def _write_body(self, body: bytes | memoryview, more: bool) -> None:
        head, self._head = self._head, b""
        if self._method == "HEAD":
            body = b""
        elif self._chunked:
            body = b"%x\r\n%b\r\n" % (len(body), bytes(body)) if body else b""
            if not more:
                body += b"0\r\n\r\n"
        elif not self._until_closed:
            self._owed -= len(body)
            if self._owed < 0:
                raise RuntimeError("the response is longer than its Content-Length")
        if head and len(body) <= _SMALL_WRITE:
            self._transport.write(head + body if body else head)
        elif head:
            self._transport.writelines((head, body))
        elif body:
            self._transport.write(body)

    def _finish_response(self) -> None:
        if self._owed:
            raise RuntimeError("the response is shorter than its Content-Length")
        self.responded = True
        self._wake_waiter()
        self._chunks.clear()
        if self.keep_alive:
            self._connection.start_next_request()
        elif self.more_body or self.broken:
            self._connection.start_lingering_close()
        else:
            self._transport.close()

    def abort(self) -> None:
        """Resets the connection, so that the client cannot mistake a partial response for a complete one."""
        self.mark_disconnected()
        if self._until_closed and not self._transport.is_closing():
            # An orderly close would be this body's normal end. Lingering for no time sends a TCP reset instead.
            connection = self._transport.get_extra_info("socket")
            if connection is not None:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._transport.abort()
