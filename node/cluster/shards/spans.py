"""Maps a byte range to spans of shard files, reads spans from this node's drives, and verifies them.

A span (erasure.stripe.PieceSpan) is the least that can be read and verified: the pieces of one block that cover the
wanted bytes. In buffers and messages it looks like a frame: the checksums of these pieces, then their payload. In
shard format 1 a span is always the whole frame.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

import msgspec

from erasure.frame import verify_pieces
from erasure.stripe import PieceSpan, StripeLayout
from node.base.protocol import drive_ops
from node.base.protocol.record import Part
from node.cluster.drives.dispatcher import DriveDispatcher
from node.runtime.system.arena import Slab

SpanRead = tuple[bytes, PieceSpan, Slab, int]  # drive, span, slab, offset in the slab


class BlockRange(msgspec.Struct, frozen=True):
    """The bytes of one data block that a range needs. `wanted` selects them from the payload of `span`."""

    stripe: int
    row: int
    span: PieceSpan
    wanted: slice


def locate_in_block(
    layout: StripeLayout, stripe: int, row: int, first: int, past: int
) -> BlockRange:
    """Returns the range of bytes [first, past) of a block."""
    span = layout.piece_span(stripe, first, past)
    return BlockRange(stripe, row, span, slice(first - span.start, past - span.start))


def split_range_by_block(
    layout: StripeLayout, stripes: Iterable[int], start: int, end: int
) -> list[BlockRange]:
    """Returns, in order, what these stripes hold of bytes [start, end) of a part."""
    found = []
    for stripe in stripes:
        previous = None
        for row, first, past in layout.row_slices_in_range(stripe, start, end):
            if (first, past) != previous:  # most rows of a long range are whole
                previous, span = (first, past), layout.piece_span(stripe, first, past)
                wanted = slice(first - span.start, past - span.start)
            found.append(BlockRange(stripe, row, span, wanted))
    return found


def span_bytes(span: PieceSpan) -> int:
    return span.checksums_bytes + span.payload_bytes


def read_spans(
    drives: DriveDispatcher,
    data_id: bytes,
    reads: Sequence[SpanRead],
    slabs: Sequence[Slab],
    deadline: float,
) -> asyncio.Future[list[memoryview | None]]:
    """Reads with one operation per drive. Returns each span unverified, or None if it was not read completely."""
    extents: dict[bytes, list[tuple[int, int, int]]] = {}
    for drive, (_, _, offset, length, payload_offset, payload_bytes), slab, at in reads:
        own, target = extents.setdefault(drive, []), slab.offset + at
        if offset + length == payload_offset:
            own.append((offset, length + payload_bytes, target))
        else:
            own += (offset, length, target), (payload_offset, payload_bytes, target + length)
    calls = [
        (drive, drive_ops.encode(drive_ops.ShardRead(data_id, *own[0], tuple(own[1:]))))
        for drive, own in extents.items()
    ]
    select = partial(_select_complete_spans, reads, extents)
    return drives.submit_to_drives(
        calls, select, operation="ShardRead", deadline=deadline, slabs=slabs
    )


def _select_complete_spans(
    reads: Sequence[SpanRead], drives: Iterable[bytes], replies: Sequence[bytes]
) -> list[memoryview | None]:
    """The checksums are not enough: a slab may still hold the same spans from an earlier read."""
    left = {}
    for drive, encoded in zip(drives, replies, strict=True):
        reply = drive_ops.decode_reply(encoded)
        left[drive] = reply.count if isinstance(reply, drive_ops.ByteCount) else 0
    found: list[memoryview | None] = []
    for drive, span, slab, at in reads:
        size = span.checksums_bytes + span.payload_bytes
        left[drive] -= size
        found.append(slab.view[at : at + size] if left[drive] >= 0 else None)
    return found


def verify_span(
    data: bytes | memoryview, span: PieceSpan, part: Part, shard: int, stripe: int
) -> memoryview | None:
    """Returns the payload of a span, or None if it is corrupt. Makes no copy."""
    payload = memoryview(data)[span.checksums_bytes :]
    is_intact = len(payload) == span.payload_bytes and verify_pieces(
        data[: span.checksums_bytes],
        payload,
        data_id=part.data_id,
        shard=shard,
        block=stripe,
        first=span.first,
        piece_bytes=part.piece_bytes,
    )
    return payload if is_intact else None
