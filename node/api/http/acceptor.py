"""Accepts a socket's connections. Unlike the event loop's own server, it can leave them in the backlog."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

_RETRY_S = 0.02


class Acceptor:
    """Accepts up to `batch` connections per event loop iteration, while `may_accept` allows it."""

    def __init__(
        self, listener: socket.socket, connect: Callable[[], asyncio.Protocol], batch: int
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._listener = listener
        self._connect = connect
        self._batch = batch
        self.may_accept: Callable[[], bool] = lambda: True
        self.opening: set[asyncio.Task[None]] = set()  # connections that have no protocol yet
        self._retry: asyncio.TimerHandle | None = None
        self._is_accepting = False
        listener.setblocking(False)
        self.set_accepting(True)

    def set_accepting(self, is_accepting: bool) -> None:
        if is_accepting == self._is_accepting:
            return
        self._is_accepting = is_accepting
        if is_accepting:
            self._listen()
            return
        self._loop.remove_reader(self._listener.fileno())
        if self._retry is not None:
            self._retry.cancel()

    def stop(self) -> None:
        self.set_accepting(False)

    def _listen(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _pause(self) -> None:
        self._loop.remove_reader(self._listener.fileno())
        self._retry = self._loop.call_later(_RETRY_S, self._listen)

    def _should_defer(self) -> bool:
        return False

    def _accept(self) -> None:
        for _ in range(self._batch):
            if not self.may_accept() or self._should_defer():
                self._pause()
                return
            try:
                client, _ = self._listener.accept()
            except BlockingIOError, ConnectionError:
                return
            except OSError:  # out of descriptors; the listener stays readable
                self._pause()
                return
            task = self._start_opening(client)
            self.opening.add(task)
            task.add_done_callback(self.opening.discard)

    def _start_opening(self, client: socket.socket) -> asyncio.Task[None]:
        return self._loop.create_task(self._open(client))

    async def _open(self, client: socket.socket) -> None:
        with suppress(OSError):
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(self._connect, client)
