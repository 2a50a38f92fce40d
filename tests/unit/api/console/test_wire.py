"""Tests the console behind the node's HTTP server, on real sockets."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import httpx
import pytest

from node.api.http.server import HttpServer
from node.api.s3.errors import bad_request_response
from tests.fakes.console_server import Console
from tests.unit.services.identity.identity_cluster import ROOT_PASSWORD, ROOT_USER


@asynccontextmanager
async def listening() -> AsyncIterator[tuple[Console, httpx.AsyncClient]]:
    """Yields a console on a loopback port and a logged-in client."""
    console = Console()
    server = HttpServer(console.app, "127.0.0.1", 0, refusal=bad_request_response)
    await server.start()
    try:
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{server.port}") as client:
            keys = {"access_key": ROOT_USER, "secret_key": ROOT_PASSWORD}
            answer = await client.post("/api/login", json=keys)
            client.headers["X-CSRF-Token"] = answer.json()["csrf"]
            await client.post("/api/buckets", json={"name": "photos"})
            yield console, client
    finally:
        await server.stop(1.0)


@contextmanager
def broken_off() -> Iterator[None]:
    with pytest.raises(httpx.RemoteProtocolError):
        yield


URL = "/api/buckets/photos/object?key=a"
DATA = bytes(range(256)) * 4096  # 1 MiB


async def test_large_object_round_trip() -> None:
    async with listening() as (_, client):
        assert (await client.put(URL, content=DATA)).json()["size"] == len(DATA)
        assert (await client.get(URL)).content == DATA
        assert (await client.get("/cluster")).status_code == 200


async def test_failed_download_aborts_the_connection() -> None:
    async with listening() as (console, client):
        await client.put(URL, content=DATA)
        console.store.break_after = len(DATA) // 2
        with broken_off():
            await client.get(URL)
        console.store.break_after = 0  # a failure before the first byte is a normal error response
        answer = await client.get(URL)
        assert (answer.status_code, answer.json()["code"]) == (503, "ServiceUnavailable")
        console.store.break_after = None
        assert (await client.get(URL)).content == DATA
        assert all(reading.closed for reading in console.store.readers)


async def test_a_refused_upload_leaves_nothing_and_the_next_one_works() -> None:
    async with listening() as (console, client):
        answer = await client.put(URL, content=DATA, headers={"X-CSRF-Token": "wrong"})
        assert answer.status_code == 403 and console.store.calls["put"] == 0
        assert (await client.put(URL, content=b"small")).status_code == 201
