"""Rebuilds the shard files of one version from k other shards, and stages them on the drives that lack them.

Every block that is read is verified, and only the missing shards are computed. Background repair works in batches,
each of which is a step of its job and needs one read per drive. The sources are opened again for each batch, so no
read buffer is held while it waits for its turn. A repair that a client waits for streams the whole part instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import closing

from erasure.stripe import StripeLayout
from node.base.limits import BUFFER_WAIT_S, MIB, SYNC_BUDGET_S, TRANSFER_LIMIT_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Part, Record
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.cluster.shards import stripes
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.shards.stripe_reader import ReadRepair, StripeReader, skip_read_repair
from node.cluster.shards.upload_writers import ShardAssignment, ShardWriters, Stripe
from node.runtime.interfaces import Clock
from node.runtime.system.arena import Arena, SlabQuota
from node.services.jobs.step import Step, get_current_step

BATCH_BYTES = 16 * MIB  # of object data
BATCH_CONCURRENCY = 3  # per process; more would exhaust the spare buffers that large reads need


class ShardFileRebuilder:
    """Stages missing shard files. The caller then sends the record that refers to them."""

    def __init__(
        self,
        cluster: Cluster,
        sources: ShardStreamFactory,
        dispatcher: DriveDispatcher,
        arena: Arena,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._sources = sources
        self._drives = dispatcher
        self._arena = arena
        self._running_batches = asyncio.Semaphore(BATCH_CONCURRENCY)
        self._running_files: set[bytes] = set()

    async def rebuild(
        self,
        version: LookupResult,
        slots: Iterable[int],
        holders: set[int],
        *,
        urgent: bool = False,
        report_source: ReadRepair = skip_read_repair,
    ) -> set[int]:
        """Rebuilds every part's shard files at `slots`. Returns the slots that now have all of them.

        Within a step of a job, it renews the step between batches, unless it is `urgent`.
        """
        record, complete = version.record, set(slots)
        assert record is not None
        step = None if urgent else get_current_step()
        for number, part in enumerate(part for part in record.parts if part.size):
            if not complete:
                break
            if number and step is not None:
                await step.renew()
            if step is not None and part.data_id in self._running_files:
                # Records share files, and two writers of one file make each other fail. Waiting would hold a step
                # that the other one needs, so the job retries this key instead.
                return set()
            self._running_files.add(part.data_id)
            try:
                complete &= await self._rebuild_part(
                    version.view, record, part, complete, holders, step, report_source
                )
            finally:
                self._running_files.discard(part.data_id)
        return complete

    async def _rebuild_part(
        self,
        view: SetView,
        record: Record,
        part: Part,
        slots: set[int],
        holders: set[int],
        step: Step | None,
        report_source: ReadRepair,
    ) -> set[int]:
        layout = part.layout(record.k)
        present, corrupt = await self._check_files(view, part, layout, slots)
        missing = sorted((view.shard_at(slot, record.rotation), slot) for slot in slots - present)
        if not missing:
            return present
        rows = [ShardAssignment(row, shard, slot) for row, (shard, slot) in enumerate(missing)]
        shards = [row.shard for row in rows]
        # Shards that are read only as a last resort. A corrupt file may hold the only intact block of another stripe.
        failed = {view.shard_at(slot, record.rotation) for slot in corrupt}

        def note_failure(slot: int, reason: str) -> None:
            failed.add(view.shard_at(slot, record.rotation))
            report_source(slot, reason)

        def open_reader(batch: range) -> StripeReader:
            return StripeReader(
                self._sources,
                view,
                record,
                part,
                holders | present,
                batch.start,
                batch.stop,
                note_failure,
                exclude=slots - present - corrupt,
                doubted=failed,
                bulk=step is not None,
            )

        writers = ShardWriters(
            self._cluster,
            self._drives,
            self._arena,
            view,
            layout,
            part.data_id,
            rows,
            needed=1,
            deadline=self._clock.monotonic() + TRANSFER_LIMIT_S,
            bulk=step is not None,
        )

        async def rebuild_batch(batch: range) -> None:
            with closing(open_reader(batch)) as reader:
                for stripe in batch:
                    await writers.write(
                        await rebuild_stripe(
                            self._arena, self._clock, reader, part, view.n, stripe, shards
                        )
                    )

        with closing(writers):
            writers.start()
            if step is None:
                await rebuild_batch(range(layout.stripes))
            else:
                for batch in split_into_batches(layout):
                    if batch.start:
                        await step.renew()
                    async with self._running_batches:
                        await rebuild_batch(batch)
            return present | await writers.sync(self._clock.monotonic() + SYNC_BUDGET_S)

    async def _check_files(
        self, view: SetView, part: Part, layout: StripeLayout, slots: set[int]
    ) -> tuple[set[int], set[int]]:
        """Returns the slots whose file is intact, and those whose file is corrupt."""
        check = drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes, deep=True)
        deadline = self._clock.monotonic() + SYNC_BUDGET_S
        checks = dict.fromkeys(slots, (check,))
        checked = await run_ops_on_slots(self._cluster, view, checks, deadline=deadline)
        intact, corrupt = set(), set()
        for slot, (reply,) in checked.items():
            if isinstance(reply, drive_ops.ByteCount):
                intact.add(slot)
            elif (
                isinstance(reply, drive_ops.Failed) and reply.fault == drive_ops.DriveFault.CORRUPT
            ):
                corrupt.add(slot)
        return intact, corrupt


async def rebuild_stripe(
    arena: Arena,
    clock: Clock,
    reader: StripeReader,
    part: Part,
    n: int,
    stripe: int,
    shards: Sequence[int],
) -> Stripe:
    size = reader.layout.frame_bytes(stripe)
    until = clock.monotonic() + BUFFER_WAIT_S
    slab = await arena.alloc(size * len(shards), deadline=until, share=SlabQuota.CLIENT)
    try:
        payloads, held = await reader.next_stripe(())
        try:
            stripes.reconstruct_frames(
                slab.view, payloads, reader.layout, n, shards, part.data_id, stripe
            )
        finally:
            for frames in held:
                frames.release()
    except BaseException:
        slab.release()
        raise
    return Stripe(stripe, slab, size)


def split_into_batches(layout: StripeLayout) -> list[range]:
    count = min(
        BATCH_BYTES // layout.stripe_data_bytes, stripes.stripes_per_batch(layout, bulk=True)
    )
    count = max(count, 1)
    every = range(layout.stripes)
    return [every[first : first + count] for first in range(0, layout.stripes, count)]
