"""The HTTP client for GET and HEAD, against scripted servers on loopback."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from node.base.errors import Unavailable
from node.runtime.network.keepalive_http_client import KeepAliveHttpClient
from tests.servers.certificates import Certificates

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CLOSE = b"<close>"


@asynccontextmanager
async def serving(
    *responses: bytes,
    tls: ssl.SSLContext | None = None,
    on_request: Callable[[], None] = lambda: None,
) -> AsyncIterator[tuple[str, list[int]]]:
    """Answers each request with the next response. Yields the URL, and the number of requests on each connection."""
    left, counts = list(responses), []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        counts.append(0)
        number = len(counts) - 1
        with suppress(asyncio.IncompleteReadError, OSError):
            while await reader.readuntil(b"\r\n\r\n"):
                counts[number] += 1
                on_request()
                response = left.pop(0)
                writer.write(response.removesuffix(CLOSE))
                if response.endswith(CLOSE) or not left:
                    break
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server:
        port = server.sockets[0].getsockname()[1]
        yield f"{'https' if tls else 'http'}://127.0.0.1:{port}/key", counts


def client() -> KeepAliveHttpClient:
    return KeepAliveHttpClient(ssl.create_default_context)


async def test_every_framing_is_read_over_one_connection() -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 999\r\nX-A: Z\xc3\xbc\r\nX-A: b\r\n\r\n"
    chunked = b"HTTP/1.1 404 No\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n"
    interim = b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + OK
    downloads = client()
    async with serving(head, chunked, interim, b"HTTP/1.0 200 OK\r\n\r\nrest") as (url, counts):
        found = [await downloads.send(method, url, {}, 10) for method in ("HEAD", *["GET"] * 3)]
    assert found == [
        (200, {"content-length": "999", "x-a": "Z\xc3\xbc,b"}, b""),
        (404, {"transfer-encoding": "chunked"}, b"ab"),
        (200, {"content-length": "2"}, b"ok"),
        (200, {}, b"rest"),
    ]
    assert counts == [4]


async def test_a_request_is_repeated_if_the_server_closed_the_kept_connection() -> None:
    downloads = client()
    async with serving(OK, CLOSE, OK) as (url, counts):
        assert [(await downloads.send("GET", url, {}, 10))[2] for _ in range(2)] == [b"ok"] * 2
    assert counts == [2, 1]


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab" + CLOSE, OSError),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n" + CLOSE, OSError),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n" + bytes(11), Unavailable),
        (b"HTTP/1.1 200 OK\r\nX: " + b"a" * 600_000, Unavailable),
        (b"SSH-2.0\r\n", Unavailable),
    ],
    ids=["short", "short-chunked", "large", "large-head", "not-http"],
)
async def test_a_bad_response_fails_and_does_not_affect_the_next(
    response: bytes, error: type[Exception]
) -> None:
    downloads = client()
    async with serving(response, OK) as (url, counts):
        with pytest.raises(error):
            await downloads.send("GET", url, {}, 10)
        assert (await downloads.send("GET", url, {}, 10))[2] == b"ok"
    assert counts == [1, 1]


async def test_a_cancelled_request_does_not_leave_its_connection_to_the_next() -> None:
    downloads = client()
    asked = asyncio.Event()
    async with serving(b"", OK, on_request=asked.set) as (url, counts):
        waiting = asyncio.ensure_future(downloads.send("GET", url, {}, 10))
        await asyncio.wait_for(asked.wait(), 60)
        waiting.cancel()
        await asyncio.wait({waiting})
        assert (await downloads.send("GET", url, {}, 10))[2] == b"ok"
    assert counts == [1, 1]


async def test_a_line_break_in_a_header_is_not_sent() -> None:
    async with serving(OK) as (url, counts):
        with pytest.raises(Unavailable, match="control characters"):
            await client().send("GET", url, {"if-match": "a\r\nx: y"}, 10)
    assert counts == []


async def test_the_certificate_is_verified(tmp_path: Path) -> None:
    files = Certificates(tmp_path)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(files.crt, files.key)
    async with serving(OK, tls=tls) as (url, _):
        with pytest.raises(ssl.SSLCertVerificationError):
            await client().send("GET", url, {}, 10)
        trusting = KeepAliveHttpClient(lambda: ssl.create_default_context(cafile=files.ca))
        assert (await trusting.send("GET", url, {}, 10))[2] == b"ok"
