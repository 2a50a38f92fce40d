"""Opens TLS connections to a peer port without sending a request."""

from __future__ import annotations

import contextlib
import socket
import ssl
import time


def hello() -> bytes:
    """Returns a TLS ClientHello."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(["h2"])
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(incoming, outgoing, server_hostname="127.0.0.1").do_handshake()
    return outgoing.read()


def knock(port: int, until: float, pause_s: float = 0.0) -> None:
    """Starts handshakes and aborts each after the server's first byte, as clients that time out do."""
    first = hello()
    while time.monotonic() < until:
        with (
            contextlib.suppress(OSError),  # the test detects a crashed server
            socket.create_connection(("127.0.0.1", port), 20) as connection,
        ):
            connection.sendall(first)
            connection.recv(1)
        time.sleep(pause_s)
