"""Memory that the processes of a node share, with non-blocking mutexes."""

from __future__ import annotations

import ctypes
import fcntl
import mmap
import os
import weakref

_TRY_LOCK = fcntl.LOCK_EX | fcntl.LOCK_NB
_MFD_CLOEXEC = 1
_libc = ctypes.CDLL(None, use_errno=True)


def create_memory_file(name: str, size_bytes: int = 0) -> int:
    """Returns the descriptor of an anonymous file that is filled with zeros.

    Python lacks `os.memfd_create` if it was built for an old C library, as conda-forge's builds are.
    """
    descriptor: int = _libc.memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    os.ftruncate(descriptor, size_bytes)
    return descriptor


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
        return cls(create_memory_file(name, size_bytes))

    def try_lock(self, mutex: int) -> bool:
        """Takes a mutex if it is free. It never waits, because the holder may be frozen."""
        try:
            fcntl.lockf(self.descriptor, _TRY_LOCK, 1, mutex)
        except OSError:
            return False
        return True

    def unlock(self, mutex: int) -> None:
        fcntl.lockf(self.descriptor, fcntl.LOCK_UN, 1, mutex)
