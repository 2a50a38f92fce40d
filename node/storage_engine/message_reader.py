"""Reads framed messages from the socket between a node and a drive process. Both sides use it.

message := length (u32, big endian, of what follows) call (u32) body
"""

from __future__ import annotations

import mmap
import socket
import struct

from node.base.limits import DRIVE_MESSAGE_BYTES, KIB

HEAD = struct.Struct(">II")
Message = tuple[int, memoryview]  # call, body

_READ_BYTES = 256 * KIB  # per read; a drive makes one batch of each read
_KEPT_BYTES = 2 * _READ_BYTES  # memory beyond this is released after a large message


class FramingError(Exception):
    """The data is not a valid message, so the connection can no longer be trusted."""


class MessageReader:
    """Receives messages into one reused buffer, whose pages are allocated on demand."""

    def __init__(self, connection: socket.socket, least_bytes: int) -> None:
        """`least_bytes` is the minimum body length."""
        self._connection = connection
        self._least = 4 + least_bytes
        self._memory = mmap.mmap(-1, DRIVE_MESSAGE_BYTES + _KEPT_BYTES, mmap.MAP_PRIVATE)
        self._buffer = memoryview(self._memory)
        self._taken = self._filled = 0

    def receive(self) -> list[Message]:
        """Reads once and returns the complete messages, which stay valid until the next call.

        Raises EOFError, FramingError or OSError.
        """
        buffer, end = self._buffer, self._filled - self._taken
        if self._taken:
            if end:
                buffer[:end] = buffer[self._taken : self._filled]
            if self._filled > _KEPT_BYTES:
                self._memory.madvise(mmap.MADV_DONTNEED, _KEPT_BYTES)
            self._taken, self._filled = 0, end
        count = self._connection.recv_into(buffer[end:] if end else buffer, _READ_BYTES)
        if not count:
            raise EOFError
        at, end, messages = 0, end + count, []
        while end - at >= 8:
            length, call = HEAD.unpack_from(buffer, at)
            if not self._least <= length <= DRIVE_MESSAGE_BYTES:
                raise FramingError(f"invalid message length: {length} bytes")
            past = at + 4 + length
            if past > end:
                break
            messages.append((call, buffer[at + 8 : past]))
            at = past
        self._taken, self._filled = at, end
        return messages
