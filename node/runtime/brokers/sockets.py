"""Ends a connection to a broker without sending what is still buffered, which could overtake a newer event."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct


def discard_unsent_on_close(link: socket.socket) -> None:
    link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def reset(transport: asyncio.WriteTransport) -> None:
    with contextlib.suppress(OSError, ValueError):  # it may be closed already
        if link := transport.get_extra_info("socket"):
            discard_unsent_on_close(link)
    transport.abort()
