"""Sends an S3 response over ASGI."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

from node.api.http.asgi import Headers, Send
from node.api.s3.admission import AdmissionPermit
from node.api.s3.errors import XML_HEADER
from node.api.s3.types import Reply
from node.base import limits
from node.base.xml_writer import DECLARATION
from node.runtime.observe.metrics.requests import RequestMetrics

_DECLARATION = DECLARATION.encode()


class ResponseWriter:
    """Sends one response, adds the common headers, and tracks its status and size."""

    __slots__ = (
        "_common", "_head", "_metrics", "_send", "client", "first_byte_at", "headers", "is_late", "sent_bytes",
        "status",
    )  # fmt: skip

    def __init__(self, send: Send, common: Headers, head: bool, metrics: RequestMetrics) -> None:
        self._send = send
        self._metrics = metrics
        self._common = common
        self._head = head
        self.status = 0  # 0 until the response has started
        self.headers: Sequence[tuple[bytes, bytes]] = ()  # as sent, without the common ones
        self.sent_bytes = 0
        self.first_byte_at = 0.0
        self.client: AdmissionPermit | None = None
        self.is_late = False  # 200 and the XML declaration were already sent as a keepalive

    async def run_with_keepalive(self, work: Coroutine[Any, Any, Reply]) -> Reply:
        """Runs a slow operation while sending whitespace, so that the client does not time out."""
        keepalive = asyncio.create_task(self._send_keepalives())
        try:
            return await work
        finally:
            keepalive.cancel()
            await asyncio.wait({keepalive})

    async def _send_keepalives(self) -> None:
        while True:
            await asyncio.sleep(limits.RESPONSE_KEEPALIVE_INTERVAL_S)
            blank = b" "
            if not self.is_late:
                await self.send_headers(200, [XML_HEADER])
                self.is_late = True
                blank = _DECLARATION
            await self._send({"type": "http.response.body", "body": blank, "more_body": True})

    async def send_response(self, status: int, headers: Headers, body: bytes) -> None:
        if self.is_late:  # clients also look for an error document in a 200 response
            body = body.removeprefix(_DECLARATION)
            await self._send({"type": "http.response.body", "body": body, "more_body": False})
            self.sent_bytes = self._metrics.count_sent_bytes(len(body))
            return
        if status not in (204, 304) and not self._head:
            headers.append((b"Content-Length", str(len(body)).encode()))
        await self.send_headers(status, headers)
        if len(body) > limits.SMALL_BODY_BYTES and status == 200 and self.client and not self._head:
            await self.send_chunk(body, more=False)
            return
        await self._send(
            {"type": "http.response.body", "body": b"" if self._head else body, "more_body": False}
        )
        self.sent_bytes = self._metrics.count_sent_bytes(len(body))

    async def send_headers(self, status: int, headers: Headers) -> None:
        self.status = status
        self.headers = headers
        await self._send(
            {"type": "http.response.start", "status": status, "headers": [*self._common, *headers]}
        )

    async def send_chunk(self, data: bytes | memoryview, *, more: bool) -> None:
        assert self.client is not None, "only admitted requests stream objects"
        size = len(data)
        # The request keeps its permit until a large last chunk has left memory, which ending the response waits for.
        ends_later = not more and size > limits.SMALL_BODY_BYTES
        message = {"type": "http.response.body", "body": data, "more_body": more or ends_later}
        await self.client.track_transfer(self._send(message), lambda _: size)
        self.sent_bytes += self._metrics.count_sent_bytes(size)
        if ends_later:
            await self.client.track_transfer(self.end_response(), lambda _: 0)

    async def end_response(self, rest: bytes | memoryview = b"") -> None:
        """`rest` must be small and immutable, because it may stay buffered."""
        await self._send({"type": "http.response.body", "body": rest, "more_body": False})
        self.sent_bytes += self._metrics.count_sent_bytes(len(rest))
