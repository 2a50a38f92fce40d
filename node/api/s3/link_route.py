"""The route on the S3 port at which a primary and its standby call each other."""

from __future__ import annotations

from collections.abc import Callable

from node.api.http.asgi import Receive, Scope, Send
from node.api.http.body_buffer import BodyBuffer
from node.base.errors import Unavailable
from node.services.standby import link_messages as wire
from node.services.standby.link_transport import LinkEndpoint

RAW_PATH = wire.PATH.encode()
MAX_BODY_BYTES = wire.MAX_REQUEST_BYTES + wire.OVERHEAD_BYTES
_SEALED, _TEXT = wire.CONTENT_TYPE.encode(), b"text/plain"


def is_link_request(scope: Scope) -> bool:
    """In a virtual-hosted bucket the path is a key, but no S3 operation posts to a key without a query."""
    return scope["raw_path"] == RAW_PATH and scope["method"] == "POST" and not scope["query_string"]


class LinkRoute:
    """An ASGI application. `get_endpoint` raises Unavailable while the node is starting."""

    def __init__(self, get_endpoint: Callable[[], LinkEndpoint]) -> None:
        self._get_endpoint = get_endpoint
        self._bodies = BodyBuffer()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        status, body = await self._respond(receive)
        headers = [
            (b"Content-Type", _SEALED if status == 200 else _TEXT),
            (b"Content-Length", b"%d" % len(body)),
            (b"Cache-Control", b"no-store, no-transform"),
        ]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _respond(self, receive: Receive) -> tuple[int, bytes]:
        request, ending = await self._bodies.read(receive, MAX_BODY_BYTES)
        if len(request) > MAX_BODY_BYTES:
            return 413, b"the request is too large"
        if ending:
            return 503, b"the request arrived too slowly"
        try:
            response = await self._get_endpoint().respond(request)
        except Unavailable:
            return 503, b"the node is not ready"
        return (403, response.value) if isinstance(response, wire.Refusal) else (200, response)
