"""Shows the supervisor, through shared memory, which path the recovery is reading."""

from __future__ import annotations

import errno
import mmap
import os
import struct
from collections.abc import Iterable

_HEAD = struct.Struct("<QH")  # a counter, and the length of the path that follows
WATCH_BYTES = 16384


class Watch:
    """Every access to a drive happens inside `with watch(path)`, which raises OSError if the path has hung before."""

    def __init__(self, skipped: Iterable[str] = (), memory: mmap.mmap | None = None) -> None:
        self._skipped = tuple(f"{path}/" for path in skipped)
        self._memory = bytearray(WATCH_BYTES) if memory is None else memory
        self._count = 0
        self._path = b""

    def __call__(self, path: str) -> Watch:
        if self._skipped and f"{path}/".startswith(self._skipped):
            raise OSError(errno.ETIMEDOUT, "it does not respond")
        self._path = os.fsencode(path)
        return self

    def __enter__(self) -> None:
        self._memory[_HEAD.size : _HEAD.size + len(self._path)] = self._path
        self.note_progress()

    def __exit__(self, *_error: object) -> None:
        _HEAD.pack_into(self._memory, 0, self._count, 0)

    def note_progress(self, *_details: object) -> None:
        self._count += 1
        _HEAD.pack_into(self._memory, 0, self._count, len(self._path))

    def read(self, path: str, length: int, offset: int = 0) -> bytes:
        """Returns up to `length` bytes of a file, or none if it is missing or unreadable."""
        try:
            with self(path):
                descriptor = os.open(path, os.O_RDONLY)
                try:
                    return os.pread(descriptor, length, offset)
                finally:
                    os.close(descriptor)
        except OSError:
            return b""


def read_watch(memory: mmap.mmap) -> tuple[int, str]:
    """Returns a number that changes with each access, and the path that is being read, or ""."""
    count, length = _HEAD.unpack_from(memory)
    return count, os.fsdecode(memory[_HEAD.size : _HEAD.size + length])
