"""Truncates the end of a RocksDB write-ahead log if it was never written to disk.

After a failed write, ext4 may keep a file's length without allocating its last blocks and return EIO for them, so
RocksDB cannot open. A power failure would have lost those bytes too. Allocated but unreadable bytes are never
removed.
"""

from __future__ import annotations

import fcntl
import os
import struct

# From linux/fiemap.h: a range query with space for one extent.
_FIEMAP = 0xC020660B
_RANGE = struct.Struct("=QQ8xI4x")  # start, length, extents wanted
_EXTENT = struct.Struct("=40xI12x")  # flags
_DELALLOC = 0x4
_READ_BYTES = 1 << 20


def truncate_unwritten_tail(path: str) -> None:
    """Truncates the unallocated tail of an append-only file that was just synced. Raises OSError."""
    descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        readable = 0
        try:
            while data := os.pread(descriptor, _READ_BYTES, readable):
                readable += len(data)
        except OSError:
            if is_unallocated(descriptor, readable):
                os.ftruncate(descriptor, readable)
                os.fsync(descriptor)
    finally:
        os.close(descriptor)


def is_unallocated(descriptor: int, offset: int) -> bool:
    """Returns whether the file system reports that this byte has no block on the device."""
    try:
        answer = fcntl.ioctl(descriptor, _FIEMAP, _RANGE.pack(offset, 1, 1) + bytes(_EXTENT.size))
    except OSError:  # FIEMAP is unsupported
        return False
    return bool(_EXTENT.unpack_from(answer, _RANGE.size)[0] & _DELALLOC)
