"""Starts writing a large file's dirty pages to the device while the rest is still arriving.

Otherwise the kernel may buffer gigabytes, and the final sync can stall the client for seconds or exceed the drive's
timeout. Durability depends only on that sync.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable

_WRITE = 2  # SYNC_FILE_RANGE_WRITE: start writeback without waiting


def _load_sync_file_range() -> Callable[[int, int, int, int], int] | None:
    try:
        call = ctypes.CDLL(None, use_errno=True).sync_file_range
    except OSError, AttributeError:
        return None  # unavailable; the final sync does all the work
    call.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint]
    call.restype = ctypes.c_int
    return call


_sync_file_range = _load_sync_file_range()


def start_writeback(descriptor: int, offset: int, length: int) -> None:
    """Starts writeback of a range. Errors surface at the next sync."""
    if _sync_file_range is not None:
        _sync_file_range(descriptor, offset, length, _WRITE)
