"""Reads a request's body before it takes a slot, so that slow, unauthenticated clients cannot hold all slots."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from node.api.http.asgi import STALLED, Message, Receive
from node.api.http.input_budget import InputBudget
from node.base import limits
from node.base.errors import DeadlineExceeded


class _Reading:
    def __init__(self, timeout: asyncio.Timeout) -> None:
        self._timeout = timeout

    def abort(self) -> None:
        if not self._timeout.expired():
            self._timeout.reschedule(0)


class BodyBuffer:
    """Reads bodies into memory. If the unfinished ones take too much, the oldest time out early."""

    def __init__(self) -> None:
        self._budget = InputBudget()

    async def read(
        self, receive: Receive, max_bytes: int, timeout_s: float = limits.BUFFERED_BODY_S
    ) -> tuple[bytes, str]:
        """Returns the body, and the type of the message that ended it early or "". It stops above `max_bytes`."""
        body = bytearray()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s) as timeout:
                reading = _Reading(timeout)
                try:
                    while len(body) <= max_bytes:
                        self._budget.hold(reading, limits.MAX_HEADER_BYTES + len(body))
                        message = await receive()
                        if message["type"] != "http.request":
                            return bytes(body), message["type"]
                        body += message.get("body", b"")
                        if not message.get("more_body", False):
                            return bytes(body), ""
                finally:
                    self._budget.hold(reading, 0)
        return bytes(body), STALLED

    async def prefetch(
        self, receive: Receive, max_bytes: int, timeout_s: float = limits.BUFFERED_BODY_S
    ) -> Receive:
        """Reads the body, and returns a `receive` that delivers it without waiting for the client."""
        body, ending = await self.read(receive, max_bytes, timeout_s)
        if ending == STALLED and len(body) <= max_bytes:
            raise DeadlineExceeded("the request body arrived too slowly")
        unread: list[Message] = [{"type": "http.request", "body": body, "more_body": bool(ending)}]

        async def replay() -> Message:
            if unread:
                return unread.pop()
            return {"type": "http.disconnect"} if ending else await receive()

        return replay
