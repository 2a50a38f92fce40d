"""Type aliases for ASGI, Python's web server interface, and the extensions that this server offers to applications.

Applications find the extensions in `scope["extensions"]`. Other ASGI servers do not provide them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from node.base import limits
from node.base.errors import HoldfastError

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]

# Fills the view with the next body bytes and returns their count. Raises TimeoutError if the client stalls.
ReceiveInto = Callable[[memoryview], Awaitable[int]]

ABORT = "holdfast.abort"  # a callable that aborts the connection
BEGAN = "holdfast.began"  # when the request headers arrived, on the monotonic clock
REJECTED_EARLY = "holdfast.hopeless"  # set after `would_reject_upload`: respond without awaiting
RECEIVE_INTO = "holdfast.receive_into"  # reads a body of known length without ASGI messages
RELAYED = "holdfast.relayed"  # a worker received the request and passed it to the main process
TLS = "holdfast.tls"  # the connection's TLS version

STALLED = "holdfast.stalled"  # message type: the client sent nothing for BODY_PROGRESS_TIMEOUT_S

EVENT_STREAM = (b"Content-Type", b"text/event-stream")  # marks a response that has no natural end

# Returns the status, headers and body of the response to an unparsable request.
ErrorResponder = Callable[[HoldfastError], tuple[int, Headers, bytes]]


def with_receive_timeout(receive: Receive) -> Receive:
    """Adds a timeout to another server's `receive`. This server enforces the timeout itself, at lower cost."""

    async def receive_in_time() -> Message:
        try:
            async with asyncio.timeout(limits.BODY_PROGRESS_TIMEOUT_S):
                return await receive()
        except TimeoutError:
            return {"type": STALLED}

    return receive_in_time


async def wait_for_disconnect(receive: Receive) -> None:
    """Returns when the client disconnects. The request body must have been read."""
    while (await receive())["type"] == "http.request":
        pass
