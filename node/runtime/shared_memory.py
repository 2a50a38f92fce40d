"""Memory that the processes of a node share, with non-blocking mutexes."""

from __future__ import annotations

import fcntl
import mmap
import os
import weakref

_TRY_LOCK = fcntl.LOCK_EX | fcntl.LOCK_NB


class SharedMemory:
    """Maps a memory file and owns its descriptor.

    The mutexes are POSIX record locks. They exclude processes, not threads, and the kernel releases those of a
    process that dies.
    """

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.data = mmap.mmap(descriptor, 0)
        weakref.finalize(self, os.close, descriptor)

    @classmethod
    def create(cls, name: str, size_bytes: int) -> SharedMemory:
        """Returns new memory that is filled with zeros."""
        descriptor = os.memfd_create(name, os.MFD_CLOEXEC)
        os.ftruncate(descriptor, size_bytes)
        return cls(descriptor)

    def try_lock(self, mutex: int) -> bool:
        """Takes a mutex if it is free. It never waits, because the holder may be frozen."""
        try:
            fcntl.lockf(self.descriptor, _TRY_LOCK, 1, mutex)
        except OSError:
            return False
        return True

    def unlock(self, mutex: int) -> None:
        fcntl.lockf(self.descriptor, fcntl.LOCK_UN, 1, mutex)
