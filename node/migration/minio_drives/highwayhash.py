"""HighwayHash-256, with which MinIO protects each block of a shard.

PyPI has no binary package of it. The system's libhighwayhash is used if it agrees with the implementation here, which
is about a thousand times slower.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache
from typing import Any

import cffi

HASH_BYTES = 32
LIBRARY = "libhighwayhash.so.0"

Hasher = Callable[[bytes, bytes], bytes]  # of a key and data
_LANES = struct.Struct("<4Q")
_WORDS = struct.Struct("<8I")
_M32, _M64 = (1 << 32) - 1, (1 << 64) - 1
_MUL0 = (0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3)
_MUL1 = (0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377)
_FINAL_ROUNDS = 10
# The library's C interface has only the 64-bit hash. This is HighwayHash<target>::operator() for 256 bits.
_SYMBOL = "_ZNK11highwayhash11HighwayHashILj{}EEclERA4_KmPKcmPA4_m"
_SUPPORTED = "_ZN11highwayhash15InstructionSets9SupportedEv"
_TARGETS = (4, 2, 1)  # AVX2, SSE4.1, portable
# MinIO's key is the hash of these decimals of pi, with a key of zeros.
_PI = (
    b"14159265358979323846264338327950288419716939937510"
    b"58209749445923078164062862089986280348253421170679"
)


def hash_block(data: bytes) -> bytes:
    """Returns the hash that MinIO writes in front of this block."""
    return (load_library() or compute_hash)(_minio_key(), data)


@cache
def _minio_key() -> bytes:
    return compute_hash(bytes(HASH_BYTES), _PI)


@cache
def load_library() -> Hasher | None:
    ffi: Any = cffi.FFI()  # type: ignore[no-untyped-call]
    ffi.cdef(f"unsigned {_SUPPORTED}(void);")
    for target in _TARGETS:
        ffi.cdef(f"void {_SYMBOL.format(target)}(void *, void *, char *, size_t, void *);")
    try:
        library = ffi.dlopen(LIBRARY)
        supported = getattr(library, _SUPPORTED)() | _TARGETS[-1]
        target = next(each for each in _TARGETS if each & supported)
        function = getattr(library, _SYMBOL.format(target))
    except OSError, AttributeError:
        return None

    def compute(key: bytes, data: bytes, _loaded: object = library) -> bytes:
        lanes, result = ffi.new("uint64_t[4]", _LANES.unpack(key)), ffi.new("uint64_t[4]")
        function(ffi.NULL, lanes, data, len(data), result)
        return _LANES.pack(*result)

    samples = [(_PI[:HASH_BYTES], _PI[:length]) for length in (0, 7, 32, 83)]
    return compute if all(compute(*each) == compute_hash(*each) for each in samples) else None


def compute_hash(key: bytes, data: bytes) -> bytes:
    state = _State(_LANES.unpack(key))
    whole = len(data) - len(data) % HASH_BYTES
    for packet in _LANES.iter_unpack(data[:whole]):
        state.update(packet)
    if whole < len(data):
        state.update_remainder(data[whole:])
    return state.finish()


class _State:
    def __init__(self, key: tuple[int, ...]) -> None:
        self.mul0, self.mul1 = list(_MUL0), list(_MUL1)
        self.v0 = [start ^ lane for start, lane in zip(_MUL0, key, strict=True)]
        self.v1 = [start ^ _swap_halves(lane) for start, lane in zip(_MUL1, key, strict=True)]

    def update(self, packet: tuple[int, ...]) -> None:
        v0, v1, mul0, mul1 = self.v0, self.v1, self.mul0, self.mul1
        for lane in range(4):
            v1[lane] = (v1[lane] + mul0[lane] + packet[lane]) & _M64
            mul0[lane] ^= (v1[lane] & _M32) * (v0[lane] >> 32)
            v0[lane] = (v0[lane] + mul1[lane]) & _M64
            mul1[lane] ^= (v0[lane] & _M32) * (v1[lane] >> 32)
        for source, target in ((v1, v0), (v0, v1)):
            for lane in (0, 2):
                low, high = _merge_bytes(source[lane], source[lane + 1])
                target[lane] = (target[lane] + low) & _M64
                target[lane + 1] = (target[lane + 1] + high) & _M64

    def update_remainder(self, rest: bytes) -> None:
        size, whole = len(rest), len(rest) & ~3
        self.v0 = [(lane + (size << 32) + size) & _M64 for lane in self.v0]
        words = _WORDS.unpack(_LANES.pack(*self.v1))
        rotated = ((word << size | word >> (32 - size)) & _M32 for word in words)
        self.v1 = list(_LANES.unpack(_WORDS.pack(*rotated)))
        packet = bytearray(rest[:whole].ljust(HASH_BYTES, b"\0"))
        if size & 16:
            packet[28:] = rest[-4:]
        elif tail := rest[whole:]:
            packet[16:19] = (tail[0], tail[len(tail) >> 1], tail[-1])
        self.update(_LANES.unpack(packet))

    def finish(self) -> bytes:
        for _round in range(_FINAL_ROUNDS):
            self.update(tuple(_swap_halves(self.v0[lane]) for lane in (2, 3, 0, 1)))
        result = b""
        for lane in (0, 2):
            low, high = (
                (v[lane] + mul[lane]) & _M64 | ((v[lane + 1] + mul[lane + 1]) & _M64) << 64
                for v, mul in ((self.v0, self.mul0), (self.v1, self.mul1))
            )
            high &= (1 << 126) - 1
            result += (low ^ high << 1 ^ high << 2).to_bytes(16, "little")
        return result


def _swap_halves(lane: int) -> int:
    return lane >> 32 | (lane & _M32) << 32


def _merge_bytes(low: int, high: int) -> tuple[int, int]:
    """The algorithm's "zipper merge", a fixed permutation of 16 bytes."""
    return (
        (low & 0xFF000000 | high & 0xFF00000000) >> 24
        | (low & 0xFF0000000000 | high & 0xFF000000000000) >> 16
        | low & 0xFF0000
        | (low & 0xFF00) << 32
        | (high & 0xFF00000000000000) >> 8
        | (low & 0xFF) << 56,
        (high & 0xFF000000 | low & 0xFF00000000) >> 24
        | high & 0xFF0000
        | (high & 0xFF0000000000) >> 16
        | (high & 0xFF00) << 24
        | (low & 0xFF000000000000) >> 8
        | (high & 0xFF) << 48
        | low & 0xFF00000000000000,
    )
