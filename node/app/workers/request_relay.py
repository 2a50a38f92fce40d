"""Relays health, metrics, IAM and admin requests from a worker to the main process.

The request and the response are one message each, unless the response is an event stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.api.http.asgi import EVENT_STREAM, RELAYED, TLS, Message, Receive, Scope, Send
from node.api.http.body_buffer import BodyBuffer
from node.app.workers.messages import (
    MessageType,
    RelayedRequest,
    RelayedResponse,
    decode_relayed,
    decode_response,
    encode,
)
from node.app.workers.relayed_streams import RelayedStream, RelayedStreams, send_relayed_stream
from node.base.errors import HoldfastError, Shed
from node.base.limits import ARCHIVES_WAITING, FORM_CONCURRENCY, FORMS_WAITING, QUERY_BODY_BYTES
from node.runtime.guard.bulkhead import Bulkhead

RELAY_TIMEOUT_S = 60.0
_UNAVAILABLE = b"the node is busy, or stopping"
_REFUSED = RelayedResponse(
    503,
    ((b"Content-Type", b"text/plain"), (b"Content-Length", b"%d" % len(_UNAVAILABLE))),
    _UNAVAILABLE,
)


class RequestRelay:
    """An ASGI application that forwards selected requests to the main process. `max_bytes` limits the body."""

    def __init__(
        self,
        request: Callable[[int, bytes], asyncio.Future[bytes]],
        takes: Callable[[Scope], bool] = lambda _scope: True,
        max_bytes: int = 0,
        small_bytes: int = QUERY_BODY_BYTES,
    ) -> None:
        """Bodies above `small_bytes` are relayed one at a time."""
        self.handles = takes
        self._request = request
        self._max_bytes = max_bytes
        self._small_bytes = small_bytes
        self._bulkhead = Bulkhead(
            "requests relayed to the main process", FORM_CONCURRENCY, FORMS_WAITING
        )
        # Only the main process authenticates, so anyone can make a worker hold a body.
        self._bodies = BodyBuffer()
        self._large = Bulkhead("large requests relayed to the main process", 1, ARCHIVES_WAITING)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self._max_bytes:
            await _send_response(await self._forward_request(scope, b"", ""), send)
            return
        is_large = self._max_body_bytes(scope) > self._small_bytes
        bulkhead = self._large if is_large else self._bulkhead
        small = None if is_large else await self._bodies.read(receive, self._max_bytes)
        try:
            async with asyncio.timeout(RELAY_TIMEOUT_S):
                await bulkhead.acquire()
        except Shed, TimeoutError:
            await _send_response(_REFUSED, send)
            return
        try:
            body, ending = small or await self._bodies.read(receive, self._max_bytes)
            response = await self._forward_request(scope, body, ending)
        finally:
            bulkhead.release()
        del body, small
        await _send_response(response, send)
        if response.stream:  # the main process limits the number of streams
            await send_relayed_stream(self._request, response.stream, receive, send)

    def _max_body_bytes(self, scope: Scope) -> int:
        headers = dict(scope["headers"])
        if b"transfer-encoding" in headers:
            return self._max_bytes
        return min(int(headers.get(b"content-length", 0)), self._max_bytes)

    async def _forward_request(self, scope: Scope, body: bytes, ending: str) -> RelayedResponse:
        relayed = RelayedRequest(
            method=scope["method"],
            path=scope["path"],
            raw_path=scope["raw_path"],
            query=scope["query_string"],
            headers=tuple(scope["headers"]),
            client=scope.get("client"),
            server=scope.get("server"),
            scheme=scope["scheme"],
            tls=scope.get("extensions", {}).get(TLS, ""),
            body=body,
            ending=ending,
        )
        try:
            async with asyncio.timeout(RELAY_TIMEOUT_S):
                return decode_response(await self._request(MessageType.RELAY, encode(relayed)))
        except HoldfastError, TimeoutError:
            return _REFUSED


async def _send_response(response: RelayedResponse, send: Send) -> None:
    headers = list(response.headers)
    await send({"type": "http.response.start", "status": response.status, "headers": headers})
    more = bool(response.stream)
    await send({"type": "http.response.body", "body": response.body, "more_body": more})


async def handle_relayed_request(
    app: Callable[[Scope, Receive, Send], Awaitable[None]],
    payload: bytes,
    streams: RelayedStreams,
) -> bytes:
    relayed = decode_relayed(payload)
    scope: Scope = {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "1.1",
        "method": relayed.method,
        "path": relayed.path,
        "raw_path": relayed.raw_path,
        "query_string": relayed.query,
        "headers": list(relayed.headers),
        "client": relayed.client,
        "server": relayed.server,
        "scheme": relayed.scheme,
        "root_path": "",
        "extensions": {RELAYED: True, TLS: relayed.tls} if relayed.tls else {RELAYED: True},
    }
    given: list[Message] = [
        {"type": "http.request", "body": relayed.body, "more_body": bool(relayed.ending)}
    ]

    stream = RelayedStream()
    is_streaming: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def receive() -> Message:
        if is_streaming.done():
            await stream.closed.wait()
        return given.pop() if given else {"type": relayed.ending or "http.disconnect"}

    status, body = 500, bytearray()
    headers: tuple[tuple[bytes, bytes], ...] = ()

    async def send(message: Message) -> None:
        nonlocal status, headers
        if message["type"] == "http.response.start":
            status = message["status"]
            headers = tuple((bytes(name), bytes(value)) for name, value in message["headers"])
            if EVENT_STREAM in headers:
                is_streaming.set_result(None)
        elif is_streaming.done():
            await stream.write(message.get("body", b""), more=message.get("more_body", False))
        else:
            body.extend(message.get("body", b""))

    application = asyncio.ensure_future(app(scope, receive, send))
    try:
        await asyncio.wait((application, is_streaming), return_when=asyncio.FIRST_COMPLETED)
    except asyncio.CancelledError:
        application.cancel()
        raise
    if is_streaming.done():
        return encode(RelayedResponse(status, headers, b"", streams.add(stream, application)))
    application.result()
    return encode(RelayedResponse(status, headers, bytes(body)))
