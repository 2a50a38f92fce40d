"""Reads the stripes of one part from k shard streams, replacing failed streams and decoding missing data shards.

Nearby shards and data shards are preferred (erasure.plan). A stream that fails, lags or returns a corrupt or
missing frame is replaced from that stripe on, without the client noticing. If no other shard is left, the replaced
ones are retried with a longer timeout: their drives may only have been slow, or their damage may be in another
stripe. With fewer than k intact blocks in a stripe the read fails, and the API layer must abort the connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterable

from erasure.errors import NotEnoughShards
from erasure.frame import verify_frames
from erasure.plan import ReadPlan, ShardSource, pick_replacements, plan_read
from erasure.stripe import PieceSpan
from node.base.errors import DataCorrupt, HoldfastError, QuorumLost
from node.base.limits import MAX_SHARD_READER_LAG_S, SHARD_READER_LAG_S, STALL_TIMEOUT_S
from node.base.protocol.record import Part, Record
from node.cluster.quorum.cluster import SetView
from node.cluster.shards import stripes
from node.cluster.shards.download_streams import ShardStream, ShardStreamFactory, StripeFrames
from node.cluster.shards.spans import verify_span
from node.runtime.guard.extensible_timeout import ExtensibleTimeout

# Retries of unresponsive shards per stripe when no others are left. More would exceed OPEN_TIMEOUT_S.
_SWITCH_AFTER_STALL_S = 0.8 * STALL_TIMEOUT_S
_MAX_RETRIES = 2
_BULK_LAG_S = 4 * SHARD_READER_LAG_S
_QUIET_COST = 100.0  # cost factor that makes a shard the last resort
ReadRepair = Callable[[int, str], None]  # (slot, reason: "rotten", "missing", "late", "failed")


def skip_read_repair(_slot: int, _reason: str) -> None:
    """Ignores a bad shard, for callers that do not want it queued for repair."""


def check_recoverable(record: Record, corrupt: int) -> None:
    """Raises DataCorrupt if more shards of one stripe are corrupt or lost than parity can replace."""
    if corrupt > record.n - record.k:
        raise DataCorrupt(
            f"The data of the object is corrupt: {corrupt} of its {record.n} shards are damaged or lost."
        )


class StripeReader:
    """Reads stripes [first, last) of one part."""

    def __init__(
        self,
        sources: ShardStreamFactory,
        view: SetView,
        record: Record,
        part: Part,
        holders: Iterable[int],
        first: int,
        last: int,
        read_repair: ReadRepair,
        *,
        exclude: Iterable[int] = (),
        doubted: Container[int] = (),
        bulk: bool = False,
        span: PieceSpan | None = None,
    ) -> None:
        """`holders` are the slots known to have the version, which are tried first. `doubted` shards are tried last.

        `bulk` means that no client is waiting: the drives get larger reads, and more time for them.
        `span` limits a read of one stripe, and the payloads that it returns, to these pieces of each block.
        """
        self._bulk = bulk
        self._span = span
        self._sources = sources
        self._view = view
        self._record = record
        self._part = part
        self.layout = part.layout(record.k)
        self._stripe, self._last = first, last
        self._read_repair = read_repair
        self._slot_of = {view.shard_at(slot, record.rotation): slot for slot in range(view.n)}
        self._bad: set[int] = set()
        # Bad shards that are worth a retry: late, missing (which looks the same), or corrupt in an earlier stripe.
        self._retryable: set[int] = set()
        self._corrupt: set[int] = set()  # shards that failed their checksum in the current stripe
        self._lag_s = _BULK_LAG_S if bulk else SHARD_READER_LAG_S
        self._retries_left = 0
        self._stripe_began = 0.0
        self._streams: list[ShardStream] = []
        me, known, barred = sources.cluster.me, set(holders), view.vacant.union(exclude)
        reachable = {member.node for member in sources.cluster.online_members(view)}
        deprioritized = sources.cluster.slots_avoided_for_reads(view)
        self._available = [
            ShardSource(
                shard=shard,
                node=view.node_of[slot],
                local=view.node_of[slot] == me,
                cost=(1.0 if slot in known else 2.0)
                * (_QUIET_COST if slot in deprioritized or shard in doubted else 1.0),
                far=sources.cluster.topology.is_at_other_site(view.node_of[slot]),
            )
            for shard, slot in self._slot_of.items()
            if slot not in barred and view.node_of[slot] in reachable
        ]
        self._plan = self._plan_read()
        self._open_streams(self._plan.chosen)

    @property
    def corrupt_slots(self) -> set[int]:
        """The slots that failed their checksum in the last stripe."""
        return {self._slot_of[shard] for shard in self._corrupt}

    def _plan_read(self) -> ReadPlan:
        try:
            return plan_read(self._available, self._record.k)
        except NotEnoughShards as error:
            raise QuorumLost(f"the object cannot be read now: {error}") from error

    def _open_streams(self, chosen: Iterable[ShardSource]) -> None:
        by_node: dict[str, list[int]] = {}
        for source in chosen:
            by_node.setdefault(str(source.node), []).append(source.shard)
        for node, shards in by_node.items():
            shards.sort()
            drives = [self._view.slot_ids[self._slot_of[shard]] for shard in shards]
            stream = self._sources.open_stream(
                node,
                drives,
                tuple(shards),
                self._part.data_id,
                self.layout,
                self._stripe,
                self._last,
                bulk=self._bulk,
                spans=[self._span] * len(shards) if self._span else (),
            )
            self._streams.append(stream)

    async def next_stripe(
        self, wanted: Iterable[int]
    ) -> tuple[dict[int, memoryview], list[StripeFrames]]:
        """Returns the next stripe's payloads of the `wanted` shards, and the frames to release after use."""
        stripe, k = self._stripe, self._record.k
        self._retries_left = _MAX_RETRIES
        self._retryable |= self._corrupt
        self._corrupt.clear()
        self._stripe_began = asyncio.get_running_loop().time()
        held: list[StripeFrames] = []
        intact_blocks: dict[int, memoryview] = {}
        try:
            asked: set[ShardStream] = set()
            while len(intact_blocks) < k:
                waiting = [s for s in self._streams if s not in asked]
                if not waiting:
                    self._switch_to_other_shards(self._undelivered_shards(intact_blocks), stripe)
                    continue
                asked.update(waiting)
                await self._collect_frames(waiting, held, intact_blocks)
                lost = self._undelivered_shards(intact_blocks)
                if lost and len(intact_blocks) < k:
                    self._switch_to_other_shards(lost, stripe)
            missing = [shard for shard in wanted if shard not in intact_blocks]
            if missing:
                intact_blocks |= stripes.reconstruct_shards(
                    dict(list(intact_blocks.items())), k, self._view.n, missing
                )
        except BaseException:
            for frames in held:
                frames.release()
            raise
        self._stripe += 1
        return intact_blocks, held

    def _undelivered_shards(self, intact_blocks: dict[int, memoryview]) -> set[int]:
        return {source.shard for source in self._plan.chosen} - intact_blocks.keys()

    async def _collect_frames(
        self,
        streams: list[ShardStream],
        held: list[StripeFrames],
        intact_blocks: dict[int, memoryview],
    ) -> None:
        """Awaits the streams one by one under a shared deadline. They fetch concurrently in their own tasks."""
        time, backpressure = asyncio.get_running_loop().time, self._sources.cluster.backpressure
        began = time()
        # Once every shard has been tried, replacing a stream would only put it at the end of a queue.
        is_last_resort = self._lag_s > SHARD_READER_LAG_S
        extend = backpressure.extend_for_streams if is_last_resort else backpressure.extend

        # While drives stall, all attempts together get STALL_TIMEOUT_S, of which the other shards get the end.
        is_early = began < self._stripe_began + _SWITCH_AFTER_STALL_S
        stall_s = (
            self._stripe_began + (_SWITCH_AFTER_STALL_S if is_early else STALL_TIMEOUT_S) - began
        )

        def compute_limit_s() -> float:
            limit_s = extend(self._lag_s)
            return limit_s if backpressure.has_progress else min(limit_s, stall_s)

        def time_limit() -> ExtensibleTimeout:
            spent_s = time() - began
            return ExtensibleTimeout(
                min(self._lag_s, stall_s) - spent_s, lambda: compute_limit_s() - spent_s
            )

        for stream in streams:
            try:
                frames = await stream.next_stripe(time_limit)
            except (TimeoutError, HoldfastError) as error:
                reason = "late" if isinstance(error, TimeoutError) else "failed"
                self._mark_failed(stream.shards, reason)
                self._retryable.update(stream.shards)
                stream.close()
                self._streams.remove(stream)
            else:
                held.append(frames)
                self._verify_frames(stream, frames, intact_blocks)

    def _verify_frames(
        self, stream: ShardStream, frames: StripeFrames, intact_blocks: dict[int, memoryview]
    ) -> None:
        received = {
            shard: data
            for shard, data in zip(stream.shards, frames.frames, strict=True)
            if data is not None and shard not in self._bad
        }
        part, stripe, span = self._part, frames.stripe, self._span
        if span is None:
            intact = verify_frames(
                received, data_id=part.data_id, block=stripe, piece_bytes=part.piece_bytes
            )
        else:
            intact = {
                shard: payload
                for shard, data in received.items()
                if (payload := verify_span(data, span, part, shard, stripe)) is not None
            }
        intact_blocks |= intact
        missing = [s for s in stream.shards if s not in received and s not in self._bad]
        corrupt = [s for s in received if s not in intact]
        if missing:
            self._mark_failed(missing, "missing")
            self._retryable.update(missing)
        if corrupt:
            self._corrupt.update(corrupt)
            self._mark_failed(corrupt, "rotten")

    def _mark_failed(self, shards: Iterable[int], reason: str) -> None:
        for shard in shards:
            if shard not in self._bad:
                self._bad.add(shard)
                self._read_repair(self._slot_of[shard], reason)

    def _switch_to_other_shards(self, lost: set[int], stripe: int) -> None:
        k = self._record.k
        check_recoverable(self._record, len(self._corrupt))
        kept = tuple(s for s in self._plan.chosen if s.shard not in lost)
        others = pick_replacements(self._plan, lost | self._bad, self._available)
        if len(kept) + len(others) < k and self._retryable and self._retries_left:
            self._bad -= self._retryable
            self._retryable.clear()
            self._retries_left -= 1
            self._lag_s = min(self._lag_s * 2, MAX_SHARD_READER_LAG_S)
            left = [s for s in self._available if s.shard not in self._bad and s not in kept]
            others = tuple(left[: k - len(kept)])
        if len(kept) + len(others) < k:
            raise QuorumLost(
                f"cannot read stripe {stripe}: {len(kept) + len(others)} intact shards available, {k} needed"
            )
        self._plan = ReadPlan(chosen=(*kept, *others), k=k)
        self._close_streams_without({source.shard for source in kept})
        self._open_streams(others)

    def _close_streams_without(self, shards: set[int]) -> None:
        """Keeps streams from piling up when the damage alternates between shards."""
        for stream in [each for each in self._streams if shards.isdisjoint(each.shards)]:
            stream.close()
            self._streams.remove(stream)

    def close(self) -> None:
        for stream in self._streams:
            stream.close()
        self._streams.clear()
