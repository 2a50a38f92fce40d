"""Tests the bounded buffers of recent log lines and requests, and paging through them."""

from __future__ import annotations

import io
import json
import logging

import httpx
import structlog

from node.base.limits import RECENT_BUCKET_CHARACTERS
from node.runtime.observe import log
from node.runtime.observe.ring_buffers import LogBuffer, RingBuffer, TracedRequest
from tests.fakes.s3_server import S3TestServer


def everything(_: object) -> bool:
    return True


def test_first_page_is_the_newest_and_the_cursor_resumes() -> None:
    ring: RingBuffer[int] = RingBuffer(5)
    for number in range(1, 8):
        ring.add(number)
    assert ring.read_page(None, everything, 2) == ((6, 7), 7)
    assert ring.read_page(7, everything, 2) == ((), 7)
    ring.add(8)
    assert ring.read_page(7, everything, 2) == ((8,), 8)


def test_paging_skips_no_retained_item() -> None:
    ring: RingBuffer[int] = RingBuffer(5)
    for number in range(1, 8):
        ring.add(number)
    found, at = ring.read_page(-100, everything, 3)  # as after a restart
    assert found == (3, 4, 5)
    assert ring.read_page(at, everything, 3) == ((6, 7), 7)
    assert ring.read_page(0, lambda number: number % 2 == 0, 1) == ((4,), 4)
    assert ring.read_page(4, lambda number: number % 2 == 0, 1) == ((6,), 6)
    assert ring.read_page(6, lambda number: number % 2 == 0, 1) == ((), 7)
    assert ring.read_page(99, everything, 3) == ((), 7)


def test_lines_are_bounded_by_count_and_by_bytes() -> None:
    lines = LogBuffer(3, 10)
    for text in (b"1", b"2", b"3", b"4"):
        lines.add(text)
    assert lines.read_page(None, everything, 9) == ((b"2", b"3", b"4"), 4)
    lines.add(b"12345678")
    assert lines.read_page(None, everything, 9) == ((b"3", b"4", b"12345678"), 5)
    lines.add(b"x" * 100)
    lines.add(b"y")
    assert lines.read_page(None, everything, 9) == ((b"y",), 7)


def test_log_line_is_buffered_even_if_the_stream_fails() -> None:
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    out = io.StringIO()
    out.close()
    _, before = log.recent.read_page(None, everything, 1)
    try:
        log.configure("info", out, node="node1:9002")
        log.get_logger("holdfast.s3").warning("slow", token="abc", disk=1)
    finally:
        structlog.reset_defaults()
        root.handlers[:] = handlers
        root.setLevel(level)
    (line,), _ = log.recent.read_page(before, everything, 10)
    entry = json.loads(line)
    assert (entry["event"], entry["disk"], entry["token"]) == ("slow", 1, log.HIDDEN)


def test_errors_and_aborted_responses_count_as_failed() -> None:
    def request(status: int, code: str) -> TracedRequest:
        return TracedRequest(1.0, "ID", "GetObject", "b", status, code, 0.1, "::1", False)

    assert request(503, "SlowDown").failed and request(404, "").failed
    assert request(0, "").failed and request(200, "InternalError").failed
    assert not request(200, "").failed and not request(304, "NotModified").failed


async def test_each_request_is_traced_with_its_outcome() -> None:
    world = S3TestServer()
    transport = httpx.ASGITransport(world.app, client=("192.0.2.7", 4711))
    async with httpx.AsyncClient(transport=transport, base_url="http://node1:9000") as client:
        answer = await client.get("/" + "b" * 300)
    (request,), _ = world.trace.read_page(None, everything, 10)
    assert request.request_id == answer.headers["x-amz-request-id"]
    assert (request.operation, request.status) == ("Unknown", 400)
    assert request.code in answer.text and request.failed and not request.slow
    assert (request.bucket, request.client) == ("b" * RECENT_BUCKET_CHARACTERS, "192.0.2.7")
