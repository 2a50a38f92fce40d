"""Direct I/O: long shard files go to the device past the page cache.

Through the cache each byte costs a page that is found, cleared, filled, written back and freed, and pushes out what
readers and the catalog had there. Direct writes must be whole blocks of the file system out of aligned memory, which
frames are not. So what does not fill a block waits for the next frame, and the last such rest is written the ordinary
way. All else goes from where it is, since it lies as far into a page of the arena as into one of the file
(node.shards.receiver). Durability does not hang on any of this: only the file's sync counts.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import mmap
import os

from node.limits import MIB
from node.storage_engine.shards.vectored_io import write_all

DRIVE_ALLOCATE_AHEAD_BYTES = 16 * MIB  # into room that is taken so far ahead

# Others take the flag and copy all the same (tmpfs), or make other promises with it (NFS, ZFS, Btrfs).
_EXT4, _XFS = 0xEF53, 0x58465342


def block_bytes(path: str) -> int:
    """What direct writes under `path` are multiples of; 0: its file system is not one for them."""
    found = (ctypes.c_ulong * 32)()  # struct statfs begins with the type and the block size
    if ctypes.CDLL(None).statfs(os.fsencode(path), found) or found[0] not in (_EXT4, _XFS):
        return 0
    return max(int(found[1]), mmap.PAGESIZE)


class DirectFile:
    """Appends to a file that will have `size` bytes, and begins with `head`. OSError."""

    def __init__(self, path: str, size: int, head: bytes, block: int) -> None:
        assert len(head) < block
        # Aligned, as bytes are not.
        self._buffer = memoryview(mmap.mmap(-1, block, mmap.MAP_PRIVATE))
        self._descriptor = os.open(path, os.O_RDWR | os.O_DIRECT | os.O_CLOEXEC)
        self._size = size
        self._block = block
        self._allocated = 0
        self.offset = 0  # of `rest`; all before it is written
        self.rest = head

    def allocate(self, end: int) -> None:
        """Takes room ahead of the writes, or files that grow side by side would lie in pieces between each other."""
        if self._allocated < min(end, self._size):
            begin, self._allocated = self.offset, min(end + DRIVE_ALLOCATE_AHEAD_BYTES, self._size)
            with contextlib.suppress(OSError):  # the write itself will say what is wrong
                os.posix_fallocate(self._descriptor, begin, self._allocated - begin)

    def append(self, data: memoryview, offset: int, address: int) -> bool:
        """`address`: of `data`, from the beginning of any page.

        False, and nothing has changed: it does not follow what came before, or is not aligned as the device wants it.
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
        with contextlib.suppress(OSError):  # the sync goes by the file's other descriptor
            os.close(self._descriptor)
