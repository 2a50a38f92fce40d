"""Keeps the S3 requests that wait for an unresponsive remote server from taking all permits of their class.

A server that responds is not limited. Once it has responded to no call for a request's `remote_wait_s`, that request
counts against the server's share of the class, which is about half. Requests beyond the share get 503, so the rest
of the class serves the requests that do not need this server.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator
from contextvars import ContextVar
from typing import Protocol

from node.base.errors import Shed
from node.runtime.guard.shares import Share, SharedLimit

REMOTE_WAIT_S = 1.0
_FRACTION = 0.6  # of the seven eighths that a SharedLimit divides
_FORGET_S = 30.0  # a server that had no calls for this long is assumed to respond


class RequestPermit(Protocol):
    """The admission permit of an S3 request."""

    weight: int

    @property
    def stalled_requests(self) -> SharedLimit | None:
        """The limit on the stalled requests of its class, or None if the permit was released."""

    @property
    def remote_wait_s(self) -> float:
        """How long a server may be unresponsive before this request counts as stalled."""


current_permit: ContextVar[RequestPermit | None] = ContextVar("permit", default=None)


class RemoteWaits:
    """The calls of this process that wait for one remote server."""

    def __init__(self, server: str) -> None:
        self._share = Share(server, _FRACTION)
        self._calls = 0
        self._unresponsive_since = 0.0
        # The time of the latest call, if it failed while the server was unresponsive.
        self._failed_at = -math.inf

    @contextlib.asynccontextmanager
    async def track(self) -> AsyncIterator[None]:
        """Wraps a call and its queueing. Raises Shed if the calling request has to give up its permit."""
        loop, permit = asyncio.get_running_loop(), current_permit.get()
        if not self._calls and loop.time() - self._failed_at > _FORGET_S:
            self._unresponsive_since = loop.time()
        interruption, cleanup = asyncio.timeout(None), contextlib.ExitStack()

        def check() -> None:
            if permit is None or (stalled := permit.stalled_requests) is None:
                return
            left_s = self._unresponsive_since + permit.remote_wait_s - loop.time()
            if left_s > 0.001:
                cleanup.callback(loop.call_later(left_s, check).cancel)
            elif stalled.try_acquire(self._share, permit.weight):
                cleanup.callback(stalled.release, self._share, permit.weight)
            else:
                interruption.reschedule(loop.time())

        self._calls += 1
        try:
            async with interruption:
                check()
                yield
        except BaseException as error:
            if loop.time() - self._unresponsive_since >= REMOTE_WAIT_S:
                self._failed_at = loop.time()
            if isinstance(error, TimeoutError) and interruption.expired():
                raise Shed(f"too many requests are waiting for {self._share.account}") from None
            raise
        else:
            self._unresponsive_since, self._failed_at = loop.time(), -math.inf
        finally:
            self._calls -= 1
            cleanup.close()
