"""CRC-32, the default checksum of most S3 clients, from the ISA-L library that the codec has loaded.

ISA-L is four times as fast as zlib, which is the fallback. Both release the GIL.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from functools import lru_cache

from erasure.codec import Buffer, _ffi, _load_isal

_MIN_ISAL_BYTES = 8192  # for less, the call costs more than it saves
_SAMPLE = bytes(range(251)) * 5


def crc32(data: Buffer, value: int = 0) -> int:
    """Returns the same as zlib.crc32."""
    compute = _choose_implementation() if len(data) >= _MIN_ISAL_BYTES else zlib.crc32
    return compute(data, value)


@lru_cache(maxsize=1)
def _choose_implementation() -> Callable[[Buffer, int], int]:
    native = getattr(_load_isal(), "crc32_gzip_refl", None)
    if native is None:
        return zlib.crc32

    def compute(data: Buffer, value: int) -> int:
        pinned = _ffi.from_buffer(data)
        return int(native(value, pinned, len(pinned)))

    return compute if compute(_SAMPLE, 1) == zlib.crc32(_SAMPLE, 1) else zlib.crc32
