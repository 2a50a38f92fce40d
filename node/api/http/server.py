"""An HTTP server on the node's event loop. uvicorn listens and shuts down; node.api.http.connection handles clients."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Sequence
from typing import Any, cast

from uvicorn import Config, Server

from node.api.http.acceptor import Acceptor
from node.api.http.asgi import App, ErrorResponder
from node.api.http.connection import HttpConnection
from node.api.http.input_budget import InputBudget
from node.api.http.request_cycle import KeepAlive
from node.api.http.tls_acceptor import TlsAcceptor
from node.base import limits
from node.base.errors import CannotListen

_CANCEL_TIMEOUT_S = 0.5
_BACKLOG = 1024
_ACCEPT_BATCH = 4  # per event loop iteration; uvloop accepts only one per descriptor


async def open_listener(
    host: str, port: int, backlog: int | None = _BACKLOG, *, shared: bool = False
) -> socket.socket:
    """Returns a listening socket. Raises CannotListen. `shared` sets SO_REUSEPORT.

    If `backlog` is None, the socket is only bound, and the server that receives it starts listening. An empty `host`
    means all addresses, including IPv6 if the machine has it.
    """
    is_dual_stack = not host and socket.has_dualstack_ipv6()
    host = host or ("::" if is_dual_stack else "0.0.0.0")
    listener: socket.socket | None = None
    try:
        found = await asyncio.get_running_loop().getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        family, kind, protocol, _, address = found[0]
        listener = socket.socket(family, kind, protocol)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_dual_stack:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        if shared:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listener.setblocking(False)
        listener.bind(address)
        if backlog is not None:
            listener.listen(backlog)
    except OSError as error:
        if listener is not None:
            listener.close()
        raise CannotListen(
            f"cannot listen on {host}:{port}: {error.strerror or error}. Another program may "
            "be using the port, or the address may not belong to this machine."
        ) from error
    return listener


class HttpServer:
    """Serves an ASGI application on one port, without lifespan events.

    `refusal` builds the response to an unparsable request.
    """

    def __init__(
        self,
        app: App,
        host: str,
        port: int,
        *,
        refusal: ErrorResponder,
        tls: ssl.SSLContext | None = None,
        tls_budget: InputBudget | None = None,
        backlog: int = _BACKLOG,
        listener: socket.socket | None = None,
    ) -> None:
        """`listener` is a socket that another process has already bound. Servers can share a `tls_budget`."""
        self._host = host
        self._port = port
        self._backlog = backlog
        self._listener = listener
        self._sockets: list[socket.socket] = []
        self._tls = tls
        self._tls_budget = tls_budget or InputBudget(limits.IDLE_TLS_BYTES)
        self._acceptors: list[Acceptor] = []
        self._keep_alive = KeepAlive()
        budget, unread = InputBudget(), InputBudget(limits.UNREAD_OUTPUT_BYTES)

        def connect(**_: Any) -> HttpConnection:
            state = self._server.server_state
            return HttpConnection(
                app, refusal, state, budget, self._tls_budget, unread, self._keep_alive
            )

        config = Config(
            app,
            interface="asgi3",
            http=cast(type[asyncio.Protocol], connect),
            ws="none",
            lifespan="off",
            log_config=None,
            proxy_headers=False,
            backlog=backlog,
        )
        config.load()
        self._connect = connect
        self._server: Server = Server(config)
        self._server.lifespan = config.lifespan_class(config)

    @property
    def port(self) -> int:
        """The listening port, which the kernel chooses if 0 was given."""
        assert self._sockets, "start() has not been called"
        port: int = self._sockets[0].getsockname()[1]
        return port

    async def start(self) -> None:
        """Starts listening. Raises CannotListen if the address cannot be bound."""
        listener = self._listener or await open_listener(self._host, self._port, self._backlog)
        listener.listen(self._backlog)
        if self._tls is not None:
            await self._start_acceptors([listener])
            return
        self._sockets = [listener, *(listener.dup() for _ in range(_ACCEPT_BATCH - 1))]
        await self._server.startup(sockets=self._sockets)

    async def _start_acceptors(self, listeners: Sequence[socket.socket]) -> None:
        self._sockets = list(listeners)
        await self._server.startup(sockets=[])
        self._acceptors = [
            Acceptor(each, self._connect, _ACCEPT_BATCH)
            if self._tls is None
            else TlsAcceptor(each, self._tls, self._connect, self._tls_budget, _ACCEPT_BATCH)
            for each in listeners
        ]

    async def stop(self, grace_s: float) -> None:
        """Stops accepting connections, waits up to `grace_s` for requests to finish, then aborts the rest."""
        if not self._sockets:
            return
        while self._acceptors:
            self._acceptors.pop().stop()
        self._server.config.timeout_graceful_shutdown = grace_s  # type: ignore[assignment]
        state = self._server.server_state
        await self._server.shutdown(sockets=self._sockets)
        if state.tasks:  # cancelled tasks still send their error responses
            await asyncio.wait(list(state.tasks), timeout=_CANCEL_TIMEOUT_S)
        for connection in list(state.connections):
            if not connection.transport.is_closing():
                connection.transport.abort()
