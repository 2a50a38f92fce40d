"""Rebuilds the shard files of one version from k other shards, and stages them on the drives that lack them."""

from __future__ import annotations

from collections.abc import Iterable

from erasure.stripe import StripeLayout
from node.drives.dispatcher import DriveDispatcher
from node.limits import (
    BUFFER_WAIT_S,
    SYNC_BUDGET_S,
    TRANSFER_LIMIT_S,
)
from node.protocol import drive_ops
from node.protocol.record import Part, Record
from node.quorum.erasure_sets import Cluster, SetView
from node.quorum.lookup import LookupResult
from node.quorum.slot_requests import run_ops_on_slots
from node.runtime.arena import Arena, SlabQuota
from node.shards import stripes
from node.shards.download_streams import ShardStreamFactory
from node.shards.stripe_reader import StripeReader, skip_read_repair
from node.shards.upload_writers import ShardAssignment, ShardWriters, Stripe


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

    async def rebuild(
        self, version: LookupResult, slots: Iterable[int], holders: set[int]
    ) -> set[int]:
        """Rebuilds every part's shard files at `slots`. Returns the slots that now have all of them."""
        record, whole = version.record, set(slots)
        assert record is not None
        for part in record.parts:
            if part.size and whole:
                whole &= await self._rebuild_part(version.view, record, part, whole, holders)
        return whole

    async def _rebuild_part(
        self, view: SetView, record: Record, part: Part, slots: set[int], holders: set[int]
    ) -> set[int]:
        layout = StripeLayout(part.size, record.k, part.stripe_bytes)
        check = drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes, deep=True)
        deadline = self._clock.monotonic() + SYNC_BUDGET_S
        checks = dict.fromkeys(slots, (check,))
        checked = await run_ops_on_slots(self._cluster, view, checks, deadline=deadline)
        present = {
            slot for slot, (reply,) in checked.items() if isinstance(reply, drive_ops.ByteCount)
        }
        missing = sorted(slots - present, key=lambda slot: view.shard_at(slot, record.rotation))
        if not missing:
            return present
        rows = [
            ShardAssignment(row, view.shard_at(slot, record.rotation), slot)
            for row, slot in enumerate(missing)
        ]
        staged = await self._stage_rebuilt_shards(
            view, record, part, layout, rows, holders | present
        )
        return present | staged

    async def _stage_rebuilt_shards(
        self,
        view: SetView,
        record: Record,
        part: Part,
        layout: StripeLayout,
        rows: list[ShardAssignment],
        holders: set[int],
    ) -> set[int]:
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
        )
        reader = StripeReader(
            self._sources,
            view,
            record,
            part,
            holders,
            0,
            layout.stripes,
            skip_read_repair,
            exclude=[row.slot for row in rows],
        )
        writers.start()
        shards = [row.shard for row in rows]
        try:
            for stripe in range(layout.stripes):
                size = layout.frame_bytes(stripe)
                until = self._clock.monotonic() + BUFFER_WAIT_S
                slab = await self._arena.alloc(
                    size * len(rows), deadline=until, share=SlabQuota.CLIENT
                )
                try:
                    payloads, held = await reader.next_stripe(shards)
                    try:
                        for row in rows:
                            begin = row.row * size
                            frame = slab.view[begin : begin + size]
                            stripes.write_frame(
                                frame, payloads[row.shard], part.data_id, row.shard, stripe
                            )
                    finally:
                        for frames in held:
                            frames.release()
                except BaseException:
                    slab.release()
                    raise
                await writers.write(Stripe(stripe, slab, size))
            return set(await writers.sync(self._clock.monotonic() + SYNC_BUDGET_S))
        finally:
            reader.close()
            writers.close()
