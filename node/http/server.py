"""HTTP servers for the node's loop: uvicorn listens and stops, node.http.connection speaks to clients."""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import Any, cast

from uvicorn import Config, Server

from node.errors import CannotListen
from node.http.asgi import Refusal
from node.http.connection import HttpConnection, Register

_CANCEL_TIMEOUT_S = 0.5
_BACKLOG = 1024
_ACCEPT_BATCH = 4  # in one turn of the loop; uvloop accepts but one at each descriptor


async def listening(
    host: str, port: int, backlog: int | None = _BACKLOG, *, shared: bool = False
) -> socket.socket:
    """A socket that listens there; CannotListen. `shared`: with others that say so, who get their part of clients.

    `backlog` None: it has the address, and listens when a server gets it.
    """
    listener: socket.socket | None = None
    try:
        found = await asyncio.get_running_loop().getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        family, kind, protocol, _, address = found[0]
        listener = socket.socket(family, kind, protocol)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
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
            f"cannot listen on {host}:{port}: {error.strerror or error}. Another program "
            "may hold the port, or the address may not be one of this machine."
        ) from error
    return listener


class HttpServer:
    """One listening port on the running loop. `app` is any ASGI application; no lifespan is run.

    `refusal`: the answer to what never became a request.
    """

    def __init__(
        self,
        app: Any,
        host: str,
        port: int,
        *,
        refusal: Refusal,
        tls: ssl.SSLContext | None = None,
        backlog: int = _BACKLOG,
        listener: socket.socket | None = None,
    ) -> None:
        """`listener`: where another process has taken the address already."""
        self._host = host
        self._port = port
        self._backlog = backlog
        self._listener = listener
        self._sockets: list[socket.socket] = []  # all of them the same

        def connect(*, server_state: Register, **_: Any) -> HttpConnection:
            return HttpConnection(app, refusal, server_state)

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
        config.ssl = tls
        self._server = Server(config)
        self._server.lifespan = config.lifespan_class(config)

    @property
    def port(self) -> int:
        """The port listened on; the system's choice when it was given as 0."""
        assert self._sockets, "start() comes first"
        port: int = self._sockets[0].getsockname()[1]
        return port

    async def start(self) -> None:
        """Listen. CannotListen when the address cannot be taken."""
        listener = self._listener or await listening(self._host, self._port, self._backlog)
        listener.listen(self._backlog)
        self._sockets = [listener, *(listener.dup() for _ in range(_ACCEPT_BATCH - 1))]
        await self._server.startup(sockets=self._sockets)

    async def stop(self, grace_s: float) -> None:
        """Accept nothing more, let requests end for up to `grace_s`, then cut the rest off."""
        if not self._sockets:
            return
        self._server.config.timeout_graceful_shutdown = grace_s  # type: ignore[assignment]
        state = self._server.server_state
        await self._server.shutdown(sockets=self._sockets)
        if state.tasks:  # they were cancelled, and tell their clients
            await asyncio.wait(list(state.tasks), timeout=_CANCEL_TIMEOUT_S)
        for connection in list(state.connections):
            if not connection.transport.is_closing():
                connection.transport.abort()
