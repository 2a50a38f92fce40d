"""Verifies the shards of one version on their drives."""

from __future__ import annotations

from erasure.frame import verify_frames
from erasure.stripe import StripeLayout
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Part
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives


async def verify_version(
    cluster: Cluster, found: LookupResult, *, trusted: frozenset[int] = frozenset()
) -> tuple[set[int], set[int]]:
    """Returns the slots that have the record and every part intact, and those that are known to lack all parts.

    `found` was looked up on all drives, with its inline shards. A drive that did not respond is in neither set.
    The files of `trusted` slots are not read; only their size is checked.
    """
    assert found.record is not None
    intact, damaged_by_part = set(found.holders), []
    for part in found.record.parts:
        if part.size:
            deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
            good, damaged = await verify_part(
                cluster, found, part, trusted=trusted, deadline=deadline
            )
            intact &= good
            damaged_by_part.append(damaged)
    damaged = set.intersection(*damaged_by_part) if damaged_by_part else set()
    return intact, damaged | (found.responses.keys() - found.holders)


async def verify_part(
    cluster: Cluster,
    found: LookupResult,
    part: Part,
    *,
    trusted: frozenset[int] = frozenset(),
    deadline: float,
) -> tuple[set[int], set[int]]:
    """Returns the slots whose shard is intact, and those whose shard is damaged or missing."""
    record, view = found.record, found.view
    assert record is not None
    if record.inline:
        shard_of = {slot: view.shard_at(slot, record.rotation) for slot in found.holders}
        frames = {shard_of[slot]: data for slot, data in found.inline_shards().items()}
        good = verify_frames(frames, data_id=part.data_id, block=0)
        intact = {slot for slot, shard in shard_of.items() if shard in good}
        return intact, set(found.holders - intact)
    layout = StripeLayout(part.size, record.k, part.stripe_bytes)
    checks = {
        slot: (
            drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes, deep=slot not in trusted),
        )
        for slot in found.holders
    }
    answers = await run_ops_awaiting_slow_drives(cluster, view, checks, deadline=deadline)
    intact = {slot for slot, (reply,) in answers.items() if isinstance(reply, drive_ops.ByteCount)}
    damaged = {
        slot
        for slot, (reply,) in answers.items()
        if isinstance(reply, drive_ops.Failed)
        and reply.fault in (drive_ops.DriveFault.CORRUPT, drive_ops.DriveFault.NOT_FOUND)
    }
    return intact, damaged
