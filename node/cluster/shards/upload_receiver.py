"""Writes the shards of an upload to this node's drives, for a local or remote coordinator.

The bytes arrive stripe by stripe, with one frame per drive. They are sorted by drive into a slab, so that a drive
gets several stripes in one operation when memory allows: waking a drive costs more than the write. The drives write
from one slab while the next is filled.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from erasure.stripe import HEADER_BYTES, StripeLayout
from node.base.errors import TargetFailed
from node.base.limits import BUFFER_WAIT_S, MAX_CALL_S, STRIPES_IN_FLIGHT, SYNC_BUDGET_S
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import LATE_REPLY, DriveDispatcher, may_leave_shard_file_open
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import ignore_result
from node.cluster.shards.buffers import wait_for_buffer
from node.cluster.shards.stripes import stripes_per_batch
from node.runtime.interfaces import Clock
from node.runtime.system.arena import PAGE_BYTES, Arena, Slab, SlabQuota

_SKIPPED = drive_ops.Failed(drive_ops.DriveFault.BAD_REQUEST, "row has no drive on this node")


@dataclass(frozen=True, slots=True)
class _StripeBatch:
    """The frames of consecutive stripes: `length` bytes at `offset` of each shard file."""

    stripes: range
    offset: int
    length: int

    @classmethod
    def from_layout(cls, layout: StripeLayout, first: int, max_stripes: int) -> _StripeBatch:
        stripes = range(first, min(first + max_stripes, layout.stripes))
        return cls(stripes, layout.frame_offset(first), sum(map(layout.frame_bytes, stripes)))

    def shard_offset_in_buffer(self, row: int) -> int:
        """Returns a row's offset in its slab, with the same page alignment as in its file, for direct I/O."""
        lead = self.offset % PAGE_BYTES
        return lead + row * -(-(lead + self.length) // PAGE_BYTES) * PAGE_BYTES

    def buffer_bytes(self, rows: int) -> int:
        return self.shard_offset_in_buffer(rows - 1) + self.length


def plan_single_stripe(layout: StripeLayout, rows: int) -> list[slice]:
    """Returns where the frames of a part's only stripe belong in a slab, so that drives can write them in place."""
    batch = _StripeBatch(range(1), HEADER_BYTES, layout.frame_bytes(0))
    return [slice(at, at + batch.length) for at in map(batch.shard_offset_in_buffer, range(rows))]


class ShardReceiver:
    """Receives one upload: call `open`, `send` repeatedly, then `finish` or `abort`. Calls must not overlap."""

    def __init__(
        self,
        header: messages.ShardWriteHeader,
        dispatcher: DriveDispatcher,
        arena: Arena,
        clock: Clock,
    ) -> None:
        self._drives = dispatcher
        self._arena = arena
        self._clock = clock
        self._data_id = header.data_id
        self._layout = StripeLayout(header.size, header.k, header.stripe_bytes, header.piece_bytes)
        self._rows = header.rows
        self._bulk = header.bulk
        self.faults = {row: _SKIPPED for row, (drive, _) in enumerate(header.rows) if not drive}
        # Each node drops lagging drives on its own. A quarter each leaves a quorum even if a node is dropped too.
        self._max_late = max(1, len(header.rows) // 4)
        self._writing: deque[asyncio.Task[None]] = deque()
        self._stripe = 0  # the first stripe that has no slab yet
        self._filling: tuple[_StripeBatch, Slab] | None = None
        self._gaps: deque[memoryview] = deque()  # unfilled parts of that slab, in arrival order
        self._is_move = header.is_move

    async def open(self) -> None:
        heads = enumerate(head for _, head in self._rows)
        await self._send_to_drives(
            {row: drive_ops.StageOpen(self._data_id, head, self._is_move) for row, head in heads}
        )

    async def send(self, data: bytes | memoryview) -> None:
        """Accepts the next bytes, in chunks of any size. `data` may be reused on return."""
        left, gaps = memoryview(data), self._gaps
        while left:
            if not gaps and not self._try_allocate_buffer():
                await self._wait_for_buffer()
            gap = gaps.popleft()
            take = min(len(gap), len(left))
            gap[:take], left = left[:take], left[take:]
            if take < len(gap):
                gaps.appendleft(gap[take:])
            elif not gaps:
                await self._flush_batch()

    async def send_stripe(self, slab: Slab, runs: Sequence[range], frame_bytes: int) -> None:
        """Accepts this node's rows (`runs`) of a stripe that is already in its arena.

        The holder of one slab must not wait for another, so if none is free the drives write from this one.
        """
        if self._gaps or self._try_allocate_buffer():
            for run in runs:
                await self.send(slab.view[run.start * frame_bytes : run.stop * frame_bytes])
            return
        batch = _StripeBatch.from_layout(self._layout, self._stripe, 1)
        self._stripe += 1
        starts = [row * frame_bytes for run in runs for row in run]
        await self._write_batch(batch, slab, starts.__getitem__)

    async def finish(self) -> tuple[bytes, ...]:
        """Syncs the files and returns an encoded reply per row: Done if its file is durable."""
        if self._gaps or self._stripe < self._layout.stripes:
            raise TargetFailed("shard upload ended early")
        try:
            await asyncio.gather(*self._writing)
        except BaseException:
            self.abort()  # nothing else would drop these files
            raise
        rows = range(len(self._rows))
        sync_op = drive_ops.StageSync(self._data_id, self._layout.shard_file_bytes)
        await self._send_to_drives(dict.fromkeys(rows, sync_op))
        return tuple(drive_ops.encode(self.faults.get(row, drive_ops.Done())) for row in rows)

    async def write_single_stripe(self, slab: Slab, frames: Sequence[slice]) -> None:
        """Replaces `open`, `send` and `finish` for a part of one stripe. Rows without a fault are then durable."""
        files: dict[int, drive_ops.DriveOp] = {}
        for row, ((_, head), frame) in enumerate(zip(self._rows, frames, strict=True)):
            start, length = slab.offset + frame.start, frame.stop - frame.start
            files[row] = drive_ops.StageFile(
                drive_ops.StageOpen(self._data_id, head, self._is_move),
                drive_ops.StageWrite(self._data_id, HEADER_BYTES, start, length),
            )
        await self._send_to_drives(files, slab)

    def abort(self) -> None:
        """Cancels the upload and drops its staged files."""
        for task in self._writing:
            task.cancel()
        if self._filling is not None:
            self._filling[1].release()
            self._filling = None
            self._gaps.clear()
        for drive, _ in self._rows:  # failed and late drives may have partial files too
            if drive:
                self._drop_staged_file(drive)

    def _try_allocate_buffer(self) -> bool:
        if self._stripe >= self._layout.stripes:
            raise TargetFailed("shard upload exceeded its declared size")
        count = stripes_per_batch(self._layout)
        if self._bulk:  # the rows share the size of one large write
            count = max(count, stripes_per_batch(self._layout, bulk=True) // len(self._rows))
        batch = _StripeBatch.from_layout(self._layout, self._stripe, count)
        slab = None
        if len(batch.stripes) > 1:
            slab = self._arena.try_alloc_low_priority(batch.buffer_bytes(len(self._rows)))
        if slab is None:
            batch = _StripeBatch.from_layout(self._layout, self._stripe, 1)
            slab = self._arena.try_alloc(batch.buffer_bytes(len(self._rows)), SlabQuota.PEER)
        if slab is not None:
            self._start_batch(batch, slab)
        return slab is not None

    async def _wait_for_buffer(self) -> None:
        batch = _StripeBatch.from_layout(self._layout, self._stripe, 1)
        size = batch.buffer_bytes(len(self._rows))
        slab = await wait_for_buffer(
            self._arena, self._drives.backpressure, size, SlabQuota.PEER, BUFFER_WAIT_S
        )
        self._start_batch(batch, slab)

    def _start_batch(self, batch: _StripeBatch, slab: Slab) -> None:
        self._filling, self._stripe = (batch, slab), batch.stripes.stop
        starts = list(map(batch.shard_offset_in_buffer, range(len(self._rows))))
        for size in map(self._layout.frame_bytes, batch.stripes):
            self._gaps += [slab.view[at : at + size] for at in starts]
            starts = [at + size for at in starts]

    async def _flush_batch(self) -> None:
        assert self._filling is not None
        (batch, slab), self._filling = self._filling, None
        writing = asyncio.ensure_future(
            self._write_batch(batch, slab, batch.shard_offset_in_buffer)
        )
        # Released in a callback, because a task that is cancelled before it starts runs no code.
        writing.add_done_callback(lambda _: slab.release())
        self._writing.append(writing)
        while len(self._writing) >= STRIPES_IN_FLIGHT:
            await self._writing.popleft()

    async def _write_batch(
        self, batch: _StripeBatch, slab: Slab, start: Callable[[int], int]
    ) -> None:
        """`start(row)` returns the offset of a row's frames in the slab."""
        ops_by_row: dict[int, drive_ops.DriveOp] = {
            row: drive_ops.StageWrite(
                self._data_id, batch.offset, slab.offset + start(row), batch.length
            )
            for row in range(len(self._rows))
        }
        await self._send_to_drives(ops_by_row, slab)

    async def _send_to_drives(
        self, ops_by_row: dict[int, drive_ops.DriveOp], slab: Slab | None = None
    ) -> None:
        """Sends one operation of the same kind to each row's drive. A drive that fails or lags is dropped."""
        chosen = [row for row in ops_by_row if row not in self.faults]
        if not chosen:
            return

        def call_group() -> asyncio.Future[tuple[bytes, ...]]:
            return self._drives.submit_to_drives(
                [(self._rows[row][0], drive_ops.encode(ops_by_row[row])) for row in chosen],
                tuple,
                operation=drive_ops.metric_label(type(ops_by_row[chosen[0]])),
                deadline=self._clock.monotonic() + MAX_CALL_S,
                max_late=self._max_late,
                slabs=(slab,) if slab is not None else (),
            )

        if isinstance(ops_by_row[chosen[0]], drive_ops.StageOpen):
            answers = await call_group()
        else:  # for a small file it is the sync that writes the data
            answers = await self._drives.send_stripe_throttled(self._rows[chosen[0]][0], call_group)
        self._max_late -= answers.count(LATE_REPLY)
        for row, reply in zip(chosen, map(drive_ops.decode_reply, answers), strict=True):
            if isinstance(reply, drive_ops.Failed):
                self.faults.setdefault(row, reply)
                if may_leave_shard_file_open(ops_by_row[row], reply):
                    self._drop_staged_file(self._rows[row][0])

    def _drop_staged_file(self, drive: bytes) -> None:
        drop = drive_ops.StageDrop(self._data_id)
        call = self._drives.submit_op(drive, drop, deadline=self._clock.monotonic() + SYNC_BUDGET_S)
        call.add_done_callback(ignore_result)
