"""Sends a drive's replies to one process of its node, so that a starved process holds up no other."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections import deque

from node.base.limits import MIB

# A caller has reserved memory for the replies that it awaits, so only a broken one comes near this.
MAX_UNSENT_BYTES = 64 * MIB


class ReplySender:
    """Never blocks. What does not fit into the socket is left to a thread, which ends when all is sent.

    A failure shuts the connection down, and its reader then disconnects the caller.
    """

    def __init__(self, connection: socket.socket, max_unsent_bytes: float) -> None:
        self._connection = connection
        self._max_unsent_bytes = max_unsent_bytes
        self._lock = threading.Lock()
        self._unsent: deque[memoryview] = deque()  # the thread is sending the first
        self._unsent_bytes = 0
        self._is_closed = False

    def send(self, data: bytes) -> None:
        with self._lock:
            if self._is_closed:
                return
            try:
                self._send_or_queue(data)
            except OSError, RuntimeError:  # the latter if no thread can start
                self._shut_down()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self._shut_down()
            if not self._unsent:  # otherwise the thread still uses the descriptor
                self._connection.close()

    def _send_or_queue(self, data: bytes) -> None:
        sent = 0
        if not self._unsent:
            with contextlib.suppress(BlockingIOError):
                sent = self._connection.send(data, socket.MSG_DONTWAIT)
            if sent == len(data):
                return
            threading.Thread(target=self._send_backlog, name="replies", daemon=True).start()
        elif self._unsent_bytes > self._max_unsent_bytes:
            raise ConnectionAbortedError("the caller reads no replies")
        self._unsent.append(memoryview(data)[sent:])
        self._unsent_bytes += len(data) - sent

    def _send_backlog(self) -> None:
        """Blocks until the caller reads or exits. The main process kills a worker that is stuck."""
        while True:
            with self._lock:
                data = self._unsent[0]
            try:
                self._connection.sendall(data)
            except OSError:
                self._shut_down()
            with self._lock:
                self._unsent_bytes -= len(self._unsent.popleft())
                if not self._unsent:
                    if self._is_closed:
                        self._connection.close()
                    return

    def _shut_down(self) -> None:
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
