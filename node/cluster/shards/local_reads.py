"""Reads a short range of an object whose drives are all on this node, with one operation per drive and no copy.

Streams and their tasks would cost more than such a read. It handles no fault: after anything unusual, the caller reads
the range from streams, which replace and report bad shards. It uses only spare buffers, which no request waits for, so
a slow client may keep them.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from erasure.frame import verify_frames
from node.base.limits import LARGE_STRIPE_DATA_BYTES, MAX_CALL_S, SHARD_READER_LAG_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Part
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.download_streams import ShardStreamFactory
from node.runtime.system.arena import Slab

MAX_LOCAL_READ_BYTES = LARGE_STRIPE_DATA_BYTES


class LocalRange(NamedTuple):
    """Verified data. The caller releases `slab` after it has used `chunks`."""

    chunks: list[memoryview]
    slab: Slab


class LateRows(Exception):
    """The drives of these data shards did not all respond in time."""

    def __init__(self, slots_by_row: dict[int, int]) -> None:
        self.slots_by_row = slots_by_row


async def read_local_range(
    sources: ShardStreamFactory, found: LookupResult, part: Part, start: int, end: int
) -> LocalRange | None:
    """Returns bytes [start, end) of a part, or None if they have to be read from streams. Raises LateRows."""
    cluster, view, record = sources.cluster, found.view, found.record
    assert record is not None
    if cluster.own_avoided() or cluster.backpressure.latest.drives_s:
        return None
    layout = part.layout(record.k)
    pieces, size = [], 0
    runs: dict[
        int, list[tuple[int, int, int]]
    ] = {}  # by row: stripe, length and offset in the slab
    for stripe in layout.stripes_in_range(start, end):
        length = layout.frame_bytes(stripe)
        for row, first, past in layout.row_slices_in_range(stripe, start, end):
            runs.setdefault(row, []).append((stripe, length, size))
            pieces.append((stripe, row, slice(size, size + length), slice(first, past)))
            size += length
    slots = {row: view.shards[record.rotation].index(row) for row in runs}
    if not found.holders.issuperset(slots.values()):
        return None
    if (slab := sources.arena.try_alloc_low_priority(size)) is None:
        return None
    chunks: list[memoryview] = []
    try:
        calls, complete = [], []
        for row, frames in runs.items():
            run, *more = [(length, slab.offset + at) for _, length, at in frames]
            offset = layout.frame_offset(frames[0][0])
            read = drive_ops.ShardRead(part.data_id, offset, *run, tuple(more))
            calls.append((view.slot_ids[slots[row]], drive_ops.encode(read)))
            complete.append(drive_ops.encode(drive_ops.ByteCount(sum([f[1] for f in frames]))))
        async with asyncio.timeout(SHARD_READER_LAG_S):
            replies = await sources.drives.submit_to_drives(
                calls,
                list,
                operation="ShardRead",
                deadline=cluster.clock.monotonic() + MAX_CALL_S,
                slabs=(slab,),
            )
        # The checksums are not enough: the slab may still hold these frames from an earlier read.
        if replies != complete:
            return None
        for stripe, row, frame, wanted in pieces:
            intact = verify_frames(
                {row: slab.view[frame]},
                data_id=part.data_id,
                block=stripe,
                piece_bytes=part.piece_bytes,
            )
            if not intact:
                return None
            chunks.append(intact[row][wanted])
        return LocalRange(chunks, slab)
    except TimeoutError:
        raise LateRows(slots) from None
    finally:
        if len(chunks) < len(pieces):
            slab.release()
