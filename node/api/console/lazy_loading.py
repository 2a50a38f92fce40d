"""Loads the console application lazily: on the first request, or shortly after startup.

Importing it would take a sixth of the node's startup time, and S3 does not need it. It is also loaded without a
request, because the disk that holds the program may fail before the first one arrives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from node.runtime.interfaces import CpuExecutor
from node.runtime.system.shielding import shield

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send


class LazyConsole:
    """An ASGI application that forwards to the real one, which `make` imports and builds in a thread."""

    def __init__(
        self,
        make: Callable[[], ASGIApp],
        cpu: CpuExecutor,
        wait_for_node: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._make, self._wait_for_node = make, wait_for_node
        self._cpu = cpu
        self._making: asyncio.Future[ASGIApp] | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        application = await self.load_app()
        if self._wait_for_node is not None:
            await self._wait_for_node()
        await application(scope, receive, send)

    async def load_app(self) -> ASGIApp:
        """Returns the application, loading it once. A cancelled caller does not stop it; a failure is retried."""
        making = self._making
        if making is None or (making.done() and making.exception() is not None):
            making = self._making = asyncio.ensure_future(self._cpu.run(self._make))
        return await shield(making)
