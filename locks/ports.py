"""Interfaces that the lock library depends on: transport, clock, random numbers and metrics."""

from __future__ import annotations

import asyncio
from typing import Protocol

from locks.messages import Reply, Request


class LockTransport(Protocol):
    async def call(self, server: str, message: Request, timeout_s: float) -> Reply:
        """Calls one lock server, which may be this node's own. Any exception counts as no response."""


class LockClock(Protocol):
    def monotonic(self) -> float: ...

    async def sleep(self, seconds: float) -> None: ...


class LockRng(Protocol):
    def uniform(self, low: float, high: float) -> float: ...


class LockObserver(Protocol):
    def on_retry(self, resource_class: str) -> None: ...

    def on_timeout(self, resource_class: str) -> None:
        """Reports that an acquire failed after all its retries."""

    def on_acquired(self, resource_class: str, seconds: float) -> None: ...

    def on_lost(self, resource_class: str) -> None: ...


async def call_with_timeout(
    transport: LockTransport, server: str, message: Request, timeout_s: float
) -> Reply:
    """Makes one call with a timeout. The call starts inside the task, so cancelling an unstarted task leaks nothing."""
    async with asyncio.timeout(timeout_s):
        return await transport.call(server, message, timeout_s)


# Former names, kept for code that imports them.
bounded_call = call_with_timeout
