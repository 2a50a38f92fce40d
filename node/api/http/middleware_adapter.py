"""Presents standard ASGI to middleware, although the server and the application around it use extensions.

The order is: server, `call_middleware`, middleware, `call_application`, application.
"""

from __future__ import annotations

from node.api.http.asgi import RECEIVE_INTO, STALLED, App, Message, Receive, Scope, Send

ADAPTER = "holdfast.middleware_adapter"  # the scope's key for the request's adapter


class MiddlewareAdapter:
    """Translates the messages of one request on both sides of the middleware."""

    def __init__(self) -> None:
        self._has_stalled = False
        # ASGI's header names are lower case, but some S3 clients depend on their spelling.
        self._spellings: dict[bytes, bytes] = {}

    async def call_middleware(self, app: App, scope: Scope, receive: Receive, send: Send) -> None:
        async def receive_from_server() -> Message:
            if not self._has_stalled:
                message = await receive()
                if message["type"] != STALLED:
                    return message
                self._has_stalled = True
            return {"type": "http.disconnect"}  # Starlette would ignore STALLED and wait forever

        async def send_to_server(message: Message) -> None:
            if message["type"] != "http.response.start":
                await send(message)
                return
            given = message.get("headers", ())
            headers = [(self._spellings.get(name, name), value) for name, value in given]
            await send({**message, "headers": headers})
            if all(name.lower() != b"content-length" for name, _ in headers):
                # Starlette drops the empty chunk with which an event stream sends its headers.
                await send({"type": "http.response.body", "body": b"", "more_body": True})

        # Reading directly from the socket would hide the body from the middleware.
        scope.get("extensions", {}).pop(RECEIVE_INTO, None)
        await app({**scope, ADAPTER: self}, receive_from_server, send_to_server)

    async def call_application(self, app: App, scope: Scope, receive: Receive, send: Send) -> None:
        async def receive_from_middleware() -> Message:
            message = await receive()
            is_timeout = self._has_stalled and message["type"] == "http.disconnect"
            return {"type": STALLED} if is_timeout else message

        async def send_to_middleware(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = message["headers"]
                self._spellings = {name.lower(): name for name, _ in headers}
                await send({**message, "headers": [(name.lower(), v) for name, v in headers]})
            else:  # middleware may keep the chunk, while the application reuses its buffer
                await send({**message, "body": bytes(message.get("body", b""))})

        await app(scope, receive_from_middleware, send_to_middleware)
