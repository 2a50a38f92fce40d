"""ASGI as this server speaks it: its shapes, and what an application gets beyond the standard.

Applications find the extensions in `scope["extensions"]`; behind another server there are none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from node import limits
from node.errors import HoldfastError

# ASGI's own shapes are open mappings.
Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]

# Fills the view with the next bytes of a body and says how many; TimeoutError when none come.
ReceiveInto = Callable[[memoryview], Awaitable[int]]

ABORT = "holdfast.abort"  # breaks the connection off
BEGAN = "holdfast.began"  # when the request's head arrived, on the monotonic clock
REJECTED_EARLY = "holdfast.hopeless"  # the application's `refuses` said so: the answer must not wait for anything
RECEIVE_INTO = "holdfast.receive_into"  # a body of announced length, past the messages
TLS = "holdfast.tls"  # the version that the connection speaks

STALLED = "holdfast.stalled"  # message type: the client sent nothing for BODY_PROGRESS_TIMEOUT_S

# Status, headers and body for a client whose bytes never became a request.
Refusal = Callable[[HoldfastError], tuple[int, Headers, bytes]]


def with_receive_timeout(receive: Receive) -> Receive:
    """`receive` of a server that would wait for ever. Our own bounds its waits itself, at less cost."""

    async def receive_in_time() -> Message:
        try:
            async with asyncio.timeout(limits.BODY_PROGRESS_TIMEOUT_S):
                return await receive()
        except TimeoutError:
            return {"type": STALLED}

    return receive_in_time
