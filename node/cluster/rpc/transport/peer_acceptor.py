"""Accepts connections on the peer port or a data port, and limits those that have not authenticated yet.

Refusing connections at the limit would let a stranger lock the peers out. A new connection therefore replaces the
oldest unauthenticated one of the host that has the most. Peers connect in bursts, so a host from which a caller has
authenticated gets a higher limit of its own. All other hosts are strangers, and share one.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from node.base import limits
from node.runtime.network.name_resolver import RESOLVER, Addresses

MAX_PER_PEER_HOST = 1024
AUTHENTICATION_S = limits.SLOWEST_PEER_S
STOP_S = 1.0  # wait for cancelled handlers at shutdown

_BACKLOG = 4096
_PAUSE_S = 0.1
_ACCEPTS_PER_POLL = 16

# Serves and closes a socket. It calls its second argument once the caller has authenticated.
Serve = Callable[[socket.socket, Callable[[], None]], Coroutine[Any, Any, None]]


class PeerAcceptor:
    """Runs `serve` in a task for each connection, and cancels the task to drop the connection."""

    def __init__(self, serve: Serve, max_strangers: int) -> None:
        self._max_strangers = max_strangers
        self._serve = serve
        self._listeners: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()
        # The timeouts of the unauthenticated connections by host, oldest first.
        self._pending: dict[str, dict[asyncio.Task[None], asyncio.TimerHandle]] = {}
        self._peer_hosts: set[str] = set()  # those from which a caller has authenticated

    @property
    def connections(self) -> int:
        return len(self._tasks)

    async def start(self, host: str, port: int) -> int:
        """Starts listening and returns the bound port. Raises OSError if it is unavailable."""
        self._listeners = _open_listeners(host, await RESOLVER.resolve_peer(host), port)
        for listener in self._listeners:
            listener.setblocking(False)
            self._watch(listener)
        return int(self._listeners[0].getsockname()[1])

    def close_port(self) -> None:
        while self._listeners:
            listener = self._listeners.pop()
            asyncio.get_running_loop().remove_reader(listener)
            listener.close()

    async def stop(self) -> None:
        self.close_port()
        for task in self._tasks:
            _cancel_once_started(task)
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_S)

    def _watch(self, listener: socket.socket) -> None:
        if listener in self._listeners:
            asyncio.get_running_loop().add_reader(listener, self._accept, listener)

    def _pause(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(listener)
        loop.call_later(_PAUSE_S, self._watch, listener)

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(_ACCEPTS_PER_POLL):
            try:
                connection, address = listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:  # out of descriptors or memory
                self._pause(listener)
                return
            self._make_room(address[0])
            self._start_serving(connection, address[0])

    def _make_room(self, host: str) -> None:
        if host in self._peer_hosts:
            counts, limit = {host: len(self._pending.get(host, ()))}, MAX_PER_PEER_HOST
        else:
            counts = {h: len(own) for h, own in self._pending.items() if h not in self._peer_hosts}
            limit = self._max_strangers
        if sum(counts.values()) >= limit:
            busiest = max(counts, key=counts.__getitem__)
            self._drop(busiest, next(iter(self._pending[busiest])))

    def _start_serving(self, connection: socket.socket, host: str) -> None:
        def on_authenticated() -> None:
            self._peer_hosts.add(host)
            self._remove_pending(host, task)

        loop = asyncio.get_running_loop()
        connection.setblocking(False)
        task = loop.create_task(self._serve(connection, on_authenticated))
        timeout = loop.call_later(AUTHENTICATION_S, self._drop, host, task)
        self._pending.setdefault(host, {})[task] = timeout
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(partial(self._remove_pending, host))

    def _drop(self, host: str, task: asyncio.Task[None]) -> None:
        self._remove_pending(host, task)
        _cancel_once_started(task)

    def _remove_pending(self, host: str, task: asyncio.Task[None]) -> None:
        if task in self._pending.get(host, ()):
            self._pending[host].pop(task).cancel()
            if not self._pending[host]:
                del self._pending[host]


def _cancel_once_started(task: asyncio.Task[None]) -> None:
    """A task that is cancelled before its first step would not close its socket."""
    task.get_loop().call_soon(task.cancel)


def _open_listeners(host: str, addresses: Addresses, port: int) -> list[socket.socket]:
    """Listens on each local address of `host`. Either wildcard address stands for both IPv4 and IPv6."""
    listen = partial(socket.create_server, backlog=_BACKLOG)
    if host in ("0.0.0.0", "::"):
        if socket.has_dualstack_ipv6():
            return [listen(("", port), family=socket.AF_INET6, dualstack_ipv6=True)]
        return [listen(("", port))]
    listeners: list[socket.socket] = []
    for each in addresses:
        family, _, _, _, address = socket.getaddrinfo(each, port, flags=socket.AI_NUMERICHOST)[0]
        try:
            listeners.append(listen((address[0], port, *address[2:]), family=family))
            port = listeners[0].getsockname()[1]
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                for listener in listeners:
                    listener.close()
                raise
    if not listeners:
        raise OSError(errno.EADDRNOTAVAIL, f"{host} is not an address of this machine")
    return listeners
