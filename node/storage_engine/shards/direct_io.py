"""Writes large shard files with direct I/O, bypassing the page cache.

Cached writes cost CPU for every page and evict data that readers and the catalog need. Direct writes must be whole,
aligned blocks, but frames are not. A partial block therefore waits for the next frame, and the final one is written
through the cache. All other data is written without copying, because it has the same page offset in the arena as in
the file (node.cluster.shards.upload_receiver). Durability depends only on the file's sync.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import mmap
import os

from node.base.limits import MIB
from node.storage_engine.vectored_io import write_all

DRIVE_ALLOCATE_AHEAD_BYTES = 16 * MIB  # space is preallocated this far ahead

# Other file systems accept O_DIRECT but still copy (tmpfs) or give it other semantics (NFS, ZFS, Btrfs).
_EXT4, _XFS = 0xEF53, 0x58465342


def direct_io_block_size(path: str) -> int:
    """Returns the block size for direct writes under `path`, or 0 if the file system is unsuitable."""
    found = (ctypes.c_ulong * 32)()  # struct statfs begins with the type and the block size
    if ctypes.CDLL(None).statfs(os.fsencode(path), found) or found[0] not in (_EXT4, _XFS):
        return 0
    return max(int(found[1]), mmap.PAGESIZE)


class DirectFile:
    """Appends with O_DIRECT to a file of final length `size` that starts with `head`. Raises OSError."""

    def __init__(self, path: str, size: int, head: bytes, block: int) -> None:
        assert len(head) < block
        # mmap gives page-aligned memory.
        self._buffer = memoryview(mmap.mmap(-1, block, mmap.MAP_PRIVATE))
        self._descriptor = os.open(path, os.O_RDWR | os.O_DIRECT | os.O_CLOEXEC)
        self._size = size
        self._block = block
        self._allocated = 0
        self.offset = 0  # where `rest` starts; everything before it is written
        self.rest = head

    def preallocate(self, end: int) -> None:
        """Preallocates space, so that concurrently written files are not fragmented."""
        is_only_write = not self.offset and end >= self._size
        if not is_only_write and self._allocated < min(end, self._size):
            begin, self._allocated = self.offset, min(end + DRIVE_ALLOCATE_AHEAD_BYTES, self._size)
            with contextlib.suppress(OSError):  # the write will report the error
                os.posix_fallocate(self._descriptor, begin, self._allocated - begin)

    def append(self, data: memoryview, offset: int, address: int) -> bool:
        """Appends `data`, whose `address` is relative to any page boundary.

        Returns False, without changing anything, if the data is not contiguous or not aligned.
        """
        if offset != self.offset + len(self.rest) or (address - offset) % mmap.PAGESIZE:
            return False
        begin = -offset % self._block
        if begin > len(data):
            self.rest += data
            return True
        end = len(data) - (len(data) - begin) % self._block
        begun = self._buffer[: len(self.rest) + begin]
        begun[:] = self.rest + data[:begin]
        try:
            write_all(self._descriptor, [begun, data[begin:end]], self.offset)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            return False
        self.offset, self.rest = offset + end, data[end:].tobytes()
        return True

    def close(self) -> None:
        with contextlib.suppress(OSError):  # the file is synced through its other descriptor
            os.close(self._descriptor)
