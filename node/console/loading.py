"""The console's application, loaded when somebody first asks for a page, or some time after the start.

Its pages, models and routes take a sixth of a node's start, and nobody needs them for a node to serve. That is not
left until somebody asks: by then the disk that has the program may be gone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from node.runtime.ports import Cpu

if TYPE_CHECKING:
    from node.http.asgi import Receive, Scope, Send  # with all the models


class LateConsole:
    """An ASGI application. `make`, called in a thread, imports the real one and gives it."""

    def __init__(self, make: Callable[[], Any], cpu: Cpu) -> None:
        self._make = make
        self._cpu = cpu
        self._making: asyncio.Future[Any] | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        application = await self.application()
        await application(scope, receive, send)

    async def application(self) -> Any:
        """Loaded once, whoever asks and goes away meanwhile; tried again where that failed."""
        making = self._making
        if making is None or (making.done() and making.exception() is not None):
            making = self._making = asyncio.ensure_future(self._cpu.run(self._make))
        return await asyncio.shield(making)
