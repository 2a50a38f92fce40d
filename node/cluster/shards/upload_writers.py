"""Streams the shards of an upload to the nodes of an erasure set, dropping nodes that fail or lag.

The producer hands over stripe buffers. Each node has a sink that sends its slice of every buffer to that node's
ShardReceiver, over one stream for a peer. A buffer returns to the arena when the last sink is done with it. A sink is
dropped if it fails, or lags for SHARD_WRITER_LAG_S while enough others are ahead: the producer waits for W drives,
never for all. Quiet or slow nodes may prolong an upload by half at most. Other nodes get more time while the cluster is
saturated. `sync` makes the shards of the remaining sinks durable and returns the slots that have them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType

from erasure.frame import ShardHeader
from erasure.stripe import StripeLayout
from node.base.errors import DeadlineExceeded, HoldfastError, QuorumLost, TargetFailed
from node.base.limits import (
    BUFFER_WAIT_S,
    PEER_FRAME_BYTES,
    SHARD_WRITER_LAG_S,
    STRAGGLER_TIMEOUT_S,
    STRIPES_IN_FLIGHT,
)
from node.base.model.quantities import format_size
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.fan_out import FanOut
from node.cluster.quorum.latency_tracker import RequestKind
from node.cluster.rpc.shard_transfer import ShardUpload
from node.cluster.shards.upload_receiver import ShardReceiver
from node.runtime.system.arena import Arena, Slab

# Peers seem to be ahead while network buffers take their data, until their heartbeats report their delays.
_LOCAL_LAG_S = 1.5
_MOMENT_S = 0.0005  # shorter waits are skipped


@dataclass(slots=True)
class Stripe:
    """An encoded stripe buffer, released when every sink is done with it."""

    index: int
    slab: Slab
    frame_bytes: int
    users: int = 0

    def get_frames(self, rows: range) -> memoryview:
        return self.slab.view[rows.start * self.frame_bytes : rows.stop * self.frame_bytes]

    def release(self) -> None:
        self.users -= 1
        if self.users == 0:
            self.slab.release()


@dataclass(frozen=True, slots=True)
class ShardAssignment:
    """One shard to write: its position in the stripe buffer (`row`), its number and its drive (`slot`)."""

    row: int
    shard: int
    slot: int


class ShardSink:
    """The destination of one node's shards."""

    def __init__(self, node: str, rows: tuple[ShardAssignment, ...]) -> None:
        self.node = node
        self.rows = rows
        self.runs = _find_runs(rows)
        self.error: BaseException | None = None
        self.full: set[int] = set()  # slots whose drives are out of space
        self.queue: deque[Stripe] = deque()
        self.arrived = asyncio.Event()
        self.ended = False

    async def open(self) -> None:
        raise AssertionError("subclasses implement open")

    async def write(self, stripe: Stripe) -> None:
        """Writes this sink's rows of the next stripe. The buffer may be reused on return."""
        raise AssertionError("subclasses implement write")

    async def finish(self) -> Sequence[bytes]:
        """Returns each row's encoded reply to the sync."""
        raise AssertionError("subclasses implement finish")

    def abort(self) -> None:
        """Cancels the upload."""

    async def sync(self) -> tuple[int, ...]:
        """Returns the slots whose shards are durable."""
        replies = list(map(drive_ops.decode_reply, await self.finish()))
        self._record_out_of_space_drives(enumerate(replies))
        by_row = zip(self.rows, replies, strict=True)
        return tuple(row.slot for row, reply in by_row if isinstance(reply, drive_ops.Done))

    def _record_out_of_space_drives(self, replies: Iterable[tuple[int, drive_ops.Reply]]) -> None:
        for index, reply in replies:
            if isinstance(reply, drive_ops.Failed) and reply.fault == drive_ops.DriveFault.NO_SPACE:
                self.full.add(self.rows[index].slot)


class LocalSink(ShardSink):
    """Writes to this node's drives, whose failures are known immediately."""

    def __init__(
        self, node: str, rows: tuple[ShardAssignment, ...], receiver: ShardReceiver
    ) -> None:
        super().__init__(node, rows)
        self._receiver = receiver

    async def open(self) -> None:
        await self._receiver.open()
        self._check_drive_faults()

    async def write(self, stripe: Stripe) -> None:
        await self._receiver.send_stripe(stripe.slab, self.runs, stripe.frame_bytes)
        self._check_drive_faults()

    async def finish(self) -> Sequence[bytes]:
        return await self._receiver.finish()

    async def write_single_stripe(self, slab: Slab, frames: Sequence[slice]) -> list[int]:
        """Returns the slots whose shards are durable."""
        await self._receiver.write_single_stripe(slab, [frames[each.row] for each in self.rows])
        faults = self._receiver.faults
        self._record_out_of_space_drives(faults.items())
        return [each.slot for index, each in enumerate(self.rows) if index not in faults]

    def abort(self) -> None:
        self._receiver.abort()

    def _check_drive_faults(self) -> None:
        self._record_out_of_space_drives(self._receiver.faults.items())
        if len(self._receiver.faults) == len(self.rows):
            raise TargetFailed("no local drive accepted the shards")


class PeerSink(ShardSink):
    """Writes to a peer's receiver over one byte stream."""

    def __init__(
        self,
        node: str,
        rows: tuple[ShardAssignment, ...],
        begin: Callable[[], Awaitable[ShardUpload]],
    ) -> None:
        super().__init__(node, rows)
        self._begin = begin
        self._upload: ShardUpload | None = None

    async def open(self) -> None:
        self._upload = await self._begin()

    async def write(self, stripe: Stripe) -> None:
        assert self._upload is not None
        for frames in map(stripe.get_frames, self.runs):
            for at in range(0, len(frames), PEER_FRAME_BYTES):
                await self._upload.send(frames[at : at + PEER_FRAME_BYTES])

    async def finish(self) -> Sequence[bytes]:
        assert self._upload is not None
        return messages.decode_replies(await self._upload.finish()).replies

    def abort(self) -> None:
        if self._upload is not None:
            self._upload.abort()


class BulkPeerSink(PeerSink):
    """Joins stripes into full messages, because a few shards of one stripe cost less to copy than to send."""

    def __init__(
        self,
        node: str,
        rows: tuple[ShardAssignment, ...],
        begin: Callable[[], Awaitable[ShardUpload]],
    ) -> None:
        super().__init__(node, rows, begin)
        self._unsent = bytearray()

    async def write(self, stripe: Stripe) -> None:
        size = len(self.rows) * stripe.frame_bytes
        if len(self._unsent) + size > PEER_FRAME_BYTES:
            await self._flush()
        if 2 * size > PEER_FRAME_BYTES:
            await self._flush()
            await super().write(stripe)
        else:
            for run in self.runs:
                self._unsent += stripe.get_frames(run)

    async def finish(self) -> Sequence[bytes]:
        await self._flush()
        return await super().finish()

    async def _flush(self) -> None:
        assert self._upload is not None
        unsent, self._unsent = self._unsent, bytearray()
        if unsent:
            await self._upload.send(memoryview(unsent))


class ShardWriters:
    """Writes one part's stripes to the sinks of all nodes."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        arena: Arena,
        view: SetView,
        layout: StripeLayout,
        data_id: bytes,
        rows: Sequence[ShardAssignment],
        *,
        needed: int,
        deadline: float,
        bulk: bool = False,
    ) -> None:
        """`needed` is the number of drives that must end up with a durable shard.

        Fewer raise QuorumLost, unless the missing shards can be rebuilt from the written ones. `bulk` means that no
        client is waiting, so messages and writes are larger.
        """
        self._bulk = bulk
        self._cluster = cluster
        self._clock = cluster.clock
        self._needed = needed
        self._view = view
        self._data_id = data_id
        self._k, self._file_bytes = layout.k, layout.shard_file_bytes
        self._tasks: list[asyncio.Task[None]] = []
        self._began = self._clock.monotonic()
        self._waited_s = 0.0  # time spent on lagging sinks while enough were ahead
        self._progress = asyncio.Event()
        self._synced = False
        self.sinks: list[ShardSink] = []
        by_node: dict[str, list[ShardAssignment]] = {}
        reachable = {member.node for member in cluster.online_members(view)}
        for row in rows:
            node = view.node_of[row.slot]
            if node in reachable and row.slot not in view.vacant:
                by_node.setdefault(node, []).append(row)
        for node, mine in by_node.items():
            header = _build_upload_header(view, layout, data_id, mine, bulk)
            if node == cluster.me:
                receiver = ShardReceiver(header, dispatcher, arena, cluster.clock)
                self.sinks.append(LocalSink(node, tuple(mine), receiver))
            else:
                asked = messages.encode(header)
                begin = partial(cluster.peers.open_upload, node, asked, deadline=deadline)
                self.sinks.append((BulkPeerSink if bulk else PeerSink)(node, tuple(mine), begin))
        self._check_quorum()

    def _live_sinks(self) -> list[ShardSink]:
        return [sink for sink in self.sinks if sink.error is None]

    def _check_quorum(self) -> None:
        # The old copy would have to stay, so a short one only wastes the other drives' space.
        if self._view.is_move and (full := [sink.node for sink in self.sinks if sink.full]):
            raise self._quorum_error(
                self._needed,
                f"a drive of {full[0]} has no room for another {format_size(self._file_bytes)} while this "
                "object moves: free that much, enlarge the drive, or store the object elsewhere for now",
            )
        live = sum(len(sink.rows) for sink in self._live_sinks())
        if live < self._needed and not self._can_reconstruct(live):
            raise self._quorum_error(
                live - sum(len(sink.full) for sink in self._live_sinks()),
                f"no write quorum: {live} drives are accepting data, {self._needed} needed",
            )

    def _can_reconstruct(self, shard_count: int) -> bool:
        return self._cluster.can_reconstruct(self._view, shard_count, self._k, self._needed)

    def _quorum_error(
        self,
        usable_drives: int,
        message: str,
        errors: Mapping[str, BaseException] = MappingProxyType({}),
    ) -> QuorumLost:
        """Builds the error. `errors` adds, by node, failures that have not dropped a sink."""
        dropped = {sink.node: sink.error for sink in self.sinks if sink.error is not None}
        causes = [f"{node}: {error}" for node, error in {**errors, **dropped}.items()]
        lost = QuorumLost(f"{message} ({'; '.join(causes)})" if causes else message)
        full_drives = sum(len(sink.full) for sink in self.sinks)
        lost.drives_full = usable_drives + full_drives >= self._needed
        return lost

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._run_sink(sink)) for sink in self.sinks]
        for sink, task in zip(self.sinks, self._tasks, strict=True):
            task.add_done_callback(lambda done, sink=sink: self._on_sink_done(sink, done))  # type: ignore[misc]

    def _on_sink_done(self, sink: ShardSink, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._drop_sink(sink, error)

    async def _run_sink(self, sink: ShardSink) -> None:
        latencies = self._cluster.latencies
        try:
            await sink.open()
            while True:
                while not sink.queue:
                    if sink.ended:
                        return
                    sink.arrived.clear()
                    await sink.arrived.wait()
                began = self._clock.monotonic()
                await sink.write(sink.queue[0])
                # Under saturation a write is either buffered or waits for a whole queue, whatever the node's speed.
                if not self._bulk and not self._cluster.backpressure.latest.streams_s:
                    seconds = self._clock.monotonic() - began
                    latencies.record_latency(RequestKind.STORE, sink.node, seconds)
                sink.queue.popleft().release()
                self._progress.set()
        except (HoldfastError, asyncio.CancelledError) as error:
            self._drop_sink(sink, error)

    def _drop_sink(self, sink: ShardSink, error: BaseException) -> None:
        if sink.error is None:
            sink.error = error
            sink.abort()
        while sink.queue:
            sink.queue.popleft().release()
        self._progress.set()

    async def write(self, stripe: Stripe) -> None:
        """Queues a full buffer, and waits while any sink has STRIPES_IN_FLIGHT buffers queued."""
        live = self._live_sinks()
        stripe.users = len(live) + 1
        for sink in live:
            sink.queue.append(stripe)
            sink.arrived.set()
        stripe.release()
        while behind := await self._wait_for_lagging_sinks(STRIPES_IN_FLIGHT - 1):
            self._cancel_sinks(behind)

    async def _wait_for_lagging_sinks(self, stripes: int) -> list[ShardSink]:
        """Waits until no live sink has more than `stripes` queued, or returns those that lag a quorum too long."""
        lagging_since = self._clock.monotonic()
        while True:
            self._check_quorum()
            behind = [sink for sink in self._live_sinks() if len(sink.queue) > stripes]
            if not behind:
                return []
            # An unresponsive node does not count as ahead: network buffers accept data for an offline node too.
            ahead = sum(
                len(sink.rows)
                for sink in self._live_sinks()
                if sink not in behind and not self._cluster.is_unresponsive(sink.node)
            )
            now = self._clock.monotonic()
            left: float | None = None
            if ahead >= self._needed:
                left = self._remaining_wait_s(behind, now - lagging_since)
                if left < _MOMENT_S:
                    return behind
                left = min(left, STRAGGLER_TIMEOUT_S)  # a node may be known to be quiet by then
            self._progress.clear()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._progress.wait(), left)
            if left is not None:
                self._waited_s += self._clock.monotonic() - now

    def _remaining_wait_s(self, behind: Sequence[ShardSink], lagging_s: float) -> float:
        """Returns how much longer to wait for sinks that only add spare shards."""
        if not all(self._cluster.is_straggler(sink.node) for sink in behind):
            is_local = all(sink.node == self._cluster.me for sink in behind)
            lag_s = _LOCAL_LAG_S if is_local else SHARD_WRITER_LAG_S
            return self._cluster.backpressure.extend_for_streams(lag_s) - lagging_s
        worked_s = self._clock.monotonic() - self._began - self._waited_s
        allowed_s = self._cluster.latencies.adaptive_timeout_s(RequestKind.STORE) + worked_s / 2
        return min(STRAGGLER_TIMEOUT_S - lagging_s, allowed_s - self._waited_s)

    def _cancel_sinks(self, sinks: Iterable[ShardSink]) -> None:
        for sink in sinks:
            self._drop_sink(
                sink, DeadlineExceeded(f"{sink.node} fell behind the other shard writers")
            )
            self._tasks[self.sinks.index(sink)].cancel()

    async def sync(self, deadline: float) -> frozenset[int]:
        """Drains the sinks after the last stripe and syncs. Returns the slots that hold a durable shard."""
        # Late sinks are no longer dropped: they delay nothing now, and the others may still fail.
        late = {sink.node for sink in await self._wait_for_lagging_sinks(0)}
        for sink in self.sinks:
            sink.ended = True
            sink.arrived.set()
        fan_out: FanOut[str, tuple[int, ...]] = FanOut()
        loop = asyncio.get_running_loop()
        tasks = {sink.node: loop.create_task(self._sync_sink(sink)) for sink in self._live_sinks()}
        fan_out.add_all(tasks)

        def slots() -> set[int]:
            return {slot for found in fan_out.results.values() for slot in found}

        await fan_out.wait_until(
            lambda: len(slots()) >= self._needed, deadline - self._clock.monotonic()
        )
        if len(slots()) >= self._needed:
            await self._wait_for_slower_syncs(fan_out, late)
        for task in tasks.values():
            task.cancel()
        return self._require_durable_quorum(frozenset(slots()), fan_out.errors)

    async def write_single_stripe(self, slab: Slab, frames: Sequence[slice]) -> frozenset[int]:
        """Replaces `start`, `write` and `sync` for a part of one stripe, if all drives are on this node."""
        (sink,) = self.sinks
        assert isinstance(sink, LocalSink)
        try:
            slots = await sink.write_single_stripe(slab, frames)
            if sink.full:
                self._check_quorum()
            return self._require_durable_quorum(frozenset(slots), {})
        except BaseException:
            sink.abort()
            raise

    def _require_durable_quorum(
        self, slots: frozenset[int], errors: Mapping[str, BaseException]
    ) -> frozenset[int]:
        shard_count = len(slots)
        if shard_count < self._needed:
            message = (
                f"no write quorum: {shard_count} drives stored the data, {self._needed} needed"
            )
            lost = self._quorum_error(shard_count, message, errors)
            if lost.drives_full or not self._can_reconstruct(shard_count):
                # A peer that has synced its files no longer hears of an abort, and would keep them for a day.
                drop = drive_ops.StageDrop(self._data_id)
                self._cluster.send_one_way_ops(
                    self._view, slots, drop, deadline=self._clock.monotonic() + BUFFER_WAIT_S
                )
                raise lost
        self._synced = True
        return slots

    async def _wait_for_slower_syncs(
        self, fan_out: FanOut[str, tuple[int, ...]], waited_for: set[str]
    ) -> None:
        """Gives slower drives extra time after a quorum is durable; very little if quiet or already `waited_for`."""
        began, extend = self._clock.monotonic(), self._cluster.backpressure.extend_for_streams
        timeout_s = self._cluster.latencies.adaptive_timeout_s(RequestKind.STORE)
        while (left := began + extend(SHARD_WRITER_LAG_S) - self._clock.monotonic()) > 0:
            await fan_out.wait_until(lambda: False, min(left, timeout_s))
            late = {sink.node for sink in self.sinks if sink.node in fan_out.pending}
            if all(map(self._cluster.is_straggler, late - waited_for)):
                return

    async def _sync_sink(self, sink: ShardSink) -> tuple[int, ...]:
        await self._tasks[self.sinks.index(sink)]
        if sink.error is not None:
            raise TargetFailed(str(sink.error))
        return await sink.sync()

    def close(self) -> None:
        """Closes the streams and aborts the upload unless `sync` succeeded. Safe to call at any time."""
        if self._synced:
            return
        for sink, task in zip(self.sinks, self._tasks, strict=False):
            if not task.done():
                task.cancel()
            self._drop_sink(sink, DeadlineExceeded("shard upload aborted"))


def _find_runs(rows: Iterable[ShardAssignment]) -> list[range]:
    """Returns the ranges of consecutive rows. A node has several after it took over a slot."""
    runs: list[range] = []
    for each in rows:
        start = runs.pop().start if runs and runs[-1].stop == each.row else each.row
        runs.append(range(start, each.row + 1))
    return runs


def _build_upload_header(
    view: SetView, layout: StripeLayout, data_id: bytes, rows: Iterable[ShardAssignment], bulk: bool
) -> messages.ShardWriteHeader:
    files = []
    for row in rows:
        header = ShardHeader.from_layout(layout, data_id=data_id, shard=row.shard, n=view.n)
        files.append((view.slot_ids[row.slot], header.encode()))
    return messages.ShardWriteHeader(
        data_id,
        layout.size_bytes,
        layout.k,
        layout.stripe_data_bytes,
        tuple(files),
        bulk,
        view.is_move,
        layout.piece_bytes,
    )
