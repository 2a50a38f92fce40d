"""Tells lost shard files from slow drives after a read has failed. A stream reports both as missing frames."""

from __future__ import annotations

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.record import Part
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.slot_requests import run_ops_on_slots

_TIMEOUT_S = 1.0


async def find_lost_files(cluster: Cluster, found: LookupResult, part: Part) -> set[int]:
    """Returns the slots that still have the version, but its file of this part truncated or not at all."""
    record = found.record
    assert record is not None
    size = part.layout(record.k).shard_file_bytes
    ops = (drive_ops.ShardCheck(part.data_id, size), drive_ops.Read(found.key))
    replies = await run_ops_on_slots(
        cluster,
        found.view,
        dict.fromkeys(cluster.online_slots(found.view), ops),
        deadline=cluster.clock.monotonic() + _TIMEOUT_S,
    )
    return {
        slot
        for slot, (checked, state) in replies.items()
        if isinstance(checked, drive_ops.Failed)
        and checked.fault in (DriveFault.NOT_FOUND, DriveFault.CORRUPT)
        and isinstance(state, drive_ops.KeyState)
        and any(entry.epoch == record.epoch for entry in state.entries)
    }
