"""Reads small objects, whose shards are stored inline with their metadata and returned by the metadata lookup."""

from __future__ import annotations

from erasure import frame
from erasure.errors import NotEnoughShards
from node.base.errors import QuorumLost
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.shards import stripes
from node.cluster.shards.stripe_reader import ReadRepair, check_recoverable, skip_read_repair

GIVEN_UP_SHARD = b"the data was given up"  # see node.services.rebalance.unreadable_moves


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
