"""Reads small objects, whose shards are stored inline with their metadata and returned by the metadata lookup.

The lookup for a short range leaves out large shards. `read_inline_range` then fetches those that hold its bytes.
"""

from __future__ import annotations

from erasure import frame
from erasure.errors import NotEnoughShards
from node.base.errors import QuorumLost
from node.base.limits import HEDGE_CEILING_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, unpack_replies
from node.cluster.quorum.fan_out import FanOut
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.shards import stripes
from node.cluster.shards.stripe_reader import ReadRepair, check_recoverable, skip_read_repair

GIVEN_UP_SHARD = b"the data was given up"  # see node.services.rebalance.unreadable_moves


class InlineShardUnavailable(Exception):
    """A shard that holds bytes of a range is late, missing or corrupt. The caller must read the whole object."""


def is_given_up(found: LookupResult) -> bool:
    """Takes a version that was looked up with its inline shards."""
    return any(shard == GIVEN_UP_SHARD for shard in found.inline_shards().values())


async def read_inline_object(
    lookup: QuorumLookup,
    found: LookupResult,
    read_repair: ReadRepair = skip_read_repair,
    *,
    deadline: float,
) -> bytes:
    """Returns the data of an inline version that was looked up with its shards.

    Queries the remaining drives if shards are missing or corrupt. Raises QuorumLost or DataCorrupt.
    """
    try:
        return _decode_inline_shards(found, read_repair)
    except NotEnoughShards:
        assert found.record is not None
        again = await lookup.find(
            found.view, found.key, inline=True, everywhere=True, deadline=deadline
        )
        if again.record is None or again.record.epoch != found.record.epoch:
            raise QuorumLost("the object changed while its shards were being read") from None
        try:
            # Resolving an in-doubt write can leave responses that were not asked for their shard.
            is_final = again.decided and not again.dead
            return _decode_inline_shards(again, skip_read_repair, is_final=is_final)
        except NotEnoughShards as error:
            raise QuorumLost(f"the object cannot be read now: {error}") from error


def _decode_inline_shards(
    found: LookupResult, read_repair: ReadRepair, *, is_final: bool = False
) -> bytes:
    """With `is_final`, a holder that sent neither a shard nor a read error has lost it, or found it corrupt."""
    record = found.record
    assert record is not None and record.inline
    if not record.size:
        return b""
    shard_at = found.view.shards[record.rotation]
    shards = {shard_at[slot]: data for slot, data in found.inline_shards().items()}
    good = frame.verify_frames(shards, data_id=record.parts[0].data_id, block=0)
    if len(good) < len(found.holders):
        for slot in found.holders:
            if shard_at[slot] not in good:
                read_repair(slot, "rotten" if shard_at[slot] in shards else "missing")
        read_errors = sum(
            entry.read_failed and entry.epoch == record.epoch
            for slot in found.holders
            for entry in found.responses[slot].entries
        )
        examined = len(found.holders) - read_errors if is_final else len(shards)
        check_recoverable(record, examined - len(good))
    return stripes.decode_single_stripe(good, record.size, record.k, record.n)


async def read_inline_range(
    cluster: Cluster,
    found: LookupResult,
    start: int,
    end: int,
    read_repair: ReadRepair,
    *,
    deadline: float,
) -> bytes:
    """Returns bytes [start, end) of an inline version from the data shards that hold them, which it verifies.

    Raises InlineShardUnavailable.
    """
    record, view = found.record, found.view
    assert record is not None
    shard_bytes, shard_at = -(-record.size // record.k), view.shards[record.rotation]
    rows = range(start // shard_bytes, -(-end // shard_bytes))
    slots = [shard_at.index(row) for row in rows]
    shards = found.inline_shards()  # older releases send them anyway
    if missing := [slot for slot in slots if slot not in shards]:
        shards |= await _fetch_shards(cluster, found, missing, deadline)
    frames = {shard_at[slot]: shards[slot] for slot in slots if slot in shards}
    good = frame.verify_frames(frames, data_id=record.parts[0].data_id, block=0)
    if len(good) < len(rows):
        for slot in slots:
            if slot in shards and shard_at[slot] not in good:
                read_repair(slot, "rotten" if shards[slot] else "missing")
        raise InlineShardUnavailable
    return b"".join(
        good[row][max(0, start - row * shard_bytes) : end - row * shard_bytes] for row in rows
    )


async def _fetch_shards(
    cluster: Cluster, found: LookupResult, slots: list[int], deadline: float
) -> dict[int, drive_ops.Shard]:
    """Returns the version's shards from the slots that respond in time. One that a drive has lost is empty."""
    view, record = found.view, found.record
    assert record is not None
    usable = cluster.online_slots(view) - cluster.slots_avoided_for_reads(view)
    if not (usable - (found.responses.keys() - found.holders)).issuperset(slots):
        return {}
    op = drive_ops.encode(drive_ops.Read(found.key, True))
    fan_out: FanOut[tuple[int, ...], tuple[bytes, ...] | bytes] = FanOut()
    for member in view.members:
        if own := tuple(slot for slot in member.slots if slot in slots):
            items = tuple((view.slot_ids[slot], op) for slot in own)
            fan_out.add(own, cluster.run_drive_ops(member, items, deadline=deadline))
    left_s = deadline - cluster.clock.monotonic()
    wait_s = min(left_s / 2, cluster.backpressure.extend(HEDGE_CEILING_S))
    await fan_out.wait_until(lambda: bool(fan_out.errors), wait_s)
    return {
        slot: entry.shard
        for own, response in fan_out.results.items()
        for slot, reply in zip(own, unpack_replies(response), strict=False)
        if isinstance(state := drive_ops.decode_reply(reply), drive_ops.KeyState)
        for entry in state.entries
        if entry.epoch == record.epoch and not entry.read_failed
    }
