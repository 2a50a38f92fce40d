"""The end of a log that never reached its device.

After a failed write ext4 may keep a file's length with no blocks behind its last bytes, and answer each read of them
with EIO. RocksDB then opens nothing. A power-off would have taken those bytes, so they are cut off; bytes that a device
has, and does not give at the moment, never are.
"""

from __future__ import annotations

import fcntl
import os
import struct

# linux/fiemap.h: a question about a range, with room for one extent.
_FIEMAP = 0xC020660B
_RANGE = struct.Struct("=QQ8xI4x")  # start, length, extents wanted
_EXTENT = struct.Struct("=40xI12x")  # flags
_DELALLOC = 0x4
_READ_BYTES = 1 << 20


def truncate_unwritten(path: str) -> None:
    """Of a file that is only appended to, and was just synced. OSError."""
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
    """Whether the file system says that this byte has no place on the device yet."""
    try:
        answer = fcntl.ioctl(descriptor, _FIEMAP, _RANGE.pack(offset, 1, 1) + bytes(_EXTENT.size))
    except OSError:  # it does not say
        return False
    return bool(_EXTENT.unpack_from(answer, _RANGE.size)[0] & _DELALLOC)
