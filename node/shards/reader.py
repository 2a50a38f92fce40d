"""An open object: its bytes in order, and how much of it is in memory while the client takes them.

Theory of operation. Whole stripes are read ahead from k shards (node.shards.stripe_reader): that is quick, and takes the
memory of some stripes, which the client's memory credit lends. Without a loan the object is read row by row: a row
lies in one shard, and its block is the least that can be verified. So a client that takes its time holds one row.

    reads ahead  the client takes SLOW_ROW_S over a row, or others need the memory          -> row by row
    row by row   the client took QUICK_BYTES at QUICK_BYTES_PER_S or more, and there is room  -> reads ahead

A range no longer than a row is read like that in any case. A row whose shard cannot be had is rebuilt out of k
others, for a moment.
"""

from __future__ import annotations

import asyncio
import mmap
from collections.abc import AsyncIterator
from dataclasses import dataclass

from erasure.frame import verified
from erasure.stripe import StripeLayout
from node.errors import HoldfastError
from node.limits import MAX_SHARD_READER_LAG_S, MIB, SHARD_READER_LAG_S, SLOW_ROW_S
from node.model.objects import MemoryCredit
from node.protocol.record import Part, Record
from node.quorum.lookup import LookupResult
from node.shards.streams import Frames, ShardSources
from node.shards.stripe_reader import ReadRepair, StripeReader

DOWNLOAD_STRIPES = 3  # that a download holds while it reads ahead
QUICK_BYTES = 4 * MIB  # until it took so much
QUICK_BYTES_PER_S = 4 * MIB  # at this rate
_DOUBTED_STRIPES = 8  # a row's shard that could not be had is not asked again for so many


@dataclass(frozen=True, slots=True)
class PartSlice:
    """Bytes [start, end) of one part."""

    part: Part
    start: int
    end: int


def slices(record: Record, start: int, end: int) -> list[PartSlice]:
    """The runs of parts that make up bytes [start, end) of the object."""
    found, origin = [], 0
    for part in record.parts:
        first, past = max(start - origin, 0), min(end - origin, part.size)
        if first < past:
            found.append(PartSlice(part, first, past))
        origin += part.size
    return found


class _UnlimitedCredit:
    """The credit of readers that are not clients: a copy, say, has its own place."""

    def borrow(self, nbytes: int, recall: object) -> bool:
        return True

    def keep(self, nbytes: int) -> None:
        return None


class _ClientSpeed:
    """How quickly the client takes what it is given."""

    def __init__(self) -> None:
        self._slow = False
        self._moved_bytes = 0
        self._took_s = 0.0

    def took(self, nbytes: int, seconds: float) -> None:
        self._moved_bytes += nbytes
        self._took_s += seconds

    def slowed(self) -> None:
        self._slow, self._moved_bytes, self._took_s = True, 0, 0.0

    def is_quick(self) -> bool:
        if self._slow and self._moved_bytes >= QUICK_BYTES:
            self._slow = self._moved_bytes < QUICK_BYTES_PER_S * self._took_s
            self._moved_bytes, self._took_s = 0, 0.0
        return not self._slow


class ObjectReading:
    """node.model.objects.ObjectReader over shard files."""

    def __init__(
        self,
        sources: ShardSources,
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
        self._credit: MemoryCredit = _UnlimitedCredit()
        self._ahead: StripeReader | None = None
        self._rows: dict[int, memoryview] = {}  # of the stripe that was read whole
        self._held: list[Frames] = []
        self._row: int | None = None  # that the client has at hand
        self._recalled = False
        self._speed = _ClientSpeed()
        self._timer: asyncio.TimerHandle | None = None
        self._end = _nothing_began
        self._doubted: dict[int, int] = {}  # rows whose shards failed: the stripe to ask them again

    @property
    def least_bytes(self) -> int:
        """What it holds while a client takes its time."""
        largest = max((min(p.size, p.stripe_bytes) for p in self.record.parts), default=0)
        return -(-largest // self.record.k)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        """Views are read-only where they may be kept; those into shared buffers are not (copy them)."""
        self._credit = credit or self._credit
        clock = self._sources.cluster.clock
        pieces = slices(self.record, self.start, self.end)
        data_ids = [piece.part.data_id for piece in pieces]
        self._end = self._sources.active_reads.begin(self._found.view, data_ids)
        try:
            for piece in pieces:
                layout = StripeLayout(piece.part.size, self.record.k, piece.part.stripe_bytes)
                for stripe in layout.stripes_for(piece.start, piece.end):
                    rows = layout.range_slices(stripe, piece.start, piece.end)
                    await self._read_stripe(piece, layout, stripe, [row for row, _, _ in rows])
                    for row, first, past in rows:
                        payload = self._rows.get(row)
                        if payload is None:
                            async with self._sources.row_reads:
                                payload = await self._read_row(piece.part, layout, stripe, row)
                        given = clock.monotonic()
                        self._hand_out(row, watched=credit is not None)
                        yield payload[first:past]
                        del payload  # the next row needs its memory
                        self._speed.took(past - first, clock.monotonic() - given)
                        self._take_back()
                    self._release()
                self._stop_ahead()
        finally:
            await self.close()

    async def close(self) -> None:
        """Also while `chunks` stands at a chunk, as when its reader took all it wanted, or broke off."""
        self._end()
        self._take_back()
        self._release()
        self._stop_ahead()

    # ---- whole stripes, read ahead -------------------------------------------------------------------
    async def _read_stripe(
        self, piece: PartSlice, layout: StripeLayout, stripe: int, rows: list[int]
    ) -> None:
        """All of its rows, where there is room for them."""
        if self._ahead is None:
            wanted = layout.stripes_for(piece.start, piece.end)
            short = piece.end - piece.start <= layout.full_block_bytes
            if short or not self._speed.is_quick():
                return
            count = min(wanted.stop - stripe, DOWNLOAD_STRIPES)
            if not self._credit.borrow(count * layout.stripe_bytes(stripe), self._recall):
                return
            self._ahead = self._reader(piece.part, stripe, wanted.stop)
        self._rows, self._held = await self._ahead.next(rows)

    def _reader(self, part: Part, first: int, last: int) -> StripeReader:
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
            doubted=self._doubted,
        )

    def _hand_out(self, row: int, *, watched: bool) -> None:
        self._row = row
        if self._recalled:
            self._recall()
        elif watched and self._ahead is not None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(SLOW_ROW_S, self._is_slow)

    def _take_back(self) -> None:
        """The client is done with its row."""
        self._row = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._ahead is None:
            self._release()
            self._credit.keep(0)

    def _is_slow(self) -> None:
        self._speed.slowed()
        self._recall()

    def _recall(self) -> None:
        """Gives back all but the row that the client has at hand; at once, or as soon as it has one."""
        if self._ahead is None:
            return
        row = self._row
        self._recalled = row is None
        if row is None:
            return
        self._ahead.close()
        self._ahead = None
        self._rows = {}
        self._credit.keep(sum([frames.keep(row) for frames in self._held]))

    def _stop_ahead(self) -> None:
        self._recalled = False
        if self._ahead is not None:
            self._ahead.close()
            self._ahead = None
        self._credit.keep(0)

    def _release(self) -> None:
        held, self._held, self._rows = self._held, [], {}
        for frames in held:
            frames.release()

    # ---- row by row -----------------------------------------------------------------------------------
    async def _read_row(
        self, part: Part, layout: StripeLayout, stripe: int, row: int
    ) -> memoryview:
        """In memory of its own, since clients that take their time hold it for long."""
        if self._doubted.get(row, 0) <= stripe:
            payload = await self._ask_for_row(part, layout, stripe, row)
            if payload is not None:
                self._doubted.pop(row, None)
                return payload
            self._doubted[row] = stripe + _DOUBTED_STRIPES
        async with self._sources.rebuilding:
            reader = self._reader(part, stripe, stripe + 1)
            try:
                rows, held = await reader.next([row])
                try:
                    return _mapped(rows[row])
                finally:
                    for frames in held:
                        frames.release()
            finally:
                reader.close()

    async def _ask_for_row(
        self, part: Part, layout: StripeLayout, stripe: int, row: int
    ) -> memoryview | None:
        """From the one shard that has it; None: it cannot be had there."""
        view, cluster = self._found.view, self._sources.cluster
        slot = next(s for s in range(view.n) if view.shard_at(s, self.record.rotation) == row)
        node = view.node_of[slot]
        online_members = {member.node for member in cluster.online_members(view)}
        lacks_it = slot in self._found.answers and slot not in self._found.holders
        if lacks_it or node not in online_members or slot in cluster.deprioritized_slots(view):
            return None
        stream = self._sources.open(
            node, [view.drive_of[slot]], (row,), part.data_id, layout, stripe, stripe + 1
        )
        # A late row is rebuilt out of k others, which a busy machine does not need where nobody hurries.
        timeout_s = SHARD_READER_LAG_S if self._speed.is_quick() else MAX_SHARD_READER_LAG_S
        try:
            frames = await stream.next(timeout_s)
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
            whole = (
                {} if frame is None else verified({row: frame}, data_id=part.data_id, block=stripe)
            )
            if row not in whole:
                self._read_repair(slot, "missing" if frame is None else "rotten")
                return None
            return _mapped(whole[row])
        finally:
            frames.release()


def _nothing_began() -> None:
    """Its bytes were not asked for yet."""


def _mapped(payload: memoryview) -> memoryview:
    """A copy that goes back to the system when nobody refers to it: on the heap it would keep its neighbourhood."""
    if not payload:
        return payload
    copy = memoryview(mmap.mmap(-1, len(payload)))
    copy[:] = payload
    return copy


class MemoryReading:
    """node.model.objects.ObjectReader over an object that is already here."""

    def __init__(self, record: Record, data: bytes | bytearray, start: int, end: int) -> None:
        self.record = record
        self.start = start
        self.end = end
        self._data = memoryview(data).toreadonly()

    @property
    def least_bytes(self) -> int:
        return len(self._data)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        if self.start < self.end:
            yield self._data[self.start : self.end]

    async def close(self) -> None:
        return None
