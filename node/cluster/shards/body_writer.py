"""Hashes and erasure-codes an upload's body and stages its shards. The coordinator commits the record afterwards.

Small shards are stored inline. Otherwise stripe i+1 arrives from the client while a thread hashes and encodes
stripe i, which then goes to the sinks at once. An upload therefore holds up to STRIPES_IN_FLIGHT + 1 buffers, and only
one while it waits for a slow client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial

import msgspec

from erasure.geometry import Geometry
from erasure.stripe import StripeLayout
from node.base.errors import QuorumLost, Shed
from node.base.limits import (
    BUFFER_WAIT_S,
    INLINE_SHARD_BYTES,
    KIB,
    LARGE_STRIPE_DATA_BYTES,
    MIB,
    STRIPE_DATA_BYTES,
    STRIPES_IN_FLIGHT,
    TRANSFER_LIMIT_S,
)
from node.base.model.objects import Body, BodyDigests
from node.base.protocol import drive_ops
from node.base.protocol.record import Part
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView, ignore_result
from node.cluster.shards import stripes
from node.cluster.shards.buffers import wait_for_buffer
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.shards.upload_receiver import plan_single_stripe
from node.cluster.shards.upload_writers import ShardAssignment, ShardWriters, Stripe
from node.runtime.guard.adaptive_window import AdaptiveWindow
from node.runtime.guard.thread_timeout import await_with_timeout
from node.runtime.interfaces import CpuExecutor, Rng
from node.runtime.system.arena import CLIENT_SHARE, Arena, Slab, SlabQuota
from node.runtime.system.shielding import shield

LARGE_OBJECT_BYTES = 32 * MIB
LARGE_PART_BYTES = 8 * MIB  # the default part size of the AWS tools
# This many concurrent uploads always get large stripes, and further ones if their buffers fit into the arena.
LARGE_STRIPE_UPLOADS = 4
MAX_STAGING_UPLOADS = 64  # bodies of any origin that hold stripe buffers
# An admitted upload waits this long for a stripe buffer: it is slowed down rather than refused.
UPLOAD_BUFFER_TIMEOUT_S = 60.0
# Commits with larger inline shards wait for `commit_window`. For smaller ones, admission keeps the queue short.
THROTTLED_SHARD_BYTES = 16 * KIB
_LOOP_ENCODING_BYTES = 256 * KIB  # hashed in under a millisecond, which is not worth a thread
_COMMIT_TARGET_S = 1.0  # the commits in flight should take no longer than this


class StagedBody(msgspec.Struct, frozen=True, kw_only=True):
    """A body whose shards are durable or will travel with the commit. It is not visible yet."""

    part: Part
    result: BodyDigests
    inline: bool
    shards: dict[int, bytes] | None = None  # framed inline shards by slot
    staged: frozenset[int] | None = None  # slots whose files are durable
    geometry: Geometry
    rotation: int


class BodyWriter:
    """Turns upload bodies into inline shards or staged shard files."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        arena: Arena,
        cpu: CpuExecutor,
        rng: Rng,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._arena = arena
        self._cpu = cpu
        self._rng = rng
        self._staging = 0  # uploads that hold stripe buffers now
        self._large = 0  # those of them with large stripes
        self._large_bytes = 0  # the most memory that those can hold together
        self.commit_window = AdaptiveWindow(
            "commits",
            cluster.clock,
            cluster.backpressure,
            target_s=_COMMIT_TARGET_S,
            least=4,
            most=256,
        )

    def check_writable(self, view: SetView, geometry: Geometry) -> None:
        """Raises QuorumLost before any of the body is read if no write can succeed now."""
        reach = self._cluster.reachability(view)
        if reach.slots < geometry.write_quorum or not reach.can_lock:
            raise QuorumLost(
                f"no write quorum: {reach.slots} of {view.n} drives reachable, "
                f"{geometry.write_quorum} needed; {len(reach.lock_servers)} of "
                f"{len(reach.all_lock_servers)} lock servers online"
            )

    async def store(
        self,
        view: SetView,
        geometry: Geometry,
        rotation: int,
        body: Body,
        *,
        number: int = 1,
        may_inline: bool = True,
        must_inline: bool = False,
        is_part: bool = False,
        budget_s: float,
    ) -> StagedBody:
        """Stores `body`. `budget_s` is the time allowed after the body has arrived."""
        self.check_writable(view, geometry)
        data_id = self._rng.bytes(16)
        fits = body.size <= geometry.k * INLINE_SHARD_BYTES
        if body.size == 0 or must_inline or (may_inline and fits):
            return await self._store_inline(view, geometry, rotation, body, data_id, number)
        if self._staging >= MAX_STAGING_UPLOADS:
            raise Shed(f"too many uploads in progress ({self._staging})")
        large_bytes = self._plan_large_stripes(geometry, body.size, number, is_part=is_part)
        large = large_bytes > 0
        stripe_bytes = LARGE_STRIPE_DATA_BYTES if large else STRIPE_DATA_BYTES
        self._cluster.old_views.transfers[data_id] = view.revision
        self._staging += 1
        self._large += large
        self._large_bytes += large_bytes
        try:
            return await self._store_in_files(
                view, geometry, rotation, body, data_id, number, stripe_bytes, budget_s
            )
        finally:
            del self._cluster.old_views.transfers[data_id]
            self._staging -= 1
            self._large -= large
            self._large_bytes -= large_bytes

    def _plan_large_stripes(
        self, geometry: Geometry, size: int, number: int, *, is_part: bool
    ) -> int:
        """Returns the most memory that a body holds with large stripes, or 0 if it should use small ones.

        Large stripes use less CPU, also in later reads, and four times the memory.
        """
        # Clients split an object into equal parts, so the part number gives a lower bound on the object's size.
        if size * number < LARGE_OBJECT_BYTES and not (is_part and size >= LARGE_PART_BYTES):
            return 0
        data_bytes = min(size, (STRIPES_IN_FLIGHT + 1) * LARGE_STRIPE_DATA_BYTES)
        needed = data_bytes * geometry.n // geometry.k
        fits = self._large_bytes + needed <= self._arena.size_bytes * CLIENT_SHARE
        return needed if fits or self._large < LARGE_STRIPE_UPLOADS else 0

    async def _store_inline(
        self,
        view: SetView,
        geometry: Geometry,
        rotation: int,
        body: Body,
        data_id: bytes,
        number: int,
    ) -> StagedBody:
        data = bytearray(body.size)
        memory = memoryview(data)
        await body.readinto(memory)
        if body.size <= _LOOP_ENCODING_BYTES:
            frames = _hash_and_encode(body, memory, data_id, geometry)
        else:
            frames = await await_with_timeout(
                self._cpu.run(_hash_and_encode, body, memory, data_id, geometry)
            )
        result = await body.finish_and_verify()
        part = Part(number, body.size, data_id, max(body.size, 1), result.md5_hex, result.checksums)
        return StagedBody(
            part=part,
            result=result,
            inline=True,
            shards={slot: frames[shard] for slot, shard in enumerate(view.shards[rotation])},
            geometry=geometry,
            rotation=rotation,
        )

    async def _store_in_files(
        self,
        view: SetView,
        geometry: Geometry,
        rotation: int,
        body: Body,
        data_id: bytes,
        number: int,
        stripe_bytes: int,
        budget_s: float,
    ) -> StagedBody:
        in_pieces = self._cluster.uses_piece_checksums
        piece_bytes = stripes.choose_piece_bytes(geometry.k) if in_pieces else 0
        layout = StripeLayout(body.size, geometry.k, stripe_bytes, piece_bytes)
        placement = sorted((view.shard_at(slot, rotation), slot) for slot in range(view.n))
        rows = [ShardAssignment(shard, shard, slot) for shard, slot in placement]
        writers = ShardWriters(
            self._cluster,
            self._drives,
            self._arena,
            view,
            layout,
            data_id,
            rows,
            needed=geometry.write_quorum,
            deadline=self._clock.monotonic() + TRANSFER_LIMIT_S,
        )
        if view.is_local and layout.stripes == 1:
            result, staged = await self._store_single_stripe(writers, layout, view.n, data_id, body)
        else:
            writers.start()
            try:
                await self._stream_stripes(writers, layout, view.n, data_id, body)
                result = await body.finish_and_verify()
                staged = await writers.sync(self._clock.monotonic() + budget_s)
            finally:
                writers.close()
        part = Part(
            number, body.size, data_id, stripe_bytes, result.md5_hex, result.checksums, piece_bytes
        )
        return StagedBody(
            part=part,
            result=result,
            inline=False,
            staged=staged,
            geometry=geometry,
            rotation=rotation,
        )

    async def _store_single_stripe(
        self, writers: ShardWriters, layout: StripeLayout, n: int, data_id: bytes, body: Body
    ) -> tuple[BodyDigests, frozenset[int]]:
        """With one stripe and no peers there is nothing to overlap, so it needs no tasks and no second buffer."""
        places = plan_single_stripe(layout, n)
        slab = await self._wait_for_buffer(places[-1].stop)
        try:
            frames = [slab.view[place] for place in places]
            at = layout.checksum_bytes(0)
            for row, carried in layout.data_bytes_per_row(0):
                if carried:
                    await body.readinto(frames[row][at : at + carried])
            encode = partial(stripes.encode_frames, frames, layout, 0, data_id, body.update_digests)
            if body.size <= _LOOP_ENCODING_BYTES:
                encode()
            else:
                work = asyncio.ensure_future(self._cpu.run(encode))
                slab.pin()  # a thread cannot be cancelled
                work.add_done_callback(lambda _: slab.unpin())
                await await_with_timeout(work)
            result = await body.finish_and_verify()
            return result, await writers.write_single_stripe(slab, places)
        finally:
            slab.release()

    def _wait_for_buffer(self, nbytes: int) -> Awaitable[Slab]:
        backpressure = self._cluster.backpressure
        return wait_for_buffer(
            self._arena, backpressure, nbytes, SlabQuota.CLIENT, UPLOAD_BUFFER_TIMEOUT_S
        )

    async def _stream_stripes(
        self, writers: ShardWriters, layout: StripeLayout, n: int, data_id: bytes, body: Body
    ) -> None:
        # Always awaited under a shield: if cancelled before it starts, the task would not release its buffer.
        encoding: asyncio.Task[None] | None = None
        slab: Slab | None = None
        loop = asyncio.get_running_loop()
        try:
            for index in range(layout.stripes):
                frame_bytes = layout.frame_bytes(index)
                slab = await self._wait_for_buffer(n * frame_bytes)
                rows = stripes.shard_payload_views(slab.view, layout.k, layout, index)
                for row, carried in layout.data_bytes_per_row(index):
                    if carried:
                        await body.readinto(rows[row][:carried])
                if encoding is not None:
                    await shield(encoding)
                stripe = Stripe(index, slab, frame_bytes)
                slab = None
                encoding = loop.create_task(
                    self._encode_and_write(writers, stripe, layout, n, data_id, body)
                )
            if encoding is not None:
                await shield(encoding)
        finally:
            if slab is not None:
                slab.release()
            if encoding is not None:
                encoding.add_done_callback(ignore_result)

    async def _encode_and_write(
        self,
        writers: ShardWriters,
        stripe: Stripe,
        layout: StripeLayout,
        n: int,
        data_id: bytes,
        body: Body,
    ) -> None:
        view = stripe.slab.view[: n * stripe.frame_bytes]
        work = asyncio.ensure_future(
            self._cpu.run(
                stripes.encode_stripe, view, layout, stripe.index, n, data_id, body.update_digests
            )
        )
        try:
            await await_with_timeout(work)
        except BaseException:
            # A thread cannot be cancelled, so the buffer is free only when the thread is done.
            work.add_done_callback(lambda _done: stripe.slab.release())
            raise
        await writers.write(stripe)  # closed writers release the buffer too

    def open_sources(self) -> ShardStreamFactory:
        """Returns a factory for reading staged files back. They need no pins."""
        return ShardStreamFactory(self._cluster, self._drives, self._arena)

    def discard_staged(self, view: SetView, stored: StagedBody) -> None:
        if stored.staged:
            drop = drive_ops.StageDrop(stored.part.data_id)
            self._cluster.send_one_way_ops(
                view, stored.staged, drop, deadline=self._clock.monotonic() + BUFFER_WAIT_S
            )


def _hash_and_encode(
    body: Body, memory: memoryview, data_id: bytes, geometry: Geometry
) -> list[bytes]:
    body.update_digests(memory)
    return stripes.encode_inline_shards(memory, data_id, geometry.k, geometry.n)
