"""Sends a response that has no end, such as an event stream. It holds no admission permit and has no deadline."""

from __future__ import annotations

import asyncio

from node.api.http.asgi import Receive, Send
from node.api.s3.response_writer import ResponseWriter
from node.api.s3.types import Reply
from node.base import limits
from node.base.errors import DeadlineExceeded
from node.services.events.event_listeners import run_until_first_ends


async def send_stream(
    reply: Reply, responder: ResponseWriter, receive: Receive, send: Send
) -> None:
    """Runs `reply.stream` until the client disconnects. Raises the stream's error, which aborts the connection."""
    assert reply.stream is not None
    writing = asyncio.Lock()

    async def write(data: bytes) -> None:
        try:
            async with writing, asyncio.timeout(limits.BODY_PROGRESS_TIMEOUT_S):
                await send({"type": "http.response.body", "body": data, "more_body": True})
        except TimeoutError:
            raise DeadlineExceeded("the client read the stream too slowly") from None
        responder.sent_bytes += len(data)

    async def wait_for_disconnect() -> None:
        while (await receive())["type"] == "http.request":
            pass

    await responder.send_headers(reply.status, reply.headers)
    await write(b"")  # sends the headers
    await run_until_first_ends(wait_for_disconnect(), reply.stream(write))
