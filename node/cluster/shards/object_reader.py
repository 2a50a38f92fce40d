"""Reads an object, or a byte range of it, from its shards for a GET or a copy, using little memory for slow clients.

Reading whole stripes ahead from k shards (node.cluster.shards.stripe_reader) is fast, but borrows several stripes of
memory from the client's credit. Without that memory the object is read row by row. A row is one block of one shard, so
a slow client holds at most one block.

    to row by row   when the client takes SLOW_ROW_S over a row, or other requests need the memory
    to read-ahead   when the client took QUICK_BYTES at QUICK_BYTES_PER_S or more, and memory is free

Of a stripe that the range covers only in part, just the needed pieces are read (node.cluster.shards.block_reader),
unless the whole stripe is cheaper. A range no longer than a block is never read in whole stripes. A short range on this
node's drives is first tried without streams (node.cluster.shards.local_reads).
"""

from __future__ import annotations

import asyncio
import mmap
from collections.abc import AsyncIterator, Callable, Sequence

from erasure.stripe import StripeLayout
from node.base.errors import QuorumLost
from node.base.limits import (
    MAX_SHARD_READER_LAG_S,
    MIB,
    SHARD_READER_LAG_S,
    SLOW_ROW_S,
    SMALL_BODY_BYTES,
)
from node.base.model.objects import MemoryCredit
from node.base.protocol.parts import PartSlice, split_range_by_part
from node.base.protocol.record import Part, Record
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.block_reader import BlockReader
from node.cluster.shards.download_streams import ShardStreamFactory, StripeFrames
from node.cluster.shards.local_reads import MAX_LOCAL_READ_BYTES, read_local_range
from node.cluster.shards.lost_files import find_lost_files
from node.cluster.shards.spans import BlockRange, locate_in_block, span_bytes, split_range_by_block
from node.cluster.shards.stripe_reader import ReadRepair, StripeReader, check_recoverable

DOWNLOAD_STRIPES = 3  # stripes that a download holds during read-ahead
QUICK_BYTES = 4 * MIB  # a slow client must take this much
QUICK_BYTES_PER_S = 4 * MIB  # at this rate to get read-ahead again


class _UnlimitedMemory:
    """A memory budget without a limit, for internal readers such as copies, which are limited elsewhere."""

    def borrow(self, nbytes: int, recall: object) -> bool:
        return True

    def shrink_loan_to(self, nbytes: int) -> None:
        return None


class _ClientSpeed:
    """Measures how fast the client consumes data."""

    def __init__(self) -> None:
        self._slow = False
        self._moved_bytes = 0
        self._took_s = 0.0

    def record_transfer(self, nbytes: int, seconds: float) -> None:
        self._moved_bytes += nbytes
        self._took_s += seconds

    def mark_slow(self) -> None:
        self._slow, self._moved_bytes, self._took_s = True, 0, 0.0

    def is_fast(self) -> bool:
        if self._slow and self._moved_bytes >= QUICK_BYTES:
            self._slow = self._moved_bytes < QUICK_BYTES_PER_S * self._took_s
            self._moved_bytes, self._took_s = 0, 0.0
        return not self._slow


class ShardedObjectReader:
    """Streams a byte range of an object that is stored in shard files. Implements ObjectReader."""

    def __init__(
        self,
        sources: ShardStreamFactory,
        found: LookupResult,
        start: int,
        end: int,
        read_repair: ReadRepair,
    ) -> None:
        assert found.record is not None
        self.record = found.record
        self.start = start
        self.end = end
        self._sources = sources
        self._found = found
        self._slices = split_range_by_part(self.record, start, end)
        self._blocks = BlockReader(sources, found, read_repair)
        self._credit: MemoryCredit = _UnlimitedMemory()
        self._has_loan = False  # for `_ahead`, or for rows that were read together
        self._ahead: StripeReader | None = None
        self._ahead_last = 0  # the stripe before which it ends
        self._rows: dict[int, memoryview] = {}  # the wanted bytes of the current stripe
        self._held: list[StripeFrames] = []
        self._row: int | None = None  # the row that the client is consuming
        self._recalled = False
        self._speed = _ClientSpeed()
        self._timer: asyncio.TimerHandle | None = None
        self._end: Callable[[], None] = lambda: None  # unregisters the read once it has begun
        self.min_memory_bytes = max(
            [_held_bytes(each, self.record.k) for each in self._slices], default=0
        )

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        """Yields the data. Read-only views may be kept; writable ones point into shared buffers and must be copied."""
        self._credit = credit or self._credit
        clock, view = self._sources.cluster.clock, self._found.view
        data_ids = [part_slice.part.data_id for part_slice in self._slices]
        self._end = self._sources.active_reads.register_read(view, data_ids)
        is_local = view.is_local and self.end - self.start <= MAX_LOCAL_READ_BYTES
        try:
            for part_slice in self._slices:
                part, start, end = part_slice.part, part_slice.start, part_slice.end
                layout = part.layout(self.record.k)
                stripes = layout.stripes_in_range(start, end)
                is_short = end - start <= layout.full_block_bytes
                if is_local or is_short:
                    blocks = split_range_by_block(layout, stripes, start, end)
                    if chunks := await self._read_at_once(part, blocks, end - start):
                        for chunk in chunks:
                            yield chunk
                        self._release_frames()
                        continue
                for stripe in stripes:
                    rows = layout.row_slices_in_range(stripe, start, end)
                    await self._read_ahead(part_slice, layout, stripe, rows, is_short=is_short)
                    for row, first, past in rows:
                        data: bytes | memoryview | None = self._rows.get(row)
                        if data is None:
                            block = locate_in_block(layout, stripe, row, first, past)
                            async with self._sources.row_reads:
                                data = await self._read_row(part, block, is_short=is_short)
                        given, size = clock.monotonic(), len(data)
                        self._on_client_block_start(row, watched=credit is not None)
                        yield data
                        del data  # the next row needs its memory
                        self._speed.record_transfer(size, clock.monotonic() - given)
                        self._on_client_block_done()
                    self._release_frames()
                    if self._ahead is None or stripe + 1 == self._ahead_last:
                        self._stop_read_ahead()
        except QuorumLost:
            lost = await find_lost_files(self._sources.cluster, self._found, part_slice.part)
            check_recoverable(self.record, len(lost | self._blocks.corrupt_slots))
            raise
        finally:
            await self.close()

    async def close(self) -> None:
        """Releases all buffers, even while `chunks` is suspended because its consumer stopped early."""
        self._end()
        if self._has_loan:
            self._stop_read_ahead()
        self._on_client_block_done()

    async def _read_at_once(
        self, part: Part, blocks: list[BlockRange], size: int
    ) -> Sequence[bytes | memoryview]:
        """Returns the chunks of a short range on local drives, or none if that fails."""
        try:
            read = await read_local_range(self._sources, self._found, part, blocks)
        except TimeoutError:
            self._blocks.mark_failed(blocks, "late")
            return ()
        if read is None:
            return ()
        if size <= SMALL_BODY_BYTES:  # as bytes it leaves in one write with the headers
            data = b"".join(read.chunks)
            read.slab.release()
            return (data,)
        self._held = [StripeFrames(0, [], read.slab)]
        return read.chunks

    # ---- with borrowed memory ------------------------------------------------------------------------
    async def _read_ahead(
        self,
        part_slice: PartSlice,
        layout: StripeLayout,
        stripe: int,
        rows: list[tuple[int, int, int]],
        *,
        is_short: bool,
    ) -> None:
        """Reads these row slices of one stripe together, if the client is fast and memory allows."""
        if self._ahead is None:
            if (is_short and len(rows) == 1) or not self._speed.is_fast():
                return
            if is_short or self._is_read_in_blocks(part_slice, layout, stripe):
                blocks = split_range_by_block(layout, (stripe,), part_slice.start, part_slice.end)
                if not self._borrow(sum([span_bytes(block.span) for block in blocks])):
                    return
                self._rows, self._held = await self._blocks.read(
                    part_slice.part, blocks, SHARD_READER_LAG_S
                )
                if is_short or len(self._rows) == len(blocks):
                    return
                # Reconstructing several rows one by one would read the stripe several times.
                self._release_frames()
                self._stop_read_ahead()
            last = layout.stripes_in_range(part_slice.start, part_slice.end).stop
            if last > stripe + 1 and self._is_read_in_blocks(part_slice, layout, last - 1):
                last -= 1
            if not self._borrow(min(last - stripe, DOWNLOAD_STRIPES) * layout.stripe_bytes(stripe)):
                return
            self._ahead = self._blocks.open_stripes(part_slice.part, stripe, last)
            self._ahead_last = last
        read, self._held = await self._blocks.next_stripe(self._ahead, [row for row, _, _ in rows])
        self._rows = {row: read[row][first:past] for row, first, past in rows}

    def _is_read_in_blocks(self, wanted: PartSlice, layout: StripeLayout, stripe: int) -> bool:
        origin = layout.stripe_start(stripe)
        if wanted.start <= origin and origin + layout.stripe_bytes(stripe) <= wanted.end:
            return False
        blocks = split_range_by_block(layout, (stripe,), wanted.start, wanted.end)
        return self._blocks.is_cheaper_than_stripe(layout, blocks)

    def _borrow(self, nbytes: int) -> bool:
        self._has_loan = self._credit.borrow(nbytes, self._reclaim_memory)
        return self._has_loan

    def _on_client_block_start(self, row: int, *, watched: bool) -> None:
        self._row = row
        if self._recalled:
            self._reclaim_memory()
        elif watched and self._has_loan:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(SLOW_ROW_S, self._on_slow_client)

    def _on_client_block_done(self) -> None:
        self._row = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._has_loan:
            self._release_frames()
            self._credit.shrink_loan_to(0)

    def _on_slow_client(self) -> None:
        self._speed.mark_slow()
        self._reclaim_memory()

    def _reclaim_memory(self) -> None:
        """Releases all memory except the client's current row, now or as soon as the client has one."""
        if not self._has_loan:
            return
        row = self._row
        self._recalled = row is None
        if row is None:
            return
        self._close_stripe_reader()
        self._rows = {}
        self._credit.shrink_loan_to(
            sum([frames.release_all_but_shard(row) for frames in self._held])
        )

    def _stop_read_ahead(self) -> None:
        self._recalled = False
        self._close_stripe_reader()
        self._credit.shrink_loan_to(0)

    def _close_stripe_reader(self) -> None:
        self._has_loan = False
        if self._ahead is not None:
            self._ahead.close()
            self._ahead = None

    def _release_frames(self) -> None:
        held, self._held, self._rows = self._held, [], {}
        for frames in held:
            frames.release()

    # ---- row by row -----------------------------------------------------------------------------------
    async def _read_row(
        self, part: Part, block: BlockRange, *, is_short: bool
    ) -> bytes | memoryview:
        """Reads one row into private memory, because a slow client holds it for a long time."""
        # Reconstructing a late row reads k shards. Spare a busy machine that work if the client is slow anyway.
        timeout_s = SHARD_READER_LAG_S if self._speed.is_fast() else MAX_SHARD_READER_LAG_S
        rows, held = await self._blocks.read(part, [block], timeout_s)
        if rows and is_short and held[0].slab is None and len(rows[block.row]) > SMALL_BODY_BYTES:
            return rows[block.row]  # in a peer's message, which contains only its pieces
        if not rows:
            for frames in held:
                frames.release()
            async with self._sources.rebuilding:
                rows, held = await self._blocks.reconstruct(part, block)
        try:
            return _copy_out(rows[block.row])
        finally:
            for frames in held:
                frames.release()


def _held_bytes(wanted: PartSlice, k: int) -> int:
    """Returns the memory that one row of the slice takes: a block, or less of it if it has pieces."""
    part, size = wanted.part, wanted.end - wanted.start
    block = -(-min(part.size, part.stripe_bytes) // k)
    if not part.piece_bytes:
        return block
    # So few bytes are copied out of their pieces.
    return min(block, size if size <= SMALL_BODY_BYTES else size + 2 * part.piece_bytes)


def _copy_out(data: memoryview) -> bytes | memoryview:
    """Copies large data into an anonymous mapping, which returns to the OS and does not fragment the heap."""
    if len(data) <= SMALL_BODY_BYTES:
        return bytes(data)
    copy = memoryview(mmap.mmap(-1, len(data)))
    copy[:] = data
    return copy


class InMemoryReader:
    """Streams a byte range of an object that is already in memory. Implements ObjectReader."""

    def __init__(
        self, record: Record, data: bytes | bytearray, start: int, end: int, *, origin: int = 0
    ) -> None:
        """`data` begins at byte `origin` of the object."""
        self.record = record
        self.start = start
        self.end = end
        self.data = memoryview(data).toreadonly()[start - origin : end - origin]
        self.min_memory_bytes = len(data)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        if self.start < self.end:
            yield self.data

    async def close(self) -> None:
        return None
