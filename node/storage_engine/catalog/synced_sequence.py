"""Records, outside RocksDB's files, up to which sequence number the write-ahead log was synced.

A log that ends early looks the same after a power failure as after damage. This number tells them apart. It is written
after each sync of the log and before the replies, so it is never too high. No write waits for its own sync, so after a
power failure it can be as old as the last health check. Beside a complete journal, which has the same number, it always
can. A missing or corrupt file claims nothing.
"""

from __future__ import annotations

import contextlib
import os
import struct
import threading

NAME = "synced"  # RocksDB and older releases ignore files that they do not know
_RECORD = struct.Struct(">qq")  # the number and its complement


def read_synced_sequence(catalog_path: str) -> int:
    """Returns a sequence number that an intact catalog has reached, or 0."""
    try:
        with open(os.path.join(catalog_path, NAME), "rb") as file:
            number, complement = _RECORD.unpack(file.read(_RECORD.size))
    except OSError, struct.error:
        return 0
    return int(number) if complement == ~number else 0


class SyncedSequence:
    """Writes the number. Thread-safe. It ignores errors, which only leave an older number in place."""

    def __init__(self, catalog_path: str) -> None:
        self._lock = threading.Lock()
        self._written = self._durable = 0
        self._path = os.path.join(catalog_path, NAME)
        self._descriptor = -1
        with contextlib.suppress(OSError):
            self._descriptor = self._open()

    def _open(self) -> int:
        return os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def advance(self, number: int) -> None:
        with self._lock:
            if number > self._written:
                try:
                    os.pwrite(self._descriptor, _RECORD.pack(number, ~number), 0)
                except OSError:
                    return
                self._written = number

    def restore(self) -> bool:
        """Writes the file again if it has lost the number, and returns whether it did."""
        if self._written <= read_synced_sequence(os.path.dirname(self._path)):
            return False
        with self._lock, contextlib.suppress(OSError):
            # The first read may have overlapped a write.
            is_lost = self._written > read_synced_sequence(os.path.dirname(self._path))
            if is_lost and (previous := self._descriptor) >= 0:
                self._descriptor, self._durable = self._open(), 0
                os.close(previous)
                os.pwrite(self._descriptor, _RECORD.pack(self._written, ~self._written), 0)
                return True
        return False

    def sync(self) -> None:
        """Makes the number durable. It opens the file again, so that it needs no lock that writes wait for."""
        if (number := self._written) > self._durable:
            with contextlib.suppress(OSError), open(self._path, "rb") as file:
                os.fdatasync(file)
                self._durable = number

    def close(self) -> None:
        self.sync()
        with self._lock, contextlib.suppress(OSError):
            descriptor, self._descriptor = self._descriptor, -1
            os.close(descriptor)
