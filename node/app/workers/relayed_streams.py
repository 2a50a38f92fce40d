"""Passes a response without an end, such as `mc admin trace`, from the main process to a worker's client.

The worker requests one chunk at a time, so a slow client slows the application down instead of filling a buffer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count

from node.api.http.asgi import Receive, Send, wait_for_disconnect
from node.app.workers.messages import MessageType, RelayedResponse, decode_response, encode
from node.base.errors import HoldfastError

TIMEOUT_S = 60.0  # for either side to take or send the next chunk; streams send keep-alives sooner


class RelayedStream:
    """The main process's end of one streamed response."""

    def __init__(self) -> None:
        self.closed = asyncio.Event()
        self._chunks: asyncio.Queue[tuple[bytes, bool]] = asyncio.Queue(1)

    async def write(self, chunk: bytes, *, more: bool) -> None:
        """Waits until the worker has room for the chunk. Closes the stream if the worker has stopped reading."""
        if self.closed.is_set():
            return
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._chunks.put((chunk, more))
        except TimeoutError:
            self.close()

    async def read(self) -> tuple[bytes, bool]:
        """Returns the next chunk and whether more follow."""
        with suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                if not self.closed.is_set():
                    return await self._chunks.get()
        return b"", False

    def close(self) -> None:
        self.closed.set()
        if self._chunks.full():
            self._chunks.get_nowait()  # releases a waiting `write`


class RelayedStreams:
    """The streamed responses that the main process is sending to one worker."""

    def __init__(self) -> None:
        self._open: dict[bytes, tuple[RelayedStream, asyncio.Future[None]]] = {}
        self._numbers = count(1)

    def add(self, stream: RelayedStream, application: asyncio.Future[None]) -> bytes:
        identifier = b"%d" % next(self._numbers)
        self._open[identifier] = stream, application
        return identifier

    async def read(self, identifier: bytes) -> bytes:
        chunk, more = b"", False
        if identifier in self._open:
            chunk, more = await self._open[identifier][0].read()
        return encode(RelayedResponse(200, (), chunk, identifier if more else b""))

    def close(self, identifier: bytes) -> bytes:
        if identifier in self._open:
            self._open.pop(identifier)[0].close()
        return b""


async def send_relayed_stream(
    request: Callable[[int, bytes], asyncio.Future[bytes]],
    identifier: bytes,
    receive: Receive,
    send: Send,
) -> None:
    """Sends the body of a streamed response to the worker's client, until either side ends it."""
    disconnected = asyncio.ensure_future(wait_for_disconnect(receive))
    try:
        with suppress(HoldfastError, TimeoutError):  # the main process is stopping
            more = True
            while more and not disconnected.done():
                async with asyncio.timeout(TIMEOUT_S):
                    response = decode_response(await request(MessageType.RELAY_READ, identifier))
                await send({"type": "http.response.body", "body": response.body, "more_body": True})
                more = bool(response.stream)
        await send({"type": "http.response.body", "body": b"", "more_body": False})
    finally:
        disconnected.cancel()
        closing = request(MessageType.RELAY_CLOSE, identifier)
        closing.add_done_callback(lambda done: done.cancelled() or done.exception())
