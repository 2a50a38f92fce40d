"""Accepts TLS connections. The event loop's own server would allow any number of handshakes, for a minute each."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from node.api.http.acceptor import Acceptor
from node.api.http.input_budget import InputBudget
from node.base import limits

# OpenSSL accepts a ClientHello of 128 KiB, and it is buffered on the way.
_HANDSHAKE_BYTES = 320 * limits.KIB
_HANDSHAKE_TIMEOUT_S = 30.0  # a busy client may be opening hundreds of connections
BURST_S = 5.0


class _Handshake:
    def __init__(self, client: socket.socket) -> None:
        self._client = client

    def abort(self) -> None:
        with suppress(OSError):
            self._client.shutdown(socket.SHUT_RDWR)


class TlsAcceptor(Acceptor):
    """Runs the handshakes of a listening socket, and charges them to `budget`."""

    def __init__(
        self,
        listener: socket.socket,
        context: ssl.SSLContext,
        connect: Callable[[], asyncio.Protocol],
        budget: InputBudget,
        batch: int,
    ) -> None:
        super().__init__(listener, connect, batch)
        self._context = context
        self._budget = budget
        self._handshakes: dict[asyncio.Task[None], _Handshake] = {}
        self._full_since = self._last_full_at = float("-inf")

    def stop(self) -> None:
        super().stop()
        for handshake in self._handshakes.values():
            handshake.abort()

    def _should_defer(self) -> bool:
        """A burst of clients waits in the kernel's backlog. If it lasts, new handshakes displace stalled ones."""
        if 2 * len(self._handshakes) * _HANDSHAKE_BYTES < self._budget.max_bytes:
            return False
        now = self._loop.time()
        if now - self._last_full_at > BURST_S:
            self._full_since = now
        self._last_full_at = now
        return now - self._full_since < BURST_S

    def _start_opening(self, client: socket.socket) -> asyncio.Task[None]:
        task = super()._start_opening(client)
        handshake = self._handshakes[task] = _Handshake(client)
        self._budget.hold(handshake, _HANDSHAKE_BYTES)
        task.add_done_callback(lambda done: self._budget.hold(self._handshakes.pop(done), 0))
        return task

    async def _open(self, client: socket.socket) -> None:
        # The transport gets a descriptor of its own, so that `abort` never uses one that the loop has closed.
        with client, suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(
                self._connect,
                client.dup(),
                ssl=self._context,
                ssl_handshake_timeout=_HANDSHAKE_TIMEOUT_S,
            )
