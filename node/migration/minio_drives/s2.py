"""Reads ranges of an S2 stream, MinIO's compression. No I/O.

S2 is Snappy's framed format with larger blocks, and with copies that repeat the previous offset, which Snappy's
libraries refuse. Malformed input raises ValueError.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import lru_cache

from awscrt.checksums import crc32c

from node.base.limits import MIB

_COMPRESSED, _STORED, _FIRST_SKIPPABLE = 0, 1, 0x80
_HEADER_BYTES, _CRC_BYTES, _VARINT_BYTES = 4, 4, 10
_MAX_BLOCK_BYTES = 4 * MIB
# By the length field of a repeat: the number of further bytes, and the length that they add to.
_LONG_REPEATS = {5: (1, 8), 6: (2, 260), 7: (3, 65540)}


def read_range(read: Callable[[int, int], bytes], index: bytes, start: int, end: int) -> bytes:
    """Returns the bytes from `start` to `end`. `read(offset, count)` reads the stream, and `index` may be empty."""
    entries = _parse_index(index)
    plain_at, at = entries[bisect_right(entries, start, key=lambda entry: entry[0]) - 1]
    pieces = []
    while plain_at < end:
        head = read(at, _HEADER_BYTES + _CRC_BYTES + _VARINT_BYTES)
        if len(head) < _HEADER_BYTES:
            raise ValueError("the stream ends early")
        kind, length = head[0], int.from_bytes(head[1:_HEADER_BYTES], "little")
        if kind < _FIRST_SKIPPABLE:
            if kind not in (_COMPRESSED, _STORED) or length < _CRC_BYTES:
                raise ValueError(f"a chunk has the unknown type {kind}")
            size = length - _CRC_BYTES
            if kind == _COMPRESSED:
                size, _ = read_varint(head, _HEADER_BYTES + _CRC_BYTES)
            if plain_at + size > start:
                block = _decode_chunk(kind, read(at + _HEADER_BYTES, length))
                pieces.append(block[max(start - plain_at, 0) : end - plain_at])
            plain_at += size
        at += _HEADER_BYTES + length
    return b"".join(pieces)


def _decode_chunk(kind: int, chunk: bytes) -> bytes:
    block = chunk[_CRC_BYTES:] if kind == _STORED else decode_block(chunk[_CRC_BYTES:])
    crc = crc32c(block)
    masked = ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
    if masked != int.from_bytes(chunk[:_CRC_BYTES], "little"):
        raise ValueError("a chunk has the wrong checksum")
    return block


def decode_block(data: bytes) -> bytes:
    size, at = read_varint(data, 0)
    if size > _MAX_BLOCK_BYTES:
        raise ValueError("a block is too large")
    out, offset, end = bytearray(), 0, len(data)
    try:
        while at < end:
            tag = data[at]
            kind, length = tag & 3, (tag >> 2) + 1
            at += 1
            if kind == 0:
                if length > 60:
                    extra = length - 60
                    length = int.from_bytes(data[at : at + extra], "little") + 1
                    at += extra
                out += data[at : at + length]
                at += length
                continue
            if kind == 1:
                field, new_offset = tag >> 2 & 7, (tag & 0xE0) << 3 | data[at]
                length, offset, at = field + 4, new_offset or offset, at + 1
                if not new_offset and field in _LONG_REPEATS:
                    extra, base = _LONG_REPEATS[field]
                    length = int.from_bytes(data[at : at + extra], "little") + base
                    at += extra
            elif kind == 2:
                offset, at = data[at] | data[at + 1] << 8, at + 2
            else:
                offset, at = int.from_bytes(data[at : at + 4], "little"), at + 4
            begin = len(out) - offset
            if not offset or begin < 0 or len(out) + length > size:
                raise ValueError("a copy lies outside its block")
            if offset >= length:
                out += out[begin : begin + length]
            else:
                out += (out[begin:] * (length // offset + 1))[:length]
    except IndexError:
        raise ValueError("a block ends early") from None
    if len(out) != size:
        raise ValueError("a block has the wrong size")
    return bytes(out)


@lru_cache(maxsize=16)
def _parse_index(index: bytes) -> tuple[tuple[int, int], ...]:
    """Returns the offsets of chunks, before and after compression. Each is stored as its error from a prediction."""
    if not index:
        return ((0, 0),)
    numbers = _iter_signed_varints(index)
    _size, _stored_size, block_bytes, count, has_plain_offsets = (next(numbers) for _ in range(5))
    plain: list[int] = []
    for _ in range(count):
        error = next(numbers) if has_plain_offsets else 0
        plain.append(error + (plain[-1] + block_bytes if plain else 0))
    stored: list[int] = []
    predicted = block_bytes // 2
    for _ in range(count):
        error = next(numbers)
        stored.append(error + (stored[-1] + predicted if stored else 0))
        if len(stored) > 1:
            predicted += int(error / 2)
    return ((0, 0), *zip(plain, stored, strict=True))


def _iter_signed_varints(data: bytes) -> Iterator[int]:
    at = 0
    while True:
        value, at = read_varint(data, at)
        yield ~(value >> 1) if value & 1 else value >> 1


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the number at this offset, and the offset after it."""
    value = 0
    for count, byte in enumerate(data[at : at + _VARINT_BYTES]):
        value |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return value, at + count + 1
    raise ValueError("a number ends early")
