"""Computes how an object is split into stripes, and the size and offset of each block in its shard files.

An object is split into stripes of `stripe_data_bytes`; the last may be shorter. A stripe's data fills its k rows in
order, so intact data rows can be sent without reassembly. Row r of stripe i is the payload of block i of shard r.
Parity covers the padding at the end of the rows, so the caller must zero it before encoding.

Blocks of all stripes but the last have `full_block_bytes`, a multiple of 64, so frames start at fixed, aligned
offsets. The last stripe's blocks are only as long as its data needs. A single-stripe object, such as one with
inline shards, therefore has blocks of ceil(size/k) bytes whatever the stripe size. An empty object has no stripes.

A frame is a block preceded by its checksums. In shard format 1 (`piece_bytes` is 0) it has one. In format 2 it has
one for each `piece_bytes` of the block, so that a part of the block can be read and verified alone.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from erasure.errors import LayoutError

HEADER_BYTES = 256
CHECKSUM_BYTES = 16
BLOCK_ALIGN_BYTES = 64

_MAX_BYTES = 1 << 62


def checksum_bytes_of_block(block_bytes: int, piece_bytes: int) -> int:
    """Returns the length of the checksums that precede a block in its frame."""
    return CHECKSUM_BYTES * -(-block_bytes // piece_bytes) if piece_bytes else CHECKSUM_BYTES


def checksum_bytes_of_frame(frame_bytes: int, piece_bytes: int) -> int:
    """Returns the length of the checksums at the start of a frame."""
    if not piece_bytes:
        return CHECKSUM_BYTES
    return CHECKSUM_BYTES * -(-frame_bytes // (CHECKSUM_BYTES + piece_bytes))


class PieceSpan(NamedTuple):
    """Consecutive pieces of a block, and where they are in each of the shard files."""

    first: int  # the number of the first piece in its block
    start: int  # the offset of that piece in its block
    checksums_offset: int
    checksums_bytes: int
    payload_offset: int
    payload_bytes: int


@dataclass(frozen=True, slots=True)
class StripeLayout:
    """The layout of `size_bytes` of data over k data rows. Raises LayoutError if a value is out of range."""

    size_bytes: int
    k: int
    stripe_data_bytes: int
    piece_bytes: int = 0

    def __post_init__(self) -> None:
        if not 0 <= self.size_bytes <= _MAX_BYTES:
            raise LayoutError(f"an object of {self.size_bytes} bytes")
        if self.k < 1:
            raise LayoutError(f"{self.k} data rows")
        if not 1 <= self.stripe_data_bytes <= _MAX_BYTES:
            raise LayoutError(f"stripes of {self.stripe_data_bytes} bytes")
        if not 0 <= self.piece_bytes <= _MAX_BYTES:
            raise LayoutError(f"pieces of {self.piece_bytes} bytes")

    @property
    def stripes(self) -> int:
        return -(-self.size_bytes // self.stripe_data_bytes)

    @property
    def full_block_bytes(self) -> int:
        """Payload of a block of any stripe but the last; no block is longer."""
        row = -(-self.stripe_data_bytes // self.k)
        return -(-row // BLOCK_ALIGN_BYTES) * BLOCK_ALIGN_BYTES

    @property
    def full_frame_bytes(self) -> int:
        """Length of a frame of any stripe but the last; no frame is longer."""
        block = self.full_block_bytes
        return checksum_bytes_of_block(block, self.piece_bytes) + block

    @property
    def shard_file_bytes(self) -> int:
        """Length of each shard file, header included; equal for all n shards."""
        if not self.stripes:
            return HEADER_BYTES
        last = self.stripes - 1
        return self.frame_offset(last) + self.frame_bytes(last)

    def stripe_start(self, stripe: int) -> int:
        """Returns the object offset of a stripe's first data byte."""
        origin = stripe * self.stripe_data_bytes
        if not 0 <= origin < self.size_bytes:
            raise LayoutError(f"stripe {stripe} of {self.stripes}")
        return origin

    def stripe_bytes(self, stripe: int) -> int:
        return min(self.stripe_data_bytes, self.size_bytes - self.stripe_start(stripe))

    def block_bytes(self, stripe: int) -> int:
        """Returns the payload length of each of a stripe's n blocks, which is the length of its rows."""
        if 0 < (stripe + 1) * self.stripe_data_bytes < self.size_bytes:
            return self.full_block_bytes
        return -(-(self.size_bytes - self.stripe_start(stripe)) // self.k)

    def checksum_bytes(self, stripe: int) -> int:
        """Returns the length of a frame's checksums, which is the offset of the payload in the frame."""
        return checksum_bytes_of_block(self.block_bytes(stripe), self.piece_bytes)

    def frame_bytes(self, stripe: int) -> int:
        block = self.block_bytes(stripe)
        return checksum_bytes_of_block(block, self.piece_bytes) + block

    def frame_offset(self, stripe: int) -> int:
        if not self.stripe_start(stripe):
            return HEADER_BYTES
        return HEADER_BYTES + stripe * self.full_frame_bytes

    def frame_span(self, stripe: int) -> PieceSpan:
        """Returns all pieces of a block."""
        block, frame = self.block_bytes(stripe), self.frame_offset(stripe)
        checksums = checksum_bytes_of_block(block, self.piece_bytes)
        return PieceSpan(0, 0, frame, checksums, frame + checksums, block)

    def piece_span(self, stripe: int, start: int, end: int) -> PieceSpan:
        """Returns the fewest pieces that cover bytes [start, end) of a block. In format 1 the block is one piece."""
        block = self.block_bytes(stripe)
        if not 0 <= start < end <= block:
            raise LayoutError(f"bytes {start} to {end} of a block of {block}")
        piece = self.piece_bytes or block
        first, past = start // piece, -(-end // piece)
        frame = self.frame_offset(stripe)
        return PieceSpan(
            first,
            first * piece,
            frame + first * CHECKSUM_BYTES,
            (past - first) * CHECKSUM_BYTES,
            frame + checksum_bytes_of_block(block, piece) + first * piece,
            min(past * piece, block) - first * piece,
        )

    def stripes_in_range(self, start: int, end: int) -> range:
        if not 0 <= start <= end <= self.size_bytes:
            raise LayoutError(f"bytes {start} to {end} of {self.size_bytes}")
        if start == end:
            return range(0)
        return range(start // self.stripe_data_bytes, (end - 1) // self.stripe_data_bytes + 1)

    def data_bytes_per_row(self, stripe: int) -> list[tuple[int, int]]:
        """Returns (row, data bytes) for each of the k rows. The rest of a row is padding."""
        carried, row_bytes = self.stripe_bytes(stripe), self.block_bytes(stripe)
        return [(row, min(max(carried - row * row_bytes, 0), row_bytes)) for row in range(self.k)]

    def row_slices_in_range(self, stripe: int, start: int, end: int) -> list[tuple[int, int, int]]:
        """Returns the parts of a stripe that lie within bytes [start, end) of the object, in order.

        Each is (row, start offset, end offset) within that row's payload; rows outside the range are omitted. The
        range may begin before or end after the stripe.
        """
        origin, row_bytes = self.stripe_start(stripe), self.block_bytes(stripe)
        row, first = divmod(max(start - origin, 0), row_bytes)
        left = min(end, origin + self.stripe_data_bytes, self.size_bytes) - origin - row * row_bytes
        slices = []
        while first < left:
            slices.append((row, first, min(left, row_bytes)))
            row, first, left = row + 1, 0, left - row_bytes
        return slices

    # Former names, kept for code that calls them.
    stripes_for = stripes_in_range
    data_slices = data_bytes_per_row
    range_slices = row_slices_in_range
