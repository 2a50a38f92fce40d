"""Reads only the spans of a stripe that a range needs, each from the one shard that stores it.

A span that is unavailable, late or corrupt is reconstructed from the same span of k other shards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack, closing

from erasure.stripe import PieceSpan, StripeLayout
from node.base.errors import HoldfastError, QuorumLost
from node.base.protocol.record import Part
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.download_streams import ShardStream, ShardStreamFactory, StripeFrames
from node.cluster.shards.spans import BlockRange, verify_span
from node.cluster.shards.stripe_reader import ReadRepair, StripeReader
from node.runtime.guard.extensible_timeout import ExtensibleTimeout

_SKIP_FAILED_STRIPES = 8  # a shard that failed is skipped for this many stripes
_REMOTE_COST = 3  # of a byte from a peer, relative to one from a local drive

Rows = tuple[dict[int, memoryview], list[StripeFrames]]
"""Verified bytes by row, and the frames to release after use."""


class BlockReader:
    """Reads blocks of one object for one request, and remembers which shards have failed."""

    def __init__(
        self, sources: ShardStreamFactory, found: LookupResult, read_repair: ReadRepair
    ) -> None:
        assert found.record is not None
        self._sources = sources
        self._found = found
        self._record = found.record
        self._read_repair = read_repair
        self._slot_of = found.view.shards[found.record.rotation].index
        self._failed_rows: dict[int, int] = {}  # by failed row: the stripe at which to retry
        self.corrupt_slots: set[int] = set()  # in the stripe that could not be read

    def is_cheaper_than_stripe(self, layout: StripeLayout, blocks: Sequence[BlockRange]) -> bool:
        """Returns whether to read these blocks of one stripe alone. A whole stripe can come from any k shards."""
        cluster, node_of = self._sources.cluster, self._found.view.node_of
        nodes = [node_of[self._slot_of(block.row)] for block in blocks]
        cost = sum(
            block.span.payload_bytes * (1 if node == cluster.me else _REMOTE_COST)
            for block, node in zip(blocks, nodes, strict=True)
        )
        local = min(node_of.count(cluster.me), layout.k)
        whole = layout.block_bytes(blocks[0].stripe) * (local + (layout.k - local) * _REMOTE_COST)
        return (
            cost < whole
            and not any(map(cluster.topology.is_at_other_site, nodes))
            and len(self._select_available(blocks)) == len(blocks)
        )

    def _select_available(self, blocks: Sequence[BlockRange]) -> list[BlockRange]:
        found, cluster = self._found, self._sources.cluster
        online = {slot for member in cluster.online_members(found.view) for slot in member.slots}
        lacking = found.responses.keys() - found.holders
        usable = online - lacking - cluster.slots_avoided_for_reads(found.view)
        return [
            block
            for block in blocks
            if self._slot_of(block.row) in usable
            and self._failed_rows.get(block.row, 0) <= block.stripe
        ]

    def mark_failed(self, blocks: Sequence[BlockRange], reason: str) -> None:
        for row in dict.fromkeys(block.row for block in blocks):
            self._read_repair(self._slot_of(row), reason)
            self._failed_rows[row] = blocks[0].stripe + _SKIP_FAILED_STRIPES

    async def read(self, part: Part, blocks: Sequence[BlockRange], timeout_s: float) -> Rows:
        """Reads the wanted bytes of blocks of one stripe, with one stream per node. Leaves out the rows that fail."""
        by_node: dict[str, list[BlockRange]] = {}
        for block in self._select_available(blocks):
            by_node.setdefault(self._found.view.node_of[self._slot_of(block.row)], []).append(block)
        time, backpressure = asyncio.get_running_loop().time, self._sources.cluster.backpressure
        began = time()

        def time_limit() -> ExtensibleTimeout:
            spent_s = time() - began
            return ExtensibleTimeout(
                timeout_s - spent_s, lambda: backpressure.extend(timeout_s) - spent_s
            )

        rows: dict[int, memoryview] = {}
        held: list[StripeFrames] = []
        with ExitStack() as opened, ExitStack() as on_error:
            streams = [
                opened.enter_context(closing(self._open_stream(part, node, own)))
                for node, own in by_node.items()
            ]
            for stream, own in zip(streams, by_node.values(), strict=True):
                try:
                    frames = await stream.next_stripe(time_limit)
                except (TimeoutError, HoldfastError) as error:
                    self.mark_failed(own, "late" if isinstance(error, TimeoutError) else "failed")
                else:
                    on_error.callback(frames.release)
                    held.append(frames)
                    self._verify(part, own, frames, rows)
            on_error.pop_all()
        return rows, held

    def _open_stream(self, part: Part, node: str, blocks: list[BlockRange]) -> ShardStream:
        stripe, slot_ids = blocks[0].stripe, self._found.view.slot_ids
        return self._sources.open_stream(
            node,
            [slot_ids[self._slot_of(block.row)] for block in blocks],
            tuple([block.row for block in blocks]),
            part.data_id,
            part.layout(self._record.k),
            stripe,
            stripe + 1,
            spans=[block.span for block in blocks],
        )

    def _verify(
        self,
        part: Part,
        blocks: list[BlockRange],
        frames: StripeFrames,
        rows: dict[int, memoryview],
    ) -> None:
        for block, data in zip(blocks, frames.frames, strict=True):
            if data is None:
                self.mark_failed([block], "missing")
            elif (payload := verify_span(data, block.span, part, block.row, block.stripe)) is None:
                self.mark_failed([block], "rotten")
            else:
                self._failed_rows.pop(block.row, None)
                rows[block.row] = payload[block.wanted]

    async def reconstruct(self, part: Part, block: BlockRange) -> Rows:
        """Computes the wanted bytes of a block from any k shards. Raises QuorumLost or DataCorrupt."""
        reader = self.open_stripes(part, block.stripe, block.stripe + 1, block.span)
        with closing(reader):
            rows, held = await self.next_stripe(reader, [block.row])
        return {block.row: rows[block.row][block.wanted]}, held

    def open_stripes(
        self, part: Part, first: int, last: int, span: PieceSpan | None = None
    ) -> StripeReader:
        return StripeReader(
            self._sources,
            self._found.view,
            self._record,
            part,
            self._found.holders,
            first,
            last,
            self._read_repair,
            doubted=self._failed_rows,
            span=span,
        )

    async def next_stripe(self, reader: StripeReader, rows: list[int]) -> Rows:
        try:
            return await reader.next_stripe(rows)
        except QuorumLost:
            self.corrupt_slots = reader.corrupt_slots
            raise
