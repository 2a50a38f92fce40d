"""Holds back a worker's requests while it may have missed a change, so that neither process must give up on the other.

The main process dates its state updates, and its messages arrive in order. A request starts only when the worker has
an update from at most LEASE_S before the request arrived. So LEASE_S after the main process has sent a change, the
worker has either applied it or starts no new request, however slow it is.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable

from node.api.http.asgi import BEGAN, REJECTED_EARLY, App, Receive, Scope, Send
from node.api.s3.errors import bad_request_response
from node.base.errors import Unavailable
from node.base.limits import MAX_TIMEOUT_EXTENSION_S, QUIET_AFTER_S, WORKER_TIMEOUT_S
from node.runtime.interfaces import Clock

LEASE_S = QUIET_AFTER_S  # after this, peers acknowledge changes without a silent node
RENEWAL_TIMEOUT_S = WORKER_TIMEOUT_S + MAX_TIMEOUT_EXTENSION_S


class StateLease:
    """Tracks how recent a worker's knowledge of its node is."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.as_of = -math.inf
        self._renewed = asyncio.Event()

    def renew(self, as_of: float) -> None:
        self.as_of = max(self.as_of, as_of)
        self._renewed.set()
        self._renewed.clear()

    def is_valid(self) -> bool:
        return self._clock.monotonic() < self.as_of + LEASE_S

    async def wait_for_renewal(self) -> None:
        """Waits until the lease covers the time of this call, which even late updates achieve. Raises TimeoutError."""
        began = self._clock.monotonic()
        async with asyncio.timeout(RENEWAL_TIMEOUT_S):
            while self.as_of + LEASE_S <= began:
                await self._renewed.wait()


class LeasedApp:
    """An ASGI application that runs `app` only under the lease."""

    def __init__(self, app: App, lease: StateLease) -> None:
        self._app, self._lease = app, lease
        self.would_reject_upload = getattr(app, "would_reject_upload", None)  # for the HTTP server

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        # An early rejection authorizes nothing, and must not suspend.
        if self._lease.is_valid() or REJECTED_EARLY in scope.get("extensions", {}):
            return self._app(scope, receive, send)
        return self._run_after_renewal(scope, receive, send)

    async def _run_after_renewal(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await self._lease.wait_for_renewal()
        except TimeoutError:
            error = Unavailable("the node's main process is unresponsive")
            status, headers, body = bad_request_response(error)
            headers.append((b"Content-Length", b"%d" % len(body)))
            await send({"type": "http.response.start", "status": status, "headers": headers})
            await send({"type": "http.response.body", "body": body})
            return
        # The deadline starts now, as it does for a request that a stalled process reads late.
        scope.get("extensions", {}).pop(BEGAN, None)
        await self._app(scope, receive, send)
