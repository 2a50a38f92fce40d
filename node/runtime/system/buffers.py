"""Allocates receive buffers without zeroing them."""

from __future__ import annotations

from typing import Any

import cffi

from node.base.limits import SMALL_BODY_BYTES

_ffi: Any = cffi.FFI()  # type: ignore[no-untyped-call]
_BYTES = _ffi.typeof("char[]")
_allocate = _ffi.new_allocator(should_clear_after_alloc=False)


def alloc_uninitialized(size_bytes: int) -> bytearray | memoryview:
    """Returns a buffer that must be fully overwritten before use. Zeroing would cost as much as a copy."""
    if size_bytes <= SMALL_BODY_BYTES:
        return bytearray(size_bytes)
    return memoryview(_ffi.buffer(_allocate(_BYTES, size_bytes)))
