"""Verifies the shards of one version on their drives."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from erasure.frame import verify_frames
from node.base.limits import MIB, REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Part
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives

BATCH_BYTES = 8 * MIB  # a drive cannot read a whole large file within the timeout of one request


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
            good, damaged = await _verify_in_batches(cluster, found, part, trusted)
            intact &= good
            damaged_by_part.append(damaged)
    damaged = set.intersection(*damaged_by_part) if damaged_by_part else set()
    return intact, damaged | (found.responses.keys() - found.holders)


async def _verify_in_batches(
    cluster: Cluster, found: LookupResult, part: Part, trusted: frozenset[int]
) -> tuple[set[int], set[int]]:
    assert found.record is not None
    size = part.layout(found.record.k).shard_file_bytes
    unread = trusted if found.record.inline or size <= BATCH_BYTES else found.holders
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    intact, damaged = await verify_part(cluster, found, part, trusted=unread, deadline=deadline)
    blocks = dict.fromkeys((intact & unread) - trusted, 0)
    while blocks:
        scans = {
            slot: (drive_ops.ShardScan(part.data_id, size, block, BATCH_BYTES),)
            for slot, block in blocks.items()
        }
        deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
        replies = await run_ops_awaiting_slow_drives(cluster, found.view, scans, deadline=deadline)
        following = {
            slot: reply.next_block
            for slot, (reply,) in replies.items()
            if isinstance(reply, drive_ops.ShardScanProgress)
        }
        intact -= blocks.keys() - following.keys()
        damaged |= _find_damaged_slots(replies)
        blocks = {slot: block for slot, block in following.items() if block}
    return intact, damaged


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
    layout = part.layout(record.k)
    checks = {
        slot: (
            drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes, deep=slot not in trusted),
        )
        for slot in found.holders
    }
    answers = await run_ops_awaiting_slow_drives(cluster, view, checks, deadline=deadline)
    intact = {slot for slot, (reply,) in answers.items() if isinstance(reply, drive_ops.ByteCount)}
    return intact, _find_damaged_slots(answers)


def _find_damaged_slots(replies: Mapping[int, Sequence[drive_ops.Reply]]) -> set[int]:
    return {
        slot
        for slot, (reply,) in replies.items()
        if isinstance(reply, drive_ops.Failed)
        and reply.fault in (drive_ops.DriveFault.CORRUPT, drive_ops.DriveFault.NOT_FOUND)
    }
