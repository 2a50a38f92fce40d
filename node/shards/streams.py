"""Streams of shard frames: from this node's drives, and from a peer's; and what a peer's side serves.

A message of a download carries some of one stripe's frames: stripe (u32), index of the first shard in
the request's order (u8), their count (u8), a mask of those that could be read (u16), then those frames.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from erasure.stripe import StripeLayout
from node.errors import HoldfastError, TargetFailed
from node.limits import (
    BUFFER_WAIT_S,
    PEER_FRAME_BYTES,
    ROWS_READ_AT_ONCE,
    ROWS_REBUILT_AT_ONCE,
    SHARD_READ_AHEAD,
    TRANSFER_LIMIT_S,
)
from node.protocol import verbs
from node.quorum import messages
from node.quorum.latencies import Work
from node.quorum.sets import Cluster
from node.runtime.arena import Arena, Share, Slab
from node.runtime.ports import Clock
from node.shards.under_way import UnderWay
from node.store.drive_gate import DriveGate

_MESSAGE = struct.Struct("<IBBH")


@dataclass(slots=True)
class Frames:
    """One stripe's frames of one stream, by position in the stream's order; None: not to be had."""

    stripe: int
    frames: list[bytes | memoryview | None]
    slab: Slab | None = None
    shards: tuple[int, ...] = ()

    def keep(self, shard: int) -> int:
        """Releases all frames but that of `shard`, which may not be among them; -> the bytes still held."""
        frames, self.frames = self.frames, []
        if shard not in self.shards:
            self.release()
            return 0
        index = self.shards.index(shard)
        if self.slab is not None:
            size = len(self.slab.view) // len(frames)
            return self.slab.trim(index * size, (index + 1) * size)
        frame = frames[index]
        if isinstance(frame, memoryview):  # a piece of the message that it came in
            return memoryview(frame.obj).nbytes
        return 0

    def release(self) -> None:
        if self.slab is not None:
            self.slab.release()
            self.slab = None


async def read_frames(
    gate: DriveGate,
    arena: Arena,
    clock: Clock,
    data_id: bytes,
    drives: Sequence[bytes],
    layout: StripeLayout,
    stripe: int,
    share: Share = Share.CLIENT,
    lead: int = 0,
) -> Frames:
    """Reads one stripe's frames from local drives into one slab, behind `lead` free bytes; release it after use."""
    size, offset = layout.frame_bytes(stripe), layout.frame_offset(stripe)
    now = clock.monotonic()
    slab = await arena.alloc(lead + size * len(drives), deadline=now + BUFFER_WAIT_S, share=share)
    try:
        answers = await gate.together(
            [
                (
                    drive,
                    verbs.encode(
                        verbs.ShardRead(data_id, offset, size, slab.offset + lead + index * size)
                    ),
                )
                for index, drive in enumerate(drives)
            ],
            tuple,
            operation="ShardRead",
            deadline=now + BUFFER_WAIT_S,
            slabs=(slab,),
        )
        frames: list[bytes | memoryview | None] = []
        for index, answer in enumerate(answers):
            reply = verbs.decode_reply(answer)
            whole = isinstance(reply, verbs.Count) and reply.count == size
            frames.append(
                slab.view[lead + index * size : lead + (index + 1) * size] if whole else None
            )
    except BaseException:
        slab.release()
        raise
    return Frames(stripe, frames, slab)


async def serve_download(
    gate: DriveGate, arena: Arena, clock: Clock, header: bytes
) -> AsyncIterator[bytes | memoryview]:
    """A peer's side of a download: reads the next stripe while one is on the wire.

    A message is valid until the next is asked for.
    """
    ask = messages.decode_shard_read(header)
    layout = StripeLayout(ask.size, ask.k, ask.stripe_bytes)

    def fetch(stripe: int) -> asyncio.Task[Frames]:
        return asyncio.ensure_future(
            read_frames(
                gate,
                arena,
                clock,
                ask.data_id,
                ask.drives,
                layout,
                stripe,
                Share.PEER,
                _MESSAGE.size,
            )
        )

    ahead: asyncio.Task[Frames] | None = fetch(ask.first) if ask.first < ask.last else None
    try:
        for stripe in range(ask.first, ask.last):
            assert ahead is not None
            frames, ahead = await ahead, None
            if stripe + 1 < ask.last:
                ahead = fetch(stripe + 1)
            try:
                size = layout.frame_bytes(stripe)
                group = max(1, PEER_FRAME_BYTES // size)
                for first in range(0, len(frames.frames), group):
                    yield _message(frames, first, group, size)
            finally:
                frames.release()
    finally:
        if ahead is not None:
            ahead.add_done_callback(_release)


def _message(read: Frames, first: int, most: int, size: int) -> bytes | memoryview:
    """Of so many frames of this size. Those before `first` were sent."""
    frames = read.frames[first : first + most]
    there = {index: data for index, data in enumerate(frames) if data is not None}
    head = _MESSAGE.pack(read.stripe, first, len(frames), sum([1 << index for index in there]))
    if len(there) < len(frames) or read.slab is None:
        return b"".join([head, *there.values()])
    # The frames stay where they are: the head goes in front of them, over the end of what was sent.
    message = read.slab.view[first * size : len(head) + (first + len(frames)) * size]
    message[: len(head)] = head
    return message


def _release(task: asyncio.Future[Frames]) -> None:
    if not task.cancelled() and task.exception() is None:
        task.result().release()


class ShardStream:
    """Frames of some shards of one node, stripe after stripe, fetched a little ahead."""

    def __init__(self, node: str, shards: tuple[int, ...], first: int, last: int) -> None:
        self.node = node
        self.shards = shards
        self.first = first
        self.last = last
        self._ready: asyncio.Queue[Frames | HoldfastError] = asyncio.Queue(SHARD_READ_AHEAD)
        self._task: asyncio.Task[None] | None = None

    def start(self, frames: AsyncIterator[Frames], took: Callable[[float], None]) -> None:
        """`took(seconds)` is told how long each stripe was waited for."""
        self._task = asyncio.get_running_loop().create_task(self._pump(frames, took))

    async def _pump(self, frames: AsyncIterator[Frames], took: Callable[[float], None]) -> None:
        time = asyncio.get_running_loop().time
        began = time()
        try:
            async for item in frames:
                took(time() - began)
                try:
                    await self._ready.put(item)
                except BaseException:
                    item.release()
                    raise
                began = time()
        except HoldfastError as error:
            await self._ready.put(error)
        except asyncio.CancelledError:
            raise
        else:
            await self._ready.put(TargetFailed(f"{self.node} ended the stream"))
        finally:
            await frames.aclose()  # type: ignore[attr-defined]

    async def next(self, timeout_s: float) -> Frames:
        """The next stripe's frames; HoldfastError when the stream is broken, TimeoutError when it is late."""
        if self._ready.empty():
            async with asyncio.timeout(timeout_s):
                item = await self._ready.get()
        else:
            item = self._ready.get_nowait()
        if isinstance(item, HoldfastError):
            raise item
        item.shards = self.shards
        return item

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        while not self._ready.empty():
            item = self._ready.get_nowait()
            if isinstance(item, Frames):
                item.release()


class ShardSources:
    """Opens streams to any node of a set."""

    def __init__(self, cluster: Cluster, gate: DriveGate, arena: Arena) -> None:
        self.cluster = cluster
        self.under_way = UnderWay(cluster)
        self._gate = gate
        self._arena = arena
        self.row_reads = asyncio.Semaphore(ROWS_READ_AT_ONCE)  # each is in several hands on its way
        self.rebuilding = asyncio.Semaphore(ROWS_REBUILT_AT_ONCE)  # each takes a whole stripe

    def open(
        self,
        node: str,
        drives: Sequence[bytes],
        shards: tuple[int, ...],
        data_id: bytes,
        layout: StripeLayout,
        first: int,
        last: int,
    ) -> ShardStream:
        stream = ShardStream(node, shards, first, last)
        if node == self.cluster.me:
            frames = self._local(data_id, drives, layout, first, last)
        else:
            frames = self._remote(node, data_id, drives, layout, first, last)
        stream.start(frames, partial(self.cluster.speeds.note, Work.FETCH, node))
        return stream

    async def _local(
        self, data_id: bytes, drives: Sequence[bytes], layout: StripeLayout, first: int, last: int
    ) -> AsyncIterator[Frames]:
        for stripe in range(first, last):
            yield await read_frames(
                self._gate, self._arena, self.cluster.clock, data_id, drives, layout, stripe
            )

    async def _remote(
        self,
        node: str,
        data_id: bytes,
        drives: Sequence[bytes],
        layout: StripeLayout,
        first: int,
        last: int,
    ) -> AsyncIterator[Frames]:
        header = messages.encode(
            messages.ShardReadHeader(
                data_id,
                layout.size_bytes,
                layout.k,
                layout.stripe_data_bytes,
                first,
                last,
                tuple(drives),
            )
        )
        deadline = self.cluster.clock.monotonic() + TRANSFER_LIMIT_S
        download = self.cluster.peers.open_download(node, header, deadline=deadline)
        expected = first
        frames: list[bytes | memoryview | None] = [None] * len(drives)
        try:
            async for message in download:
                stripe, start, count, mask = _MESSAGE.unpack_from(message)
                if stripe != expected or start + count > len(drives):
                    raise TargetFailed(f"{node} sent frames out of order")
                view, position = memoryview(message), _MESSAGE.size
                size = layout.frame_bytes(stripe)
                for index in range(count):
                    if mask >> index & 1:
                        frames[start + index] = view[position : position + size]
                        position += size
                if start + count == len(drives):
                    yield Frames(stripe, frames)
                    frames = [None] * len(drives)
                    expected += 1
        finally:
            download.close()
