"""Records, outside RocksDB's files, up to which sequence number the write-ahead log was synced.

A log that ends early looks the same after a power failure as after damage. This number tells them apart. It is written
after each sync of the log and before the replies, so it is never too high. No write waits for its own sync, so after a
power failure it can be as old as the last health check. A missing or corrupt file claims nothing.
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
    except (OSError, struct.error):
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
            self._descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def advance(self, number: int) -> None:
        with self._lock:
            if number > self._written:
                try:
                    os.pwrite(self._descriptor, _RECORD.pack(number, ~number), 0)
                except OSError:
                    return
                self._written = number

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
