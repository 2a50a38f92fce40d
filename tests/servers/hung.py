"""A TCP server that accepts connections, and neither reads nor responds."""

from __future__ import annotations

import contextlib
import socket


class HungServer(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self._listener = self.enter_context(socket.create_server(("127.0.0.1", 0), backlog=512))
        self._listener.setblocking(False)
        self._accepted: list[socket.socket] = []
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"

    @property
    def connections(self) -> list[socket.socket]:
        """All connections so far, including those that the client has closed."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._accepted.append(self.enter_context(self._listener.accept()[0]))
        return self._accepted

    def respond(self, body: bytes = b"") -> None:
        """Sends 200 on the latest connection."""
        head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body)
        self.connections[-1].sendall(head + body)
