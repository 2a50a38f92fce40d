"""A reply on its way to the client."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from node import limits
from node.http.asgi import Send
from node.s3.admission import Permit
from node.s3.messages import codec
from node.s3.ports import Metrics
from node.s3.types import Reply

XML = (b"Content-Type", b"application/xml")
_DECLARATION = codec.XML_DECLARATION.encode()


class Responder:
    """One reply on its way: knows whether it began, and adds what every reply has."""

    __slots__ = (
        "_common", "_head", "_metrics", "_send", "client", "first_byte_at", "is_late", "sent_bytes", "status",
    )  # fmt: skip

    def __init__(
        self, send: Send, common: list[tuple[bytes, bytes]], head: bool, metrics: Metrics
    ) -> None:
        self._send = send
        self._metrics = metrics
        self._common = common
        self._head = head
        self.status = 0  # until it has begun
        self.sent_bytes = 0
        self.first_byte_at = 0.0
        self.client: Permit | None = None
        self.is_late = False  # the client was told to wait on, by the beginning of a document

    async def with_keepalive(self, work: Coroutine[Any, Any, Reply]) -> Reply:
        """Has the client wait for a slow operation as long as it takes."""
        keepalive = asyncio.create_task(self._keep_waiting())
        try:
            return await work
        finally:
            keepalive.cancel()
            await asyncio.wait({keepalive})

    async def _keep_waiting(self) -> None:
        """Says again and again that an answer will come: blanks in front of the document's root."""
        while True:
            await asyncio.sleep(limits.ANSWER_BEAT_S)
            blank = b" "
            if not self.is_late:
                await self.start(200, [XML])
                self.is_late = True
                blank = _DECLARATION
            await self._send({"type": "http.response.body", "body": blank, "more_body": True})

    async def whole(self, status: int, headers: list[tuple[bytes, bytes]], body: bytes) -> None:
        if self.is_late:  # an error, too: clients look for it in what begins as a success
            body = body.removeprefix(_DECLARATION)
            await self._send({"type": "http.response.body", "body": body, "more_body": False})
            self.sent_bytes = self._metrics.sent(len(body))
            return
        if status not in (204, 304) and not self._head:
            headers.append((b"Content-Length", str(len(body)).encode()))
        await self.start(status, headers)
        await self._send(
            {"type": "http.response.body", "body": b"" if self._head else body, "more_body": False}
        )
        self.sent_bytes = self._metrics.sent(len(body))

    async def start(self, status: int, headers: list[tuple[bytes, bytes]]) -> None:
        self.status = status
        await self._send(
            {
                "type": "http.response.start",
                "status": status,
                "headers": [*self._common, *headers],
            }
        )

    async def chunk(self, data: bytes | memoryview, *, more: bool) -> None:
        assert self.client is not None, "whoever is sent an object was admitted"
        size = len(data)
        sending = self._send({"type": "http.response.body", "body": data, "more_body": more})
        await self.client.watch(sending, lambda _: size)
        self.sent_bytes += self._metrics.sent(size)

    async def end(self) -> None:
        await self._send({"type": "http.response.body", "body": b"", "more_body": False})
