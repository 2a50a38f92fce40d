"""Copies some shard files of a part to another set with the same code.

Each shard is read from the one drive that has it, and verified. Once that fails, the rest of the part is reconstructed
from k shards. As in a rebuild, background work proceeds in batches and holds no read buffer between them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import ExitStack, aclosing, closing, nullcontext
from functools import partial

from erasure import frame
from node.base.errors import HoldfastError, TargetFailed
from node.base.limits import (
    BUFFER_WAIT_S,
    MAX_SHARD_READER_LAG_S,
    SHARD_READER_LAG_S,
    SYNC_BUDGET_S,
    TRANSFER_LIMIT_S,
)
from node.base.protocol.record import Part
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.download_streams import ShardStream, ShardStreamFactory
from node.cluster.shards.stripe_reader import StripeReader
from node.cluster.shards.upload_writers import ShardAssignment, ShardWriters, Stripe
from node.runtime.guard.extensible_timeout import ExtensibleTimeout
from node.runtime.system.arena import Arena, SlabQuota
from node.services.jobs.step import Step
from node.services.repair.shard_file_rebuilder import (
    BATCH_CONCURRENCY,
    rebuild_stripe,
    split_into_batches,
)


class ShardCopier:
    def __init__(
        self, sources: ShardStreamFactory, dispatcher: DriveDispatcher, arena: Arena
    ) -> None:
        self._sources = sources
        self._clock = sources.cluster.clock
        self._drives = dispatcher
        self._arena = arena
        self._running_batches = asyncio.Semaphore(BATCH_CONCURRENCY)

    async def copy(
        self,
        found: LookupResult,
        part: Part,
        target: SetView,
        data_id: bytes,
        shards: Mapping[int, int],
        *,
        needed: int,
        step: Step | None,
    ) -> frozenset[int]:
        """Stages `shards` (by target slot) as `data_id`, and returns the slots that have theirs.

        Raises QuorumLost if they are fewer than `needed`. Background work, which has a `step`, needs at least one
        if any is online, so that it waits for a slow drive instead of leaving it to repair.
        """
        bulk = step is not None
        if not needed and self._sources.cluster.online_slots(target).isdisjoint(shards):
            return frozenset()
        reader = _ShardReader(self._sources, self._arena, found, part, [*shards.values()], bulk)
        writers = ShardWriters(
            self._sources.cluster,
            self._drives,
            self._arena,
            target,
            reader.layout,
            data_id,
            [ShardAssignment(row, shards[slot], slot) for row, slot in enumerate(shards)],
            needed=max(needed, int(bulk)),
            deadline=self._clock.monotonic() + TRANSFER_LIMIT_S,
            bulk=bulk,
        )
        batches = split_into_batches(reader.layout) if bulk else [range(reader.layout.stripes)]
        with closing(writers):
            writers.start()
            for batch in batches:
                if batch.start and step is not None:
                    await step.renew()
                permit = self._running_batches if bulk else nullcontext()
                async with permit, aclosing(reader.read(batch)) as stripes:
                    async for stripe in stripes:
                        await writers.write(stripe)
            return await writers.sync(self._clock.monotonic() + SYNC_BUDGET_S)


class _ShardReader:
    """Produces stripe buffers that hold the verified frames of `shards`."""

    def __init__(
        self,
        sources: ShardStreamFactory,
        arena: Arena,
        found: LookupResult,
        part: Part,
        shards: Sequence[int],
        bulk: bool,
    ) -> None:
        assert found.record is not None
        self.layout = part.layout(found.record.k)
        self._sources, self._arena, self._cluster = sources, arena, sources.cluster
        self._found, self._record, self._part = found, found.record, part
        self._shards, self._bulk = shards, bulk
        self._shard_at = found.view.shards[found.record.rotation]
        online = self._cluster.online_slots(found.view)
        usable = online - self._cluster.slots_avoided_for_reads(found.view)
        self._failed = {shard for shard in shards if self._shard_at.index(shard) not in usable}

    async def read(self, batch: range) -> AsyncGenerator[Stripe]:
        if not self._failed:
            with ExitStack() as stack:
                streams = [
                    stack.enter_context(closing(self._open_stream(shard, batch)))
                    for shard in self._shards
                ]
                while batch and (stripe := await self._copy_stripe(streams, batch.start)):
                    batch = batch[1:]
                    yield stripe
        if batch:
            clock, n = self._cluster.clock, self._record.n
            with closing(self._open_stripe_reader(batch)) as reader:
                for index in batch:
                    yield await rebuild_stripe(
                        self._arena, clock, reader, self._part, n, index, self._shards
                    )

    def _open_stream(self, shard: int, batch: range) -> ShardStream:
        slot = self._found.view.slots[self._shard_at.index(shard)]
        return self._sources.open_stream(
            slot.node,
            [slot.slot_id],
            (shard,),
            self._part.data_id,
            self.layout,
            batch.start,
            batch.stop,
            bulk=self._bulk,
        )

    def _open_stripe_reader(self, batch: range) -> StripeReader:
        return StripeReader(
            self._sources,
            self._found.view,
            self._record,
            self._part,
            self._found.holders,
            batch.start,
            batch.stop,
            lambda slot, _reason: self._failed.add(self._shard_at[slot]),
            doubted=self._failed,
            bulk=self._bulk,
        )

    async def _copy_stripe(self, streams: Sequence[ShardStream], index: int) -> Stripe | None:
        """Returns None if a frame is late, missing or corrupt."""
        size = self.layout.frame_bytes(index)
        until = self._cluster.clock.monotonic() + BUFFER_WAIT_S
        slab = await self._arena.alloc(size * len(streams), deadline=until, share=SlabQuota.CLIENT)
        with ExitStack() as cleanup:
            cleanup.callback(slab.release)
            for row, stream in enumerate(streams):
                try:
                    await self._copy_frame(stream, index, slab.view[row * size : (row + 1) * size])
                except TimeoutError, HoldfastError:
                    self._failed.update(stream.shards)
                    return None
            cleanup.pop_all()
        return Stripe(index, slab, size)

    async def _copy_frame(self, stream: ShardStream, index: int, buffer: memoryview) -> None:
        timeout_s = MAX_SHARD_READER_LAG_S if self._bulk else SHARD_READER_LAG_S
        extended_s = partial(self._cluster.backpressure.extend, timeout_s)
        frames = await stream.next_stripe(partial(ExtensibleTimeout, timeout_s, extended_s))
        try:
            (data,), (shard,) = frames.frames, stream.shards
            part = self._part
            if not data or not frame.verify(
                data, data_id=part.data_id, shard=shard, block=index, piece_bytes=part.piece_bytes
            ):
                raise TargetFailed(f"block {index} of shard {shard} is missing or corrupt")
            buffer[:] = data
        finally:
            frames.release()
