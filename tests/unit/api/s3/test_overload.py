"""Tests the S3 server under overload and at shutdown: fast rejection, no hangs and no leaked permits."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest
import uvloop

from chaos.cluster_probe import wait_for
from node.api.http import connection
from node.api.http.connection import HttpConnection
from node.api.http.request_cycle import RequestResponseCycle
from node.api.http.server import HttpServer
from node.api.s3.errors import bad_request_response
from node.base import limits
from node.base.errors import ConfigError
from node.runtime.guard.policy import S3_LANES
from tests.fakes.s3_server import S3TestServer, serve_s3
from tests.unit.api.s3.raw_http import Wire, read_answer


def limit_class(
    monkeypatch: pytest.MonkeyPatch,
    traffic: str,
    *,
    max_running: int,
    wait_s: float,
    waiting: int = 256,
) -> None:
    """Limits a traffic class for servers that are created afterwards."""
    lane = replace(S3_LANES[traffic], max_running=max_running, waiting=waiting, wait_s=wait_s)
    monkeypatch.setitem(S3_LANES, traffic, lane)


class HeldStore:
    """Blocks every HeadObject in the store until it is released."""

    def __init__(self, world: S3TestServer) -> None:
        self.waiting = 0
        self.event: asyncio.Event | None = None
        self.arrived: asyncio.Event | None = None
        self.loop: asyncio.AbstractEventLoop | None = None
        inner = world.store.head

        async def head(*arguments: Any, **named: Any) -> Any:
            self.loop = asyncio.get_running_loop()
            if self.event is None:
                self.event = asyncio.Event()
            self.waiting += 1
            if self.arrived is not None:
                self.arrived.set()
            await self.event.wait()
            return await inner(*arguments, **named)

        world.store.head = head  # type: ignore[method-assign]

    def release(self) -> None:
        assert self.loop is not None and self.event is not None
        self.loop.call_soon_threadsafe(self.event.set)

    def until(self, count: int) -> None:
        wait_for("blocked requests", lambda: self.waiting >= count, 10, 0.01)


def test_requests_beyond_the_queue_limit_are_shed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "STUCK_AFTER_S", 20.0)
    limit_class(monkeypatch, "read", max_running=2, waiting=1, wait_s=20.0)
    with serve_s3(S3TestServer()) as world, ThreadPoolExecutor(8) as pool:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        wire.ask("PUT", "/bucket/k", b"x")
        held = HeldStore(world)
        first = [pool.submit(wire.ask, "HEAD", "/bucket/k") for _ in range(2)]
        held.until(2)
        waits = pool.submit(wire.ask, "HEAD", "/bucket/k")
        queues = world.app.pipeline.admission.queues.values()
        wait_for(
            "a queued request", lambda: sum(q.permits.waiter_count for q in queues) == 1, 10, 0.01
        )
        answer = wire.ask("GET", "/bucket/k")
        assert (answer.status, answer.code) == (503, "SlowDown")
        assert answer.headers["retry-after"] == "1"
        held.release()
        assert [one.result(20).status for one in [*first, waits]] == [200, 200, 200]
        assert wire.ask("GET", "/bucket/k").status == 200
        assert world.metrics.sheds >= 1


def test_queue_wait_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_class(monkeypatch, "read", max_running=1, wait_s=0.1)
    with serve_s3(S3TestServer()) as world, ThreadPoolExecutor(2) as pool:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        wire.ask("PUT", "/bucket/k", b"x")
        held = HeldStore(world)
        first = pool.submit(wire.ask, "HEAD", "/bucket/k")
        held.until(1)
        answer = wire.ask("GET", "/bucket/k")
        assert (answer.status, answer.code) == (503, "SlowDown")
        held.release()
        assert first.result(20).status == 200


def test_requests_are_rejected_immediately_when_all_permits_are_stuck(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit_class(monkeypatch, "read", max_running=1, wait_s=60.0)  # longer than the client's timeout
    with serve_s3(S3TestServer()) as world, ThreadPoolExecutor(2) as pool:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        wire.ask("PUT", "/bucket/k", b"x")
        held = HeldStore(world)
        first = pool.submit(wire.ask, "HEAD", "/bucket/k")
        held.until(1)
        for _ in range(3):
            answer = wire.ask("GET", "/bucket/k")
            assert (answer.status, answer.code) == (503, "SlowDown")
            assert answer.headers["retry-after"] == "1"
        held.release()
        assert first.result(20).status == 200
        assert wire.ask("GET", "/bucket/k").status == 200


def test_slow_client_is_evicted_for_queued_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_class(monkeypatch, "write", max_running=1, wait_s=60.0)
    monkeypatch.setattr(limits, "SLOW_CLIENT_S", 0.05)
    with serve_s3(S3TestServer()) as world:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        lines = "".join(
            f"{name}: {value}\r\n"
            for name, value in wire.signed("PUT", "/bucket/slow", {"content-length": "1000"})
        )
        with socket.create_connection(("127.0.0.1", world.port), timeout=20) as slow:
            slow.sendall(f"PUT /bucket/slow HTTP/1.1\r\n{lines}\r\nx".encode())
            queues = world.app.pipeline.admission.queues.values()
            wait_for(
                "a slow client",
                lambda: sum(len(q.find_slow_clients()) for q in queues) == 1,
                10,
                0.01,
            )
            assert wire.ask("PUT", "/bucket/k", b"x").status == 200  # evicts the slow client
            answer = read_answer(slow)
        assert (answer.status, answer.code) == (400, "RequestTimeout")


def test_hung_object_open_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OPEN_TIMEOUT_S", 0.1)
    with serve_s3(S3TestServer()) as world:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        wire.ask("PUT", "/bucket/k", b"x")

        async def never(*arguments: Any, **named: Any) -> Any:
            await asyncio.Event().wait()

        world.store.get = never  # type: ignore[method-assign]
        answer = wire.ask("GET", "/bucket/k")
        assert (answer.status, answer.code) == (503, "ServiceUnavailable")


def test_idle_connections_give_way_to_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """The longest idle connections are closed first, one batch at a time."""
    monkeypatch.setattr(limits, "MAX_CONNECTIONS", 3)
    monkeypatch.setattr(connection, "IDLE_CLOSE_BATCH", 1)
    with serve_s3(S3TestServer()) as world:
        address = ("127.0.0.1", world.port)
        wire = Wire(world)
        with contextlib.ExitStack() as stack:
            kept = []
            for _ in range(5):
                time.sleep(0.01)  # the loop's clock has millisecond resolution
                kept.append(stack.enter_context(socket.create_connection(address, 10)))
                kept[-1].sendall(b"GET /health/live HTTP/1.1\r\nHost: h\r\n\r\n")
                assert read_answer(kept[-1]).status == 200
            assert [one.recv(1) for one in kept[:2]] == [b"", b""]
            time.sleep(0.01)
            kept[2].sendall(b"GET /health/live HTTP/1.1\r\nHost: h\r\n\r\n")
            assert read_answer(kept[2]).status == 200
            assert wire.ask("PUT", "/bucket").status == 200
            assert kept[3].recv(1) == b""
            kept[2].sendall(b"GET /health/live HTTP/1.1\r\nHost: h\r\n\r\n")
            assert read_answer(kept[2]).status == 200


def test_connections_beyond_the_maximum_get_slow_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_CONNECTIONS", 3)
    with serve_s3(S3TestServer()) as world, ThreadPoolExecutor(3) as pool:
        held = HeldStore(world)
        wire = Wire(world)
        asked = [pool.submit(wire.ask, "HEAD", "/bucket/k") for _ in range(3)]
        try:
            wait_for("three requests", lambda: held.waiting == 3, 10, 0.01)  # none of them is idle
            with socket.create_connection(("127.0.0.1", world.port), timeout=10) as extra:
                answer = read_answer(extra)
            assert (answer.status, answer.code) == (503, "SlowDown")
        finally:
            assert held.loop is not None and held.event is not None
            held.loop.call_soon_threadsafe(held.event.set)
        assert all(each.result().status == 404 for each in asked)


async def _serve_and_stop(grace_s: float, release: bool) -> tuple[bytes, float]:
    """Stops the server during a request. Returns the response and the duration of the shutdown."""
    world = S3TestServer()
    held = HeldStore(world)
    held.arrived = asyncio.Event()
    server = HttpServer(world.app, "127.0.0.1", 0, refusal=bad_request_response)
    await server.start()
    world.port = server.port
    await world.store.create_bucket("bucket", "root", deadline=world.deadline())
    lines = "".join(f"{n}: {v}\r\n" for n, v in Wire(world).signed("HEAD", "/bucket/k"))
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(f"HEAD /bucket/k HTTP/1.1\r\n{lines}\r\n".encode())
    await held.arrived.wait()
    loop = asyncio.get_running_loop()
    began = loop.time()
    if release:
        assert held.event is not None
        loop.call_later(0.2, held.event.set)
    await server.stop(grace_s)
    took = loop.time() - began
    try:
        got = await asyncio.wait_for(reader.read(), 10)
    except ConnectionError:
        got = b""
    writer.close()
    return got, took


def test_shutdown_drains_requests_until_the_grace_period_ends() -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        got, _ = runner.run(_serve_and_stop(20.0, True))
        assert b" 404 " in got and b"Connection: close" in got
        got, took = runner.run(_serve_and_stop(0.2, False))
        assert b" 503 " in got and b"Retry-After" in got and took < 15


def test_connection_burst_is_accepted_in_few_loop_iterations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A busy iteration can take 50 ms, so accepting one connection per iteration would take seconds."""
    let_in, before = [], HttpConnection.connection_made

    def counted(self: HttpConnection, transport: asyncio.Transport) -> None:
        let_in.append(self)
        before(self, transport)

    monkeypatch.setattr(HttpConnection, "connection_made", counted)

    async def crowd() -> int:
        server = HttpServer(S3TestServer().app, "127.0.0.1", 0, refusal=bad_request_response)
        await server.start()
        clients = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(64)]
        turns = 0
        while len(let_in) < len(clients) and turns < 1000:
            turns += 1
            await asyncio.sleep(0)
        await server.stop(1.0)
        for client in clients:
            client.close()
        return turns

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        assert runner.run(crowd()) <= 32


def test_a_port_that_is_taken_is_a_configuration_error() -> None:
    async def start() -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            with pytest.raises(ConfigError, match=f"cannot listen on 127.0.0.1:{port}"):
                await HttpServer(
                    S3TestServer().app, "127.0.0.1", port, refusal=bad_request_response
                ).start()

    asyncio.run(start())


def test_large_upload_is_shed_before_a_task_is_created(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit_class(monkeypatch, "upload", max_running=1, wait_s=0.5)
    begun: list[Any] = []
    run = RequestResponseCycle.run

    async def noted(self: RequestResponseCycle, *arguments: Any) -> None:
        if asyncio.current_task() is not None:
            begun.append(self)
        await run(self, *arguments)

    monkeypatch.setattr(RequestResponseCycle, "run", noted)
    with serve_s3(S3TestServer()) as world:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        with long_upload(wire, "/bucket/first"):
            wait_for(
                "the upload count",
                lambda: world.metrics.admitted["upload", "running"] == 1,
                10,
                0.01,
            )
            with long_upload(wire, "/bucket/second") as second:  # detects the overload
                assert read_answer(second).code == "SlowDown"
            count = len(begun)
            for number in range(3):
                with long_upload(wire, f"/bucket/other{number}") as other:
                    answer = read_answer(other)
                    assert other.recv(1) == b"", "it is over"
                assert (answer.status, answer.code) == (503, "SlowDown")
                assert answer.headers["retry-after"] == "1" and answer.headers["x-amz-request-id"]
            assert len(begun) == count
            assert world.metrics.refusals["upload"] == 4 == world.metrics.sheds
        wait_for(
            "the upload count",
            lambda: world.metrics.admitted["upload", "running"] == 0,
            10,
            0.01,
        )


def long_upload(wire: Wire, path: str) -> socket.socket:
    """Sends the header of a large upload with `Expect: 100-continue`."""
    headers = [("content-length", str(1 << 30)), ("expect", "100-continue")]
    lines = "".join(f"{k}: {v}\r\n" for k, v in wire.signed("PUT", path, dict(headers)))
    connection = wire.connect()
    connection.sendall(f"PUT {path} HTTP/1.1\r\n{lines}\r\n".encode())
    return connection
