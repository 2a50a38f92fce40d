"""The HTTP client for PUT and DELETE, against scripted servers on loopback."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from node.base.errors import QuorumLost, Unavailable
from node.runtime.network.http_client import HttpClient

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
MIB = 2**20
MODULE = "node.runtime.network.keepalive_http_client"


@asynccontextmanager
async def serving(respond):
    """Calls `respond(head, reader, writer)` for each request. Yields the URL, and each connection's requests."""
    connections, tasks = [], []

    async def serve(reader, writer):
        connections.append(heads := [])
        tasks.append(asyncio.current_task())
        with suppress(asyncio.IncompleteReadError, OSError, asyncio.CancelledError):
            while True:
                heads.append(await reader.readuntil(b"\r\n\r\n"))
                await respond(heads[-1], reader, writer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/key", connections
        for task in tasks:
            task.cancel()


async def echo(head, reader, writer):
    length = head.partition(b"content-length: ")[2].partition(b"\r")[0]
    body = await reader.readexactly(int(length or 0))
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


async def stream(*chunks):
    for chunk in chunks:
        if isinstance(chunk, Exception):
            raise chunk
        yield chunk


async def put(client, url, size, body, **headers):
    headers["content-length"] = str(size)
    return await client.send("PUT", url, headers, body, max_bytes=64 * MIB)


async def test_uploads_share_a_connection_until_it_has_been_idle(monkeypatch):
    client, large = HttpClient(), bytes(range(256)) * 40_000
    monkeypatch.setattr(f"{MODULE}._UPLOAD_IDLE_S", 600)
    async with serving(echo) as (url, connections):
        assert (await put(client, url, 2, b"ab", note="a\tb\xa0")).body == b"ab"
        assert (
            await put(client, url, len(large) + 1, stream(large, b"", b"!"))
        ).body == large + b"!"
        assert (await put(client, url, 0, stream())).body == b""
        monkeypatch.setattr(f"{MODULE}._UPLOAD_IDLE_S", 0)
        for _ in range(2):
            assert (await client.send("DELETE", url, {}, b"", max_bytes=1)).status == 200
    assert [len(heads) for heads in connections] == [4, 1]
    assert "note: a\tb\xa0\r\n".encode() in connections[0][0]


async def test_an_upload_without_a_response_is_not_repeated():
    async def respond(head, reader, writer):
        if b"drop" in head:
            writer.transport.abort()
        else:
            await echo(head, reader, writer)

    client = HttpClient()
    async with serving(respond) as (url, connections):
        await put(client, url, 1, b"1")
        with pytest.raises(Unavailable, match="cannot be reached"):
            await put(client, url, 1, b"1", drop="yes")
    assert [len(heads) for heads in connections] == [2]


@pytest.mark.parametrize("status", [403, 200])
async def test_an_early_response_ends_the_upload_and_is_never_a_success(status):
    async def respond(_head, _reader, writer):
        writer.write(OK.replace(b"200", b"%d" % status))
        await asyncio.Event().wait()

    async with serving(respond) as (url, _):
        sending = put(HttpClient(), url, 64 * MIB, stream(*[bytes(MIB)] * 64))
        if status == 200:
            with pytest.raises(Unavailable, match="before its end"):
                await sending
        else:
            assert (await sending).status == status


@pytest.mark.parametrize(("timeout", "size"), [("_WRITE_S", 64), ("_RESPONSE_S", 0)])
async def test_a_server_that_stops_reading_or_never_responds_times_out(monkeypatch, timeout, size):
    monkeypatch.setattr(f"{MODULE}.{timeout}", 0.05)
    taken = []

    async def body():
        for number in range(size):
            taken.append(number)
            yield bytes(MIB)

    async with serving(lambda *_: asyncio.Event().wait()) as (url, _):
        with pytest.raises(Unavailable, match="TimeoutError"):
            await put(HttpClient(), url, size * MIB, body())
    assert len(taken) < 32


@pytest.mark.parametrize(
    ("chunks", "expected"),
    [([b"1", QuorumLost("unreadable")], "unreadable"), ([b"1"], "shorter"), ([b"123"], "longer")],
)
async def test_a_broken_body_fails_the_upload_and_closes_its_connection(chunks, expected):
    client = HttpClient()
    async with serving(echo) as (url, connections):
        with pytest.raises(Unavailable, match=expected):
            await put(client, url, 2, stream(*chunks))
        assert (await put(client, url, 2, b"ab")).body == b"ab"
    assert len(connections) == 2


async def test_a_header_cannot_start_another_line():
    async with serving(echo) as (url, connections):
        with pytest.raises(Unavailable, match="control characters"):
            await put(HttpClient(), url, 0, b"", note="a\r\nb: c")
    assert not connections
