"""A small blocking HTTP/1.1 and S3 client with a deadline on every request.

It has no connection pool and no retries, because they would hide the failures that it must measure.
"""

from __future__ import annotations

import os
import socket
import ssl
import time
import urllib.parse
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from chaos.signer import Query, Signer

Network = Callable[[], AbstractContextManager[Any]]  # selects the network namespace for new sockets
MAX_IDLE_S = 2.0  # the server may be closing a connection that has been idle for longer


class TransportError(OSError):
    """No complete response arrived, so the outcome of the request is unknown."""


class UnexpectedResponse(OSError):
    """A complete response arrived, but not the expected one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    status: int
    headers: dict[str, str]
    body: bytes


class Connection:
    """One keep-alive connection. `timeout_s` limits each request, including the time to connect."""

    def __init__(
        self,
        host: str,
        port: int,
        *,
        timeout_s: float,
        network: Network = nullcontext,
        tls: ssl.SSLContext | None = None,
        max_idle_s: float = MAX_IDLE_S,
    ) -> None:
        self.host, self.port, self.timeout_s = host, port, timeout_s
        self._network, self._tls, self._max_idle_s = network, tls, max_idle_s
        self._sock: socket.socket | None = None
        self._used_at = 0.0

    def close(self) -> None:
        if self._sock is not None:
            self._sock.close()
            self._sock = None

    def connect(self) -> None:
        """Opens the connection ahead of a request, unless it is open. Raises OSError."""
        self._ensure_connected(time.monotonic() + self.timeout_s)

    def _ensure_connected(self, deadline: float) -> socket.socket:
        if self._sock is not None and time.monotonic() - self._used_at > self._max_idle_s:
            self.close()
        if self._sock is None:
            wait_s = max(0.01, deadline - time.monotonic())
            with self._network():
                self._sock = socket.create_connection((self.host, self.port), timeout=wait_s)
            self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A small send buffer keeps the measured progress close to the server's.
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 256 * 1024)
            if self._tls:
                plain, self._sock = self._sock, None
                self._sock = self._tls.wrap_socket(plain, server_hostname=self.host)
            self._used_at = time.monotonic()
        return self._sock

    def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str] | None = None,
        body: bytes | Iterable[bytes | memoryview] = b"",
        *,
        length: int | None = None,
        on_data: Callable[[bytes], None] | None = None,
        on_sent: Callable[[int], None] | None = None,
    ) -> Response:
        """Sends one request. An iterable body needs its `length` in bytes. Raises TransportError.

        With a Transfer-Encoding header, the caller frames the body and gives no length. With an Expect header, the body
        is sent only after the server has accepted it.

        `on_data` receives a 2xx body in chunks (`Response.body` is then empty). `on_sent` receives the size of each
        chunk that the kernel accepts.
        """
        deadline = time.monotonic() + self.timeout_s
        chunks = [body] if isinstance(body, bytes) else body
        size = len(body) if isinstance(body, bytes) else length
        lines = [f"{method} {target} HTTP/1.1", f"Host: {self.host}:{self.port}"]
        headers = headers or {}
        lines += [f"{k}: {v}" for k, v in headers.items()]
        if (size or method in ("PUT", "POST")) and "Transfer-Encoding" not in headers:
            lines.append(f"Content-Length: {size}")
        head = "\r\n".join([*lines, "", ""]).encode()
        try:
            sock = self._ensure_connected(deadline)
            waits, received, refused = "Expect" in headers, b"", False
            first = head
            if isinstance(body, bytes) and len(body) < 65536 and not waits:
                first += body
            try:
                self._send(sock, first, deadline, None)
                if waits:
                    while b"\r\n" not in received:
                        received += self._receive(sock, deadline)
                    refused = not received.startswith(b"HTTP/1.1 100")
                if first is head and not refused:
                    for chunk in chunks:
                        self._send(sock, chunk, deadline, on_sent)
            except BrokenPipeError, ConnectionResetError:
                pass  # the server may have rejected the request early; read its response
            response = self._read_response(sock, method, deadline, on_data, received)
        except OSError as error:
            self.close()
            raise TransportError(f"{type(error).__name__}: {error}") from error
        self._used_at = time.monotonic()
        if refused or response.headers.get("connection", "").lower() == "close":
            self.close()
        return response

    @staticmethod
    def _set_timeout(sock: socket.socket, deadline: float) -> None:
        left = deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError("request timed out")
        sock.settimeout(left)

    def _send(
        self,
        sock: socket.socket,
        data: bytes | memoryview,
        deadline: float,
        on_sent: Callable[[int], None] | None,
    ) -> None:
        view = memoryview(data)
        while view:
            self._set_timeout(sock, deadline)
            sent = sock.send(view[:262144])
            view = view[sent:]
            if on_sent:
                on_sent(sent)

    def _receive(self, sock: socket.socket, deadline: float, limit: int = 262144) -> bytes:
        self._set_timeout(sock, deadline)
        data = sock.recv(limit)
        if not data:
            raise ConnectionResetError("connection closed before the response was complete")
        return data

    def _read_response(
        self,
        sock: socket.socket,
        method: str,
        deadline: float,
        on_data: Callable[[bytes], None] | None,
        buffer: bytes,
    ) -> Response:
        receive_more = partial(self._receive, sock, deadline)
        status = 100
        while status == 100:
            while (end := buffer.find(b"\r\n\r\n")) < 0:
                buffer += receive_more()
            first, *rest = buffer[:end].decode("latin-1").split("\r\n")
            buffer = buffer[end + 4 :]
            status = int(first.split(" ", 2)[1])
        headers = {k.strip().lower(): v.strip() for k, _, v in (row.partition(":") for row in rest)}
        if method == "HEAD" or status in (204, 304):
            return Response(status=status, headers=headers, body=b"")
        sink = on_data if on_data and status < 300 else None
        if headers.get("transfer-encoding", "").lower() == "chunked":
            body = self._read_chunked(buffer, receive_more)
            if sink:
                sink(body)
            return Response(status=status, headers=headers, body=b"" if sink else body)
        left = int(headers.get("content-length", "0")) - len(buffer)
        parts = [buffer]
        if sink and buffer:
            sink(buffer)
        while left > 0:
            data = receive_more(min(left, 262144))
            left -= len(data)
            if sink:
                sink(data)
            else:
                parts.append(data)
        return Response(status=status, headers=headers, body=b"" if sink else b"".join(parts))

    @staticmethod
    def _read_chunked(buffer: bytes, receive_more: Callable[[], bytes]) -> bytes:
        out = []
        while True:
            while (end := buffer.find(b"\r\n")) < 0:
                buffer += receive_more()
            size = int(buffer[:end].split(b";")[0], 16)
            while len(buffer) < end + 4 + size:
                buffer += receive_more()
            out.append(buffer[end + 2 : end + 2 + size])
            buffer = buffer[end + 4 + size :]
            if not size:
                return b"".join(out)


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    access_key: str
    secret_key: str = field(repr=False)
    region: str = "us-east-1"

    @staticmethod
    def from_environment() -> Credentials:
        return Credentials(
            access_key=os.environ["AWS_ACCESS_KEY_ID"],
            secret_key=os.environ["AWS_SECRET_ACCESS_KEY"],
        )

    def to_environment(self) -> dict[str, str]:
        return {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}


def sign_request(
    credentials: Credentials, method: str, host: str, path: str, query: Query = ()
) -> tuple[str, dict[str, str]]:
    """Returns the target and headers of a request signed now. `path` must not be URL-encoded yet."""
    signer = Signer(credentials.access_key, credentials.secret_key, credentials.region)
    return signer.sign(method, host, urllib.parse.quote(path, safe="/-_.~"), query)


class S3Client:
    """Sends signed S3 requests to one endpoint over one connection."""

    def __init__(
        self,
        endpoint: tuple[str, int],
        credentials: Credentials,
        *,
        timeout_s: float = 15.0,
        network: Network = nullcontext,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.endpoint, self.credentials = endpoint, credentials
        self.connection = Connection(*endpoint, timeout_s=timeout_s, network=network, tls=tls)

    def __enter__(self) -> S3Client:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.connection.close()

    def request(
        self,
        method: str,
        path: str,
        query: Query = (),
        body: bytes | Iterable[bytes] = b"",
        *,
        headers: Mapping[str, str] | None = None,
        length: int | None = None,
        on_data: Callable[[bytes], None] | None = None,
        on_sent: Callable[[int], None] | None = None,
    ) -> Response:
        host, port = self.endpoint
        target, signed = sign_request(self.credentials, method, f"{host}:{port}", path, query)
        signed.update(headers or {})
        return self.connection.request(
            method, target, signed, body, length=length, on_data=on_data, on_sent=on_sent
        )

    def request_expecting_status(
        self, method: str, path: str, query: Query = (), body: bytes = b"", ok: int = 200
    ) -> Response:
        """Sends a request and raises UnexpectedResponse unless its status is `ok`."""
        response = self.request(method, path, query, body)
        if response.status != ok:
            raise UnexpectedResponse(f"{method} {path}: {response.status} {response.body[:500]!r}")
        return response


def parse_endpoint(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    return host, int(port)
