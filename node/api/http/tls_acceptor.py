"""Accepts TLS connections. The event loop's own server would allow any number of handshakes, for a minute each."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from node.api.http.input_budget import InputBudget
from node.base import limits

# OpenSSL accepts a ClientHello of 128 KiB, and it is buffered on the way.
_HANDSHAKE_BYTES = 320 * limits.KIB
_RETRY_S = 0.02
_HANDSHAKE_TIMEOUT_S = 30.0  # a busy client may be opening hundreds of connections
BURST_S = 5.0


class _Handshake:
    def __init__(self, client: socket.socket) -> None:
        self._client = client

    def abort(self) -> None:
        with suppress(OSError):
            self._client.shutdown(socket.SHUT_RDWR)


class TlsAcceptor:
    """Runs the handshakes of a listening socket, and charges them to `budget`."""

    def __init__(
        self,
        listener: socket.socket,
        context: ssl.SSLContext,
        connect: Callable[[], asyncio.Protocol],
        budget: InputBudget,
        batch: int,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._listener = listener
        self._context = context
        self._connect = connect
        self._budget = budget
        self._batch = batch
        self._handshakes: dict[asyncio.Task[None], _Handshake] = {}
        self._retry: asyncio.TimerHandle | None = None
        self._full_since = self._last_full_at = float("-inf")
        listener.setblocking(False)
        self._listen()

    def stop(self) -> None:
        self._loop.remove_reader(self._listener.fileno())
        if self._retry is not None:
            self._retry.cancel()
        for handshake in self._handshakes.values():
            handshake.abort()

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _pause(self) -> None:
        self._loop.remove_reader(self._listener.fileno())
        self._retry = self._loop.call_later(_RETRY_S, self._listen)

    def _should_defer(self) -> bool:
        """A burst of clients waits in the kernel's backlog. If it lasts, new handshakes displace stalled ones."""
        if 2 * len(self._handshakes) * _HANDSHAKE_BYTES < self._budget.max_bytes:
            return False
        now = self._loop.time()
        if now - self._last_full_at > BURST_S:
            self._full_since = now
        self._last_full_at = now
        return now - self._full_since < BURST_S

    def _accept(self) -> None:
        for _ in range(self._batch):
            if self._should_defer():
                self._pause()
                return
            try:
                client, _ = self._listener.accept()
            except (BlockingIOError, ConnectionError):
                return
            except OSError:  # out of descriptors; the listener stays readable
                self._pause()
                return
            task = self._loop.create_task(self._shake_hands(client))
            handshake = self._handshakes[task] = _Handshake(client)
            self._budget.hold(handshake, _HANDSHAKE_BYTES)
            task.add_done_callback(lambda done: self._budget.hold(self._handshakes.pop(done), 0))

    async def _shake_hands(self, client: socket.socket) -> None:
        # The transport gets a descriptor of its own, so that `abort` never uses one that the loop has closed.
        with client, suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(
                self._connect,
                client.dup(),
                ssl=self._context,
                ssl_handshake_timeout=_HANDSHAKE_TIMEOUT_S,
            )
