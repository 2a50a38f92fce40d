"""Streams shard data from local and remote drives for reads, and serves the shard reads of other nodes.

A download message carries frames of one stripe: stripe (u32), index of the first shard in request order (u8), count
(u8), mask of the shards that could be read (u16), then those frames. A read of one stripe may ask for a span of
each frame instead (node.cluster.shards.spans).
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import accumulate

from erasure.stripe import PieceSpan, StripeLayout
from node.base.errors import HoldfastError, TargetFailed
from node.base.limits import (
    BUFFER_WAIT_S,
    MAX_CALL_S,
    PEER_FRAME_BYTES,
    STRIPE_BATCH,
    TRANSFER_LIMIT_S,
)
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.latency_tracker import RequestKind
from node.cluster.shards.active_reads import ActiveReads
from node.cluster.shards.buffers import wait_for_buffer
from node.cluster.shards.spans import read_spans, span_bytes
from node.cluster.shards.stripes import stripes_per_batch
from node.runtime.guard.extensible_timeout import ExtensibleTimeout
from node.runtime.interfaces import Clock
from node.runtime.system.arena import Arena, Slab, SlabQuota

ROW_READ_CONCURRENCY = 16  # for clients in row-by-row mode
ROW_REBUILD_CONCURRENCY = 4  # of those, rows being reconstructed
SHARD_READ_AHEAD = 2  # stripes that a shard stream prefetches
_QUICK_READ_S = 0.02  # after a faster read, the next one may be twice the usual size
TimeLimit = Callable[[], ExtensibleTimeout]  # entered only if there is a wait
_MESSAGE = struct.Struct("<IBBH")


@dataclass(slots=True)
class StripeFrames:
    """The checksummed blocks (frames) of one stripe from one node, in request order. None marks a missing one."""

    stripe: int
    frames: list[bytes | memoryview | None]
    slab: Slab | None = None
    shards: tuple[int, ...] = ()
    bounds: Sequence[int] = ()  # in the slab: the start of each frame, and the end of the last

    def release_all_but_shard(self, shard: int) -> int:
        """Releases all frames except that of `shard`, if present. Returns the bytes still held."""
        frames, self.frames = self.frames, []
        if shard not in self.shards:
            self.release()
            return 0
        index = self.shards.index(shard)
        if self.slab is not None:
            return self.slab.free_pages_outside(self.bounds[index], self.bounds[index + 1])
        frame = frames[index]
        if isinstance(frame, memoryview):  # a view that keeps its whole message alive
            return memoryview(frame.obj).nbytes
        return 0

    def release(self) -> None:
        if self.slab is not None:
            self.slab.release()
            self.slab = None


@dataclass(frozen=True, slots=True)
class LocalShardReader:
    """Reads one part's shard files on this node's drives. `lead` bytes stay free before each stripe."""

    dispatcher: DriveDispatcher
    arena: Arena
    clock: Clock
    data_id: bytes
    drives: Sequence[bytes]
    layout: StripeLayout
    share: SlabQuota = SlabQuota.CLIENT
    lead: int = 0
    bulk: bool = False  # no client is waiting, so reads are as large as memory allows
    spans: Sequence[PieceSpan] = ()  # by drive, to read less than the whole of a single stripe

    async def read_stripes(
        self, first: int, last: int, *, ahead: bool = False
    ) -> AsyncGenerator[StripeFrames]:
        """Yields each stripe in its own slab, which the caller releases. `ahead`: prefetch the next stripes."""
        read: deque[StripeFrames] = deque()
        fetching: asyncio.Task[list[StripeFrames]] | None = None
        usual_count = stripes_per_batch(self.layout, bulk=self.bulk)
        # Read the first of many stripes alone: a client is waiting for it and may want no more.
        count = usual_count if self.bulk or last - first <= SHARD_READ_AHEAD else 1

        async def read_from(stripe: int) -> list[StripeFrames]:
            nonlocal count
            began = self.clock.monotonic()
            batch = await self._read_batch(range(stripe, last)[:count])
            # Larger reads save wake-ups, but would make a slow drive late.
            is_quick = not self.bulk and self.clock.monotonic() - began < _QUICK_READ_S
            count = 2 * usual_count if is_quick else usual_count
            return batch

        try:
            for stripe in range(first, last):
                if fetching is not None:
                    read += await fetching  # a cancellation can arrive after it has ended
                    fetching = None
                elif not read:
                    read += await read_from(stripe)
                if ahead and len(read) == 1 and stripe + 1 < last:
                    fetching = asyncio.ensure_future(read_from(stripe + 1))
                yield read.popleft()
        finally:
            _release_frames(read)
            if fetching is not None:
                fetching.add_done_callback(_release_frames_of_task)

    async def _read_batch(self, stripes: range) -> list[StripeFrames]:
        """Reads the first stripe, and as many more as spare memory allows, with one operation per drive."""
        count = len(self.drives)
        spans = [self.spans or [self.layout.frame_span(stripe)] * count for stripe in stripes]
        bounds = [list(accumulate(map(span_bytes, own), initial=self.lead)) for own in spans]
        wanted = [own[-1] for own in bounds]
        slabs = [
            await wait_for_buffer(
                self.arena, self.dispatcher.backpressure, wanted[0], self.share, BUFFER_WAIT_S
            )
        ]
        while len(slabs) < len(wanted) and (
            slab := self.arena.try_alloc_low_priority(wanted[len(slabs)])
        ):
            slabs.append(slab)
        read = [
            StripeFrames(stripe, [], slab, bounds=own)
            for stripe, slab, own in zip(stripes, slabs, bounds, strict=False)
        ]
        reads = [
            (drive, span, slab, at)
            for slab, own, starts in zip(slabs, spans, bounds, strict=False)
            for drive, span, at in zip(self.drives, own, starts, strict=False)
        ]
        deadline = self.clock.monotonic() + MAX_CALL_S
        try:
            found = await read_spans(self.dispatcher, self.data_id, reads, slabs, deadline)
        except BaseException:
            _release_frames(read)
            raise
        for index, frames in enumerate(read):
            frames.frames += found[index * count : (index + 1) * count]
        return read


async def serve_download(
    dispatcher: DriveDispatcher, arena: Arena, clock: Clock, header: bytes
) -> AsyncIterator[bytes | memoryview]:
    """Serves a peer's shard download. Each message is valid until the next is requested."""
    request = messages.decode_shard_read(header)
    layout = StripeLayout(request.size, request.k, request.stripe_bytes, request.piece_bytes)
    data_id, drives = request.data_id, request.drives
    if request.spans and (len(request.spans), request.last) != (len(drives), request.first + 1):
        raise TargetFailed("a shard read with spans needs one for each drive, and a single stripe")
    shards = LocalShardReader(
        dispatcher,
        arena,
        clock,
        data_id,
        drives,
        layout,
        SlabQuota.PEER,
        _MESSAGE.size,
        request.bulk,
        [layout.piece_span(request.first, start, end) for start, end in request.spans],
    )
    async with aclosing(shards.read_stripes(request.first, request.last, ahead=True)) as stripes:
        async for frames in stripes:
            try:
                group = max(1, PEER_FRAME_BYTES // layout.frame_bytes(frames.stripe))
                for first in range(0, len(frames.frames), group):
                    yield _build_download_message(frames, first, group)
            finally:
                frames.release()


def _build_download_message(read: StripeFrames, first: int, max_frames: int) -> bytes | memoryview:
    """Builds a message of up to `max_frames` frames. The frames before `first` were already sent."""
    frames = read.frames[first : first + max_frames]
    there = {index: data for index, data in enumerate(frames) if data is not None}
    head = _MESSAGE.pack(read.stripe, first, len(frames), sum([1 << index for index in there]))
    if len(there) < len(frames) or read.slab is None:
        return b"".join([head, *there.values()])
    # Avoid a copy: the header goes in front of the frames, over the end of the data already sent.
    message = read.slab.view[read.bounds[first] - len(head) : read.bounds[first + len(frames)]]
    message[: len(head)] = head
    return message


def _release_frames(read: Iterable[StripeFrames]) -> None:
    for frames in read:
        frames.release()


def _release_frames_of_task(task: asyncio.Future[list[StripeFrames]]) -> None:
    if not task.cancelled() and task.exception() is None:
        _release_frames(task.result())


class ShardStream:
    """A prefetching stream of frames from some shards on one node, stripe by stripe."""

    def __init__(self, node: str, shards: tuple[int, ...], first: int, last: int) -> None:
        self.node = node
        self.shards = shards
        self.first = first
        self.last = last
        self._ready: asyncio.Queue[StripeFrames | HoldfastError] = asyncio.Queue(SHARD_READ_AHEAD)
        self._task: asyncio.Task[None] | None = None

    def start(
        self, frames: AsyncGenerator[StripeFrames], report_latency: Callable[[float], None]
    ) -> None:
        """Starts fetching. `report_latency(seconds)` receives the wait per stripe, averaged over one batch."""
        self._task = asyncio.get_running_loop().create_task(self._prefetch(frames, report_latency))

    async def _prefetch(
        self, frames: AsyncGenerator[StripeFrames], report_latency: Callable[[float], None]
    ) -> None:
        try:
            try:
                await self._queue_frames(frames, report_latency)
            except HoldfastError as error:
                await self._ready.put(error)
            else:
                await self._ready.put(TargetFailed(f"{self.node} ended the stream"))
        except asyncio.CancelledError:
            # Cancelled by `close`. A cancelled task would keep its traceback, and megabytes in a reference cycle.
            return
        finally:
            await frames.aclose()

    async def _queue_frames(
        self, frames: AsyncGenerator[StripeFrames], report_latency: Callable[[float], None]
    ) -> None:
        time = asyncio.get_running_loop().time
        began, waits_s = time(), deque[float](maxlen=STRIPE_BATCH)
        async for item in frames:
            waits_s.append(time() - began)
            report_latency(sum(waits_s) / len(waits_s))
            try:
                await self._ready.put(item)
            except BaseException:
                item.release()
                raise
            began = time()

    async def next_stripe(self, time_limit: TimeLimit) -> StripeFrames:
        """Returns the next stripe's frames. Raises HoldfastError if the stream failed, TimeoutError if it is late."""
        if self._ready.empty():
            async with time_limit():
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
            if isinstance(item, StripeFrames):
                item.release()


class ShardStreamFactory:
    """Opens shard streams to any node of an erasure set."""

    def __init__(self, cluster: Cluster, dispatcher: DriveDispatcher, arena: Arena) -> None:
        self.cluster = cluster
        self.active_reads = ActiveReads(cluster)
        self.drives = dispatcher
        self.arena = arena
        # Each row is buffered several times in transit.
        self.row_reads = asyncio.Semaphore(ROW_READ_CONCURRENCY)
        self.rebuilding = asyncio.Semaphore(ROW_REBUILD_CONCURRENCY)  # each holds a whole stripe

    def open_stream(
        self,
        node: str,
        drives: Sequence[bytes],
        shards: tuple[int, ...],
        data_id: bytes,
        layout: StripeLayout,
        first: int,
        last: int,
        *,
        bulk: bool = False,
        spans: Sequence[PieceSpan] = (),
    ) -> ShardStream:
        """With `spans`, one for each drive, the stream has a single stripe and only these pieces of it."""
        stream = ShardStream(node, shards, first, last)
        if node == self.cluster.me:
            local = LocalShardReader(
                self.drives,
                self.arena,
                self.cluster.clock,
                data_id,
                drives,
                layout,
                bulk=bulk,
                spans=spans,
            )
            frames = local.read_stripes(first, last)
        else:
            frames = self._read_from_peer(node, data_id, drives, layout, first, last, bulk, spans)
        record_latency = partial(self.cluster.latencies.record_latency, RequestKind.FETCH, node)
        # The wait for a large read would make the node look slow to clients' reads.
        stream.start(frames, (lambda _seconds: None) if bulk else record_latency)
        return stream

    async def _read_from_peer(
        self,
        node: str,
        data_id: bytes,
        drives: Sequence[bytes],
        layout: StripeLayout,
        first: int,
        last: int,
        bulk: bool,
        spans: Sequence[PieceSpan],
    ) -> AsyncGenerator[StripeFrames]:
        request = messages.ShardReadHeader(
            data_id,
            layout.size_bytes,
            layout.k,
            layout.stripe_data_bytes,
            first,
            last,
            tuple(drives),
            bulk,
            layout.piece_bytes,
            # A node of 0.3.0 ignores them. It has only format 1, where each is the whole frame.
            tuple([(span.start, span.start + span.payload_bytes) for span in spans]),
        )
        header = messages.encode(request)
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
                whole = layout.frame_bytes(stripe)
                for index in range(count):
                    if mask >> index & 1:
                        size = span_bytes(spans[start + index]) if spans else whole
                        frames[start + index] = view[position : position + size]
                        position += size
                if start + count == len(drives):
                    if stripe + 1 == last:
                        # The reader closes the stream after this stripe. Unless the stream has ended by then, that
                        # closes its connection too, and the next read needs a new one.
                        with suppress(HoldfastError):
                            await anext(download, None)
                    yield StripeFrames(stripe, frames)
                    frames = [None] * len(drives)
                    expected += 1
        finally:
            download.close()
