"""Computes how an object is split into stripes, and the size and offset of each block in its shard files.

An object is split into stripes of `stripe_data_bytes`; the last may be shorter. A stripe's data fills its k rows in
order, so intact data rows can be sent without reassembly. Row r of stripe i is the payload of block i of shard r.
Parity covers the padding at the end of the rows, so the caller must zero it before encoding.

Blocks of all stripes but the last have `full_block_bytes`, a multiple of 64, so frames start at fixed, aligned
offsets. The last stripe's blocks are only as long as its data needs. A single-stripe object, such as one with
inline shards, therefore has blocks of ceil(size/k) bytes whatever the stripe size. An empty object has no stripes.
"""

from __future__ import annotations

from dataclasses import dataclass

from erasure.errors import LayoutError

HEADER_BYTES = 256
CHECKSUM_BYTES = 16
BLOCK_ALIGN_BYTES = 64

_MAX_BYTES = 1 << 62


@dataclass(frozen=True, slots=True)
class StripeLayout:
    """The layout of `size_bytes` of data over k data rows. Raises LayoutError if a value is out of range."""

    size_bytes: int
    k: int
    stripe_data_bytes: int

    def __post_init__(self) -> None:
        if not 0 <= self.size_bytes <= _MAX_BYTES:
            raise LayoutError(f"an object of {self.size_bytes} bytes")
        if self.k < 1:
            raise LayoutError(f"{self.k} data rows")
        if not 1 <= self.stripe_data_bytes <= _MAX_BYTES:
            raise LayoutError(f"stripes of {self.stripe_data_bytes} bytes")

    @property
    def stripes(self) -> int:
        return -(-self.size_bytes // self.stripe_data_bytes)

    @property
    def full_block_bytes(self) -> int:
        """Payload of a block of any stripe but the last; no block is longer."""
        row = -(-self.stripe_data_bytes // self.k)
        return -(-row // BLOCK_ALIGN_BYTES) * BLOCK_ALIGN_BYTES

    @property
    def shard_file_bytes(self) -> int:
        """Length of each shard file, header included; equal for all n shards."""
        if not self.stripes:
            return HEADER_BYTES
        last = self.stripes - 1
        return self.frame_offset(last) + self.frame_bytes(last)

    def stripe_start(self, stripe: int) -> int:
        """Returns the object offset of a stripe's first data byte."""
        self._check_stripe_index(stripe)
        return stripe * self.stripe_data_bytes

    def stripe_bytes(self, stripe: int) -> int:
        return min(self.stripe_data_bytes, self.size_bytes - self.stripe_start(stripe))

    def block_bytes(self, stripe: int) -> int:
        """Returns the payload length of each of a stripe's n blocks, which is the length of its rows."""
        if 0 < (stripe + 1) * self.stripe_data_bytes < self.size_bytes:
            return self.full_block_bytes
        return -(-self.stripe_bytes(stripe) // self.k)

    def frame_bytes(self, stripe: int) -> int:
        return CHECKSUM_BYTES + self.block_bytes(stripe)

    def frame_offset(self, stripe: int) -> int:
        self._check_stripe_index(stripe)
        return HEADER_BYTES + stripe * (CHECKSUM_BYTES + self.full_block_bytes)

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
        slices = []
        for row, carried in self.data_bytes_per_row(stripe):
            row_origin = origin + row * row_bytes
            first = max(start - row_origin, 0)
            past = min(end - row_origin, carried)
            if first < past:
                slices.append((row, first, past))
        return slices

    def _check_stripe_index(self, stripe: int) -> None:
        if not 0 <= stripe * self.stripe_data_bytes < self.size_bytes:
            raise LayoutError(f"stripe {stripe} of {self.stripes}")

    # Former names, kept for code that calls them.
    stripes_for = stripes_in_range
    data_slices = data_bytes_per_row
    range_slices = row_slices_in_range
