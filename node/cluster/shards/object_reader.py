"""Reads an object, or a byte range of it, from its shards for a GET or a copy, using little memory for slow clients.

Reading whole stripes ahead from k shards (node.cluster.shards.stripe_reader) is fast, but borrows several stripes of
memory from the client's credit. Without that memory the object is read row by row. A row is one block of one shard, the
smallest unit that can be verified, so a slow client holds one row.

    to row by row   when the client takes SLOW_ROW_S over a row, or other requests need the memory
    to read-ahead   when the client took QUICK_BYTES at QUICK_BYTES_PER_S or more, and memory is free

A range no longer than a row is never read ahead. An unavailable row is reconstructed from k other shards.
A single node first tries to read a short range at once (node.cluster.shards.local_reads).
"""

from __future__ import annotations

import asyncio
import mmap
from collections.abc import AsyncIterator, Callable
from functools import partial

from erasure.frame import verify_frames
from erasure.stripe import StripeLayout
from node.base.errors import HoldfastError, QuorumLost
from node.base.limits import MAX_SHARD_READER_LAG_S, MIB, SHARD_READER_LAG_S, SLOW_ROW_S
from node.base.model.objects import MemoryCredit
from node.base.protocol.parts import PartSlice, split_range_by_part
from node.base.protocol.record import Part, Record
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.download_streams import ShardStreamFactory, StripeFrames
from node.cluster.shards.local_reads import MAX_LOCAL_READ_BYTES, LateRows, read_local_range
from node.cluster.shards.lost_files import find_lost_files
from node.cluster.shards.stripe_reader import ReadRepair, StripeReader, check_recoverable
from node.runtime.guard.extensible_timeout import ExtensibleTimeout

DOWNLOAD_STRIPES = 3  # stripes that a download holds during read-ahead
QUICK_BYTES = 4 * MIB  # a slow client must take this much
QUICK_BYTES_PER_S = 4 * MIB  # at this rate to get read-ahead again
_SKIP_FAILED_STRIPES = 8  # a shard that failed is skipped for this many stripes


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
        self._read_repair = read_repair
        self._credit: MemoryCredit = _UnlimitedMemory()
        self._ahead: StripeReader | None = None
        self._rows: dict[int, memoryview] = {}  # of the stripe that was read ahead
        self._held: list[StripeFrames] = []
        self._row: int | None = None  # the row that the client is consuming
        self._corrupt_slots: set[int] = set()  # in the stripe that could not be read
        self._recalled = False
        self._speed = _ClientSpeed()
        self._timer: asyncio.TimerHandle | None = None
        self._end: Callable[[], None] = lambda: None  # unregisters the read once it has begun
        self._failed_rows: dict[int, int] = {}  # by failed row: the stripe at which to retry

    @property
    def min_memory_bytes(self) -> int:
        slices = split_range_by_part(self.record, self.start, self.end)
        largest = max((min(s.part.size, s.part.stripe_bytes) for s in slices), default=0)
        return -(-largest // self.record.k)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        """Yields the data. Read-only views may be kept; writable ones point into shared buffers and must be copied."""
        self._credit = credit or self._credit
        clock = self._sources.cluster.clock
        slices = split_range_by_part(self.record, self.start, self.end)
        data_ids = [part_slice.part.data_id for part_slice in slices]
        self._end = self._sources.active_reads.register_read(self._found.view, data_ids)
        is_local = self._found.view.is_local and self.end - self.start <= MAX_LOCAL_READ_BYTES
        try:
            for part_slice in slices:
                if is_local and (chunks := await self._read_at_once(part_slice)):
                    for chunk in chunks:
                        yield chunk
                    self._release_frames()
                    continue
                layout = part_slice.part.layout(self.record.k)
                for stripe in layout.stripes_in_range(part_slice.start, part_slice.end):
                    rows = layout.row_slices_in_range(stripe, part_slice.start, part_slice.end)
                    await self._read_stripe(part_slice, layout, stripe, [row for row, _, _ in rows])
                    for row, first, past in rows:
                        payload = self._rows.get(row)
                        if payload is None:
                            async with self._sources.row_reads:
                                payload = await self._read_or_reconstruct_block(
                                    part_slice.part, layout, stripe, row
                                )
                        given = clock.monotonic()
                        self._on_client_block_start(row, watched=credit is not None)
                        yield payload[first:past]
                        del payload  # the next row needs its memory
                        self._speed.record_transfer(past - first, clock.monotonic() - given)
                        self._on_client_block_done()
                    self._release_frames()
                self._stop_read_ahead()
        except QuorumLost:
            lost = await find_lost_files(self._sources.cluster, self._found, part_slice.part)
            check_recoverable(self.record, len(lost | self._corrupt_slots))
            raise
        finally:
            await self.close()

    async def close(self) -> None:
        """Releases all buffers, even while `chunks` is suspended because its consumer stopped early."""
        self._end()
        self._on_client_block_done()
        self._release_frames()
        self._stop_read_ahead()

    async def _read_at_once(self, wanted: PartSlice) -> list[memoryview]:
        """Returns the chunks of a short range on local drives, or none if that fails."""
        part = wanted.part
        try:
            read = await read_local_range(
                self._sources, self._found, part, wanted.start, wanted.end
            )
        except LateRows as late:
            for row, slot in late.slots_by_row.items():
                self._read_repair(slot, "late")
                self._failed_rows[row] = wanted.start // part.stripe_bytes + _SKIP_FAILED_STRIPES
            return []
        if read is None:
            return []
        self._held = [StripeFrames(0, [], read.slab)]
        return read.chunks

    # ---- whole stripes, read ahead -------------------------------------------------------------------
    async def _read_stripe(
        self, part_slice: PartSlice, layout: StripeLayout, stripe: int, rows: list[int]
    ) -> None:
        """Reads all rows of a stripe, if memory allows."""
        if self._ahead is None:
            wanted = layout.stripes_in_range(part_slice.start, part_slice.end)
            short = part_slice.end - part_slice.start <= layout.full_block_bytes
            if short or not self._speed.is_fast():
                return
            count = min(wanted.stop - stripe, DOWNLOAD_STRIPES)
            if not self._credit.borrow(count * layout.stripe_bytes(stripe), self._reclaim_memory):
                return
            self._ahead = self._open_stripe_reader(part_slice.part, stripe, wanted.stop)
        self._rows, self._held = await self._read_next_stripe(self._ahead, rows)

    async def _read_next_stripe(
        self, reader: StripeReader, rows: list[int]
    ) -> tuple[dict[int, memoryview], list[StripeFrames]]:
        try:
            return await reader.next_stripe(rows)
        except QuorumLost:
            self._corrupt_slots = reader.corrupt_slots
            raise

    def _open_stripe_reader(self, part: Part, first: int, last: int) -> StripeReader:
        found = self._found
        return StripeReader(
            self._sources,
            found.view,
            self.record,
            part,
            found.holders,
            first,
            last,
            self._read_repair,
            doubted=self._failed_rows,
        )

    def _on_client_block_start(self, row: int, *, watched: bool) -> None:
        self._row = row
        if self._recalled:
            self._reclaim_memory()
        elif watched and self._ahead is not None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(SLOW_ROW_S, self._on_slow_client)

    def _on_client_block_done(self) -> None:
        self._row = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._ahead is None:
            self._release_frames()
            self._credit.shrink_loan_to(0)

    def _on_slow_client(self) -> None:
        self._speed.mark_slow()
        self._reclaim_memory()

    def _reclaim_memory(self) -> None:
        """Releases all memory except the client's current row, now or as soon as the client has one."""
        if self._ahead is None:
            return
        row = self._row
        self._recalled = row is None
        if row is None:
            return
        self._ahead.close()
        self._ahead = None
        self._rows = {}
        self._credit.shrink_loan_to(
            sum([frames.release_all_but_shard(row) for frames in self._held])
        )

    def _stop_read_ahead(self) -> None:
        self._recalled = False
        if self._ahead is not None:
            self._ahead.close()
            self._ahead = None
        self._credit.shrink_loan_to(0)

    def _release_frames(self) -> None:
        held, self._held, self._rows = self._held, [], {}
        for frames in held:
            frames.release()

    # ---- row by row -----------------------------------------------------------------------------------
    async def _read_or_reconstruct_block(
        self, part: Part, layout: StripeLayout, stripe: int, row: int
    ) -> memoryview:
        """Reads one row into private memory, because a slow client holds it for a long time."""
        if self._failed_rows.get(row, 0) <= stripe:
            payload = await self._read_block_from_shard(part, layout, stripe, row)
            if payload is not None:
                self._failed_rows.pop(row, None)
                return payload
            self._failed_rows[row] = stripe + _SKIP_FAILED_STRIPES
        async with self._sources.rebuilding:
            reader = self._open_stripe_reader(part, stripe, stripe + 1)
            try:
                rows, held = await self._read_next_stripe(reader, [row])
                try:
                    return _copy_to_mmap(rows[row])
                finally:
                    for frames in held:
                        frames.release()
            finally:
                reader.close()

    async def _read_block_from_shard(
        self, part: Part, layout: StripeLayout, stripe: int, row: int
    ) -> memoryview | None:
        """Reads a row from the one shard that stores it. Returns None if that fails."""
        view, cluster = self._found.view, self._sources.cluster
        slot = next(s for s in range(view.n) if view.shard_at(s, self.record.rotation) == row)
        node = view.node_of[slot]
        is_online = any(slot in member.slots for member in cluster.online_members(view))
        lacks_it = slot in self._found.responses and slot not in self._found.holders
        if lacks_it or not is_online or slot in cluster.slots_avoided_for_reads(view):
            return None
        stream = self._sources.open_stream(
            node, [view.slot_ids[slot]], (row,), part.data_id, layout, stripe, stripe + 1
        )
        # Reconstructing a late row reads k shards. Spare a busy machine that work if the client is slow anyway.
        timeout_s = SHARD_READER_LAG_S if self._speed.is_fast() else MAX_SHARD_READER_LAG_S
        extended_s = partial(cluster.backpressure.extend, timeout_s)
        try:
            frames = await stream.next_stripe(partial(ExtensibleTimeout, timeout_s, extended_s))
        except TimeoutError:
            self._read_repair(slot, "late")
            return None
        except HoldfastError:
            self._read_repair(slot, "failed")
            return None
        finally:
            stream.close()
        try:
            frame = frames.frames[0]
            intact = (
                {}
                if frame is None
                else verify_frames(
                    {row: frame}, data_id=part.data_id, block=stripe, piece_bytes=part.piece_bytes
                )
            )
            if row not in intact:
                self._read_repair(slot, "missing" if frame is None else "rotten")
                return None
            return _copy_to_mmap(intact[row])
        finally:
            frames.release()


def _copy_to_mmap(payload: memoryview) -> memoryview:
    """Copies into an anonymous mapping, which returns to the OS when freed and does not fragment the heap."""
    if not payload:
        return payload
    copy = memoryview(mmap.mmap(-1, len(payload)))
    copy[:] = payload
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
