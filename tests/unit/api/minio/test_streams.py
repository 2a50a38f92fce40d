"""The streams of `mc admin trace` and `mc admin logs`: gaps, limits, how they end, and their relay to a worker."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Callable
from typing import Any

import pytest

from iam.sigv4 import sign_headers
from node.api.http.asgi import App, Message
from node.app.workers.messages import MessageType
from node.app.workers.relayed_streams import RelayedStreams
from node.app.workers.request_relay import RequestRelay, handle_relayed_request
from node.base import limits
from node.runtime.observe.ring_buffers import RecordPage, RingBuffer, TracedRequest
from tests.fakes.minio_admin_server import HOST, ROOT, MinioAdminServer


class TracedServer(MinioAdminServer):
    """A server whose only node keeps its last three requests."""

    def __init__(self) -> None:
        super().__init__()
        self.requests: RingBuffer[TracedRequest] = RingBuffer(3)
        self.view.list_node_names = lambda: ("node1",)
        self.view.follow_requests = self.follow_requests

    async def follow_requests(self, node: str, after: int | None, *, deadline: float) -> Any:
        ring = self.requests
        records, next_after = ring.read_page(after, lambda _: True, 100)
        return RecordPage(records, next_after, ring.count_overwritten(after), ring.dropped)

    def finish_request(self, bucket: str, seconds: float = 0.001) -> None:
        self.requests.add(
            TracedRequest(9.0, "id", "HeadBucket", bucket, 200, "", seconds, "", False)
        )

    def relay(self) -> App:
        """Returns a worker's application, which relays to this server."""
        streams = RelayedStreams()

        async def handle(subject: int, payload: bytes) -> bytes:
            if subject == MessageType.RELAY:
                return await handle_relayed_request(self.s3, payload, streams)
            if subject == MessageType.RELAY_READ:
                return await streams.read(payload)
            return streams.close(payload)

        return RequestRelay(lambda *call: asyncio.ensure_future(handle(*call)), max_bytes=100)


class Trace:
    """A client that follows a trace."""

    def __init__(self, world: TracedServer, app: App, threshold: str = "0s") -> None:
        self.status, self.body, self.has_ended = 0, b"", False
        self._incoming: asyncio.Queue[Message] = asyncio.Queue()
        self._incoming.put_nowait({"type": "http.request"})
        path, headers = "/minio/admin/v3/trace", {"host": HOST}
        query, digest = [("s3", "true"), ("threshold", threshold)], hashlib.sha256().hexdigest()
        headers |= sign_headers("GET", path, query, headers, *ROOT, "", world.clock.now(), digest)
        scope = {
            "type": "http",
            "method": "GET",
            "scheme": "http",
            "path": path,
            "raw_path": path.encode(),
            "query_string": f"s3=true&threshold={threshold}".encode(),
            "headers": [(name.lower().encode(), value.encode()) for name, value in headers.items()],
        }
        self.task = asyncio.ensure_future(app(scope, self._incoming.get, self._send))

    async def _send(self, message: Message) -> None:
        self.status = message.get("status", self.status)
        self.body += message.get("body", b"")
        self.has_ended = "body" in message and not message.get("more_body")

    @property
    def shown(self) -> list[str]:
        records = map(json.loads, self.body.strip().splitlines())
        return [each.get("path") or each["error"].partition(" because")[0] for each in records]

    async def disconnect(self) -> None:
        self._incoming.put_nowait({"type": "http.disconnect"})
        await self.task


async def until(condition: Callable[[], Any]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def open_trace(world: TracedServer, app: App, threshold: str = "0s") -> Trace:
    trace = Trace(world, app, threshold)
    await until(lambda: trace.body)
    return trace


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ADMIN_STREAM_INTERVAL_S", 0.01)
    monkeypatch.setattr(limits, "ADMIN_STREAM_KEEPALIVE_S", 0.02)


async def test_a_trace_counts_the_records_that_it_missed() -> None:
    world = TracedServer()
    world.finish_request("before")
    world.requests.dropped = 100
    trace = await open_trace(world, world.s3)
    for bucket in "abcde":
        world.finish_request(bucket)
    world.requests.dropped += 4
    await until(lambda: "/e" in trace.shown)
    world.finish_request("f")
    await until(lambda: "/f" in trace.shown)
    assert trace.shown == ["6 records were missed", "/c", "/d", "/e", "/f"]
    await trace.disconnect()


async def test_the_threshold_selects_slow_requests() -> None:
    world = TracedServer()
    assert (await open_trace(world, world.s3, "soon")).status == 400
    trace = await open_trace(world, world.s3, "1m0.5s")
    world.finish_request("fast", 60.4)
    world.finish_request("slow", 60.6)
    await until(lambda: trace.shown)
    assert trace.shown == ["/slow"]
    await trace.disconnect()


@pytest.mark.parametrize("has_workers", [False, True])
async def test_streams_are_limited_and_end_with_the_client_or_the_node(has_workers: bool) -> None:
    world = TracedServer()
    app = world.relay() if has_workers else world.s3
    traces = [await open_trace(world, app) for _ in range(limits.ADMIN_STREAMS)]
    refused = await open_trace(world, app)
    assert refused.status == 400 and b"end one" in refused.body
    await until(lambda: traces[0].body.startswith(b"   "))  # keep-alives

    await traces.pop().disconnect()
    async with asyncio.timeout(60):
        while (another := await open_trace(world, app)).status != 200:
            pass
    traces.append(another)
    world.finish_request("seen")
    await until(lambda: all(each.shown == ["/seen"] for each in traces))

    world.is_stopping = True
    await until(lambda: all(each.has_ended for each in traces))
    await asyncio.gather(*(each.task for each in traces))
