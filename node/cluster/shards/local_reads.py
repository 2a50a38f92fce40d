"""Reads a short range whose blocks are all on this node, with one operation per drive and no copy.

Streams and their tasks would cost more than such a read. It handles no fault: after anything unusual, the caller reads
the range from streams, which replace and report bad shards. It uses only spare buffers, which no request waits for, so
a slow client may keep them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from node.base.limits import LARGE_STRIPE_DATA_BYTES, MAX_CALL_S, SHARD_READER_LAG_S
from node.base.protocol.record import Part
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.shards.spans import BlockRange, read_spans, span_bytes, verify_span
from node.runtime.system.arena import Slab

MAX_LOCAL_READ_BYTES = LARGE_STRIPE_DATA_BYTES


class LocalRange(msgspec.Struct, frozen=True):
    """Verified data. The caller releases `slab` after it has used `chunks`."""

    chunks: list[memoryview]
    slab: Slab


async def read_local_range(
    sources: ShardStreamFactory, found: LookupResult, part: Part, blocks: Sequence[BlockRange]
) -> LocalRange | None:
    """Returns the wanted bytes of the blocks, or None if they have to be read from streams. Raises TimeoutError."""
    cluster, view, record = sources.cluster, found.view, found.record
    assert record is not None
    if cluster.own_avoided() or cluster.backpressure.latest.drives_s:
        return None
    slot_of, places, size = view.shards[record.rotation].index, [], 0
    for block in blocks:
        slot = slot_of(block.row)
        if slot not in found.holders or view.node_of[slot] != cluster.me:
            return None
        places.append((view.slot_ids[slot], block.span, size))
        size += span_bytes(block.span)
    if (slab := sources.arena.try_alloc_low_priority(size)) is None:
        return None
    chunks: list[memoryview] = []
    try:
        reads = [(drive, span, slab, at) for drive, span, at in places]
        deadline = cluster.clock.monotonic() + MAX_CALL_S
        reading = read_spans(sources.drives, part.data_id, reads, (slab,), deadline)
        # asyncio.timeout costs several times as much.
        timer = reading.get_loop().call_later(SHARD_READER_LAG_S, _time_out, reading)
        try:
            spans = await reading
        finally:
            timer.cancel()
        for block, data in zip(blocks, spans, strict=True):
            if data is None:
                return None
            if (payload := verify_span(data, block.span, part, block.row, block.stripe)) is None:
                return None
            chunks.append(payload[block.wanted])
        return LocalRange(chunks, slab)
    finally:
        if len(chunks) < len(blocks):
            slab.release()


def _time_out(reading: asyncio.Future[list[memoryview | None]]) -> None:
    if not reading.done():
        reading.set_exception(TimeoutError())
