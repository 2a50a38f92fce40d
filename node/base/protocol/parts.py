"""Finds the parts of a record by byte range or by number, without decoding all parts of a large record."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, compress
from operator import attrgetter
from typing import overload

import msgspec

from node.base.protocol import record as records
from node.base.protocol.record import Part, Record


class PartSlice(msgspec.Struct, frozen=True):
    """Bytes [start, end) of one part. `ordinal` is the number of non-empty parts before it."""

    part: Part
    start: int
    end: int
    ordinal: int = 0


class _PartHead(msgspec.Struct, array_like=True, frozen=True, gc=False):
    number: int
    size: int


_decode_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_heads = msgspec.msgpack.Decoder(list[_PartHead]).decode
_decode_part = msgspec.msgpack.Decoder(Part).decode
_decode_parts = msgspec.msgpack.Decoder(tuple[Part, ...]).decode
_PARTS_FIELD = Record.__struct_fields__.index("parts")


class PackedParts(Sequence[Part]):
    """Parts that stay encoded, with an index. They take a fifth of the memory of a tuple, which they are equal to."""

    def __init__(self, encoded: memoryview) -> None:
        """Takes a MessagePack array of parts."""
        self._encoded = encoded
        lengths, heads = list(map(len, _decode_items(encoded))), _decode_heads(encoded)
        sizes = list(map(attrgetter("size"), heads))
        self._positions = array("I", accumulate(lengths, initial=len(encoded) - sum(lengths)))
        self._numbers = array("I", map(attrgetter("number"), heads))
        self._origins = array("Q", accumulate(sizes, initial=0))
        self._non_empty = array("I", compress(range(len(sizes)), sizes))

    @property
    def index_bytes(self) -> int:
        return 20 * len(self)

    def __len__(self) -> int:
        return len(self._numbers)

    @overload
    def __getitem__(self, index: int) -> Part: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Part]: ...
    def __getitem__(self, index: int | slice) -> Part | Sequence[Part]:
        if isinstance(index, slice):
            return tuple(self)[index]
        index = range(len(self))[index]
        return _decode_part(self._encoded[self._positions[index] : self._positions[index + 1]])

    def __iter__(self) -> Iterator[Part]:
        return iter(_decode_parts(self._encoded))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, tuple | PackedParts) and tuple(self) == tuple(other)

    def iterate_from(self, offset: int) -> Iterator[tuple[int, int, Part]]:
        """Yields (ordinal, first byte, part) of the non-empty parts, from the one that holds byte `offset` on."""
        first = max(0, bisect_right(self._non_empty, offset, key=self._origins.__getitem__) - 1)
        for ordinal in range(first, len(self._non_empty)):
            index = self._non_empty[ordinal]
            yield ordinal, self._origins[index], self[index]

    def find_by_number(self, number: int) -> tuple[int, Part] | None:
        index = bisect_right(self._numbers, number) - 1  # an upload's parts are in ascending order
        if index < 0 or self._numbers[index] != number:
            return None
        return self._origins[index], self[index]


def decode_with_packed_parts(data: bytes) -> Record:
    """Like `record.decode`, but the parts are PackedParts, which keep `data` alive. Raises RecordError."""
    if not data.startswith(records.HEAD):
        return records.decode(data)
    records.verify_checksum(data)
    try:
        fields = _decode_items(memoryview(data)[1:-8])
        parts = PackedParts(memoryview(fields[_PARTS_FIELD]))
        fields[_PARTS_FIELD] = msgspec.Raw(b"\x90")  # an empty array
        record = msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=Record)
    except msgspec.MsgspecError as error:
        raise records.RecordError(f"invalid record: {error}") from error
    return records.replace(record, parts=parts) if parts else record


def split_range_by_part(record: Record, start: int, end: int) -> list[PartSlice]:
    """Returns the slices of parts that make up bytes [start, end) of the object."""
    parts, found = record.parts, []
    if len(parts) == 1:
        first, past = max(start, 0), min(end, parts[0].size)
        return [PartSlice(parts[0], first, past)] if first < past else []
    non_empty = parts.iterate_from(start) if isinstance(parts, PackedParts) else _iterate(parts)
    for ordinal, origin, part in non_empty:
        first, past = max(start - origin, 0), min(end - origin, part.size)
        if first < past:
            found.append(PartSlice(part, first, past, ordinal))
        if origin + part.size >= end:
            break
    return found


def _iterate(parts: Sequence[Part]) -> Iterator[tuple[int, int, Part]]:
    origin = 0
    for ordinal, part in enumerate(filter(attrgetter("size"), parts)):
        yield ordinal, origin, part
        origin += part.size


def find_part(record: Record, number: int) -> tuple[int, Part] | None:
    """Returns the first byte of the part with this number, and the part."""
    if isinstance(record.parts, PackedParts):
        return record.parts.find_by_number(number)
    origin = 0
    for part in record.parts:
        if part.number == number:
            return origin, part
        origin += part.size
    return None
