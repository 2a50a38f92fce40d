"""A minimal HTTP/1.1 client for objects and events, with keep-alive connections.

Migration, replication and webhooks send one request for each object, and httpx spends several times as much CPU on it
as the cluster spends on storing a small object. Everything else, and any request through a proxy, stays with httpx.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

import httptools

from node.base.errors import Unavailable

_CONNECT_S, _WRITE_S, _RESPONSE_S = 10.0, 30.0, 300.0
_CONNECTIONS = 32  # to each server, for downloads
_UPLOAD_CONNECTIONS = 1024
# An upload is never repeated, so it avoids a connection that the server may be closing. Many do after 5 s.
_UPLOAD_IDLE_S = 4.0
_HEAD_BYTES = _WRITE_BYTES = 256 * 1024
DRAIN_BYTES, DRAIN_S = 64 * 1024, 0.1  # spent on an unwanted body, to keep its connection
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")

Response = tuple[int, dict[str, str], bytes]  # status, headers by their lower-case names, body


class _ResponseParser:
    """Parses the response to one request. Header values are read as Latin-1, which keeps their bytes."""

    def __init__(self, has_body: bool, max_bytes: int) -> None:
        self.done: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self.received = 0
        self.keeps_connection = False
        self._has_body = has_body
        self._max_bytes = max_bytes
        self._parser = httptools.HttpResponseParser(self)
        self._status = 0
        self._headers: dict[str, str] = {}
        self._chunks: list[bytes] = []
        self._body_bytes = 0

    def feed(self, data: bytes) -> None:
        self.received += len(data)
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            self._fail(Unavailable("returned a response that is not HTTP"))
        # This also limits trailers and the framing of tiny chunks.
        if self.received - self._body_bytes > _HEAD_BYTES + self._body_bytes // 4:
            self._fail(Unavailable(f"returned more than {_HEAD_BYTES} bytes of headers"))

    def on_connection_closed(self, error: Exception | None) -> None:
        is_framed = "content-length" in self._headers or "transfer-encoding" in self._headers
        if self._status and not is_framed and error is None:
            self._finish()
        self._fail(error or ConnectionResetError())

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._status:
            return  # a trailer
        key, text = name.decode("latin-1").lower(), value.decode("latin-1").strip(" \t")
        self._headers[key] = f"{self._headers[key]},{text}" if key in self._headers else text

    def on_headers_complete(self) -> None:
        if (status := self._parser.get_status_code()) < 200:
            self._headers = {}  # an interim response
            return
        self._status = status
        if not self._has_body:
            self.on_message_complete()

    def on_body(self, chunk: bytes) -> None:
        self._body_bytes += len(chunk)
        if self.done.done():
            self.keeps_connection = False
        elif self._body_bytes > self._max_bytes:
            self._fail(Unavailable(f"returned more than {self._max_bytes} bytes"))
        else:
            self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        if self._status and not self.done.done():
            self.keeps_connection = self._parser.should_keep_alive()
            self._finish()

    def _finish(self) -> None:
        if not self.done.done():
            self.done.set_result((self._status, self._headers, b"".join(self._chunks)))

    def _fail(self, error: Exception) -> None:
        self.keeps_connection = False
        if not self.done.done():
            self.done.set_exception(error)

    def close(self) -> None:
        """Breaks the cycle with the parser, which would keep the body in memory until the next collection."""
        del self._parser
        if self.done.done() and not self.done.cancelled():
            self.done.exception()  # asyncio would log one that an earlier error has superseded


class _StatusParser(_ResponseParser):
    """Takes the status as the result. A body that is broken, slow or long only costs the connection."""

    def __init__(self) -> None:
        super().__init__(True, DRAIN_BYTES)
        self._timer: asyncio.TimerHandle | None = None

    def feed(self, data: bytes) -> None:
        super().feed(data)
        if self._status and self._timer is None and not self.done.done():
            self._timer = asyncio.get_running_loop().call_later(DRAIN_S, self._finish)

    def _fail(self, error: Exception) -> None:
        if self._status:
            self._finish()
        super()._fail(error)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        super().close()


class _Connection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self) -> None:
        self.exchange: _ResponseParser | None = None
        self._writable: asyncio.Future[None] | None = None  # only while the send buffer is full

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]

    def data_received(self, data: bytes) -> None:
        if self.exchange is None:
            self.transport.abort()  # it would be mistaken for the next response
        else:
            self.exchange.feed(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.exchange is not None:
            self.exchange.on_connection_closed(exc)

    def pause_writing(self) -> None:
        self._writable = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        if self._writable is not None:
            self._writable.set_result(None)
            self._writable = None

    async def write_request(self, head: bytes, body: AsyncIterator[bytes], size: int) -> bool:
        """Returns False if a response or a closed connection has ended the request before its last byte."""
        assert self.exchange is not None
        done = self.exchange.done
        async for chunk in body:
            if len(chunk) > size:
                raise Unavailable("cannot be sent a body that is longer than announced")
            for at in range(0, len(chunk), _WRITE_BYTES):
                if self._writable is not None:
                    either: list[asyncio.Future[Any]] = [self._writable, done]
                    async with asyncio.timeout(_WRITE_S):
                        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
                if done.done() or self.transport.is_closing():
                    return False
                self.transport.write(head + chunk[at : at + _WRITE_BYTES])
                head = b""
            size -= len(chunk)
        if size:
            raise Unavailable("cannot be sent a body that is shorter than announced")
        if head:
            if self.transport.is_closing():
                return False
            self.transport.write(head)
        return True


class _ConnectionPool:
    """The connections to one address."""

    def __init__(self, origin: str, trust: Callable[[], ssl.SSLContext]) -> None:
        address = urlsplit(origin)
        self.host_header = address.netloc
        self._tls = trust() if address.scheme == "https" else None
        self._host, self._port = address.hostname or "", address.port or (443 if self._tls else 80)
        self._permits = asyncio.Semaphore(_CONNECTIONS)
        self._idle: list[_Connection] = []
        self._upload_permits = asyncio.Semaphore(_UPLOAD_CONNECTIONS)
        self._idle_uploads: deque[tuple[float, _Connection]] = deque()  # with their expiry times

    async def _connect(self) -> _Connection:
        async with asyncio.timeout(_CONNECT_S):
            _, connection = await asyncio.get_running_loop().create_connection(
                _Connection, self._host, self._port, ssl=self._tls
            )
        return connection

    async def send(self, request: bytes, has_body: bool, max_bytes: int) -> Response:
        async with self._permits:
            while self._idle:
                connection, exchange = self._idle.pop(), _ResponseParser(has_body, max_bytes)
                try:
                    return await self._round_trip(connection, exchange, request)
                except OSError:
                    # The server may have closed an idle connection. GET and HEAD are safe to repeat.
                    if exchange.received:
                        raise
            connection = await self._connect()
            return await self._round_trip(connection, _ResponseParser(has_body, max_bytes), request)

    async def _round_trip(
        self, connection: _Connection, exchange: _ResponseParser, request: bytes
    ) -> Response:
        connection.exchange = exchange
        try:
            if connection.transport.is_closing():
                raise ConnectionResetError()
            connection.transport.write(request)
            return await exchange.done
        finally:
            connection.exchange = None
            exchange.close()
            if exchange.keeps_connection:
                self._idle.append(connection)
            else:
                connection.transport.abort()

    async def upload(
        self, head: bytes, body: AsyncIterator[bytes], size: int, max_bytes: int | None
    ) -> Response:
        async with self._upload_permits:
            connection = self._take_idle_upload_connection() or await self._connect()
            exchange = _StatusParser() if max_bytes is None else _ResponseParser(True, max_bytes)
            connection.exchange = exchange
            is_complete = False
            try:
                if connection.transport.is_closing():
                    raise ConnectionResetError()
                is_complete = await connection.write_request(head, body, size)
                async with asyncio.timeout(_RESPONSE_S):
                    response = await exchange.done
                if not is_complete and response[0] < 300:
                    raise Unavailable("acknowledged an upload before its end")
                return response
            finally:
                connection.exchange = None
                exchange.close()
                if is_complete and exchange.keeps_connection:
                    expiry = asyncio.get_running_loop().time() + _UPLOAD_IDLE_S
                    self._idle_uploads.append((expiry, connection))
                else:
                    connection.transport.abort()

    def _take_idle_upload_connection(self) -> _Connection | None:
        idle, now = self._idle_uploads, asyncio.get_running_loop().time()
        while idle and idle[0][0] <= now:
            idle.popleft()[1].transport.abort()
        while idle:
            _, connection = idle.pop()
            if not connection.transport.is_closing():
                return connection
        return None


async def _iter_once(data: bytes) -> AsyncIterator[bytes]:
    yield data


class KeepAliveHttpClient:
    """Sends HTTP requests over pooled connections. `trust` returns the context for TLS."""

    def __init__(self, trust: Callable[[], ssl.SSLContext]) -> None:
        self._trust = trust
        self._servers: dict[str, _ConnectionPool] = {}  # only servers named in the node's settings

    async def send(
        self, method: str, url: str, headers: Mapping[str, str], max_bytes: int
    ) -> Response:
        """Sends a GET or HEAD. Raises OSError without a complete response, Unavailable if it is invalid or too large.

        The URL is sent as it is, so it must be percent-encoded already.
        """
        server, request = self._build_request(method, url, headers)
        async with asyncio.timeout(_RESPONSE_S):
            return await server.send(request, method != "HEAD", max_bytes)

    async def upload(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | AsyncIterator[bytes],
        max_bytes: int | None,
    ) -> Response:
        """Like `send`, for a request that must not be repeated. A body needs the header content-length.

        Only inactivity is limited in time. An error response ends the upload, and errors from `body` propagate.
        Without `max_bytes`, the response's body may be incomplete.
        """
        server, head = self._build_request(method, url, headers)
        chunks = _iter_once(body) if isinstance(body, bytes) else body
        return await server.upload(head, chunks, int(headers.get("content-length", 0)), max_bytes)

    def _build_request(
        self, method: str, url: str, headers: Mapping[str, str]
    ) -> tuple[_ConnectionPool, bytes]:
        scheme, _, rest = url.partition("://")
        host, _, target = rest.partition("/")
        origin = f"{scheme}://{host}"
        if (server := self._servers.get(origin)) is None:
            try:
                server = self._servers[origin] = _ConnectionPool(origin, self._trust)
            except ValueError:
                raise Unavailable("has an invalid address") from None
        lines = [f"{method} /{target} HTTP/1.1"]
        lines += [f"{n}: {text}" for n, text in {"host": server.host_header, **headers}.items()]
        if _CONTROL_CHARACTER.search("".join(lines)):
            raise Unavailable("cannot be sent a header with control characters")
        return server, ("\r\n".join(lines) + "\r\n\r\n").encode()
