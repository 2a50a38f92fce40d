"""An HTTP server on listening sockets that other processes hold too, and that they pass back and forth.

The sockets stay open throughout, so no connection in their backlogs is reset.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Container, Sequence

from node.api.http.asgi import App, ErrorResponder
from node.api.http.input_budget import InputBudget
from node.api.http.server import HttpServer


class SharedHttpServer(HttpServer):
    """Implements `node.app.machine.SharedServer`."""

    def __init__(
        self,
        app: App,
        listeners: Sequence[socket.socket],
        may_accept: Callable[[], bool],
        *,
        refusal: ErrorResponder,
        tls: ssl.SSLContext | None = None,
        tls_budget: InputBudget | None = None,
    ) -> None:
        super().__init__(app, "", 0, refusal=refusal, tls=tls, tls_budget=tls_budget)
        self._listeners = listeners
        self._may_accept = may_accept

    async def start(self) -> None:
        await self._start_acceptors(self._listeners)
        for acceptor in self._acceptors:
            acceptor.may_accept = self._may_accept

    def accept_from(self, positions: Container[int]) -> None:
        for position, acceptor in enumerate(self._acceptors):
            acceptor.set_accepting(position in positions)

    def set_keep_alive(self, keeps_alive: bool) -> None:
        self._keep_alive.is_allowed = keeps_alive

    def count_connections(self) -> int:
        state = self._server.server_state
        opening = sum(len(acceptor.opening) for acceptor in self._acceptors)
        # A request can outlive its connection.
        return opening + max(len(state.connections), len(state.tasks))
