"""Tells a document whose data is lost from one whose drives are only offline."""

from __future__ import annotations

from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.slot_requests import run_ops_on_slots


async def has_too_few_shards(cluster: Cluster, found: LookupResult, deadline: float) -> bool:
    """Returns whether the version would stay unreadable even if every offline drive of the layout returned."""
    view, record = found.view, found.record
    assert record is not None
    ops = dict.fromkeys(view.occupied, (drive_ops.Read(found.key, True),))
    replies = await run_ops_on_slots(
        cluster, view, ops, deadline=deadline, without=cluster.is_unresponsive
    )
    # A drive that waits for its rollback check replies like a replacement, but is not online.
    replacements = cluster.rebuilding_slots(view) & cluster.online_slots(view)
    possible, is_committed = set(view.occupied), False
    for slot, (reply,) in replies.items():
        if isinstance(reply, drive_ops.KeyState):
            if any(entry.decided and entry.epoch > record.epoch for entry in reply.entries):
                return False  # overwritten meanwhile
            entries = [entry for entry in reply.entries if entry.epoch == record.epoch]
            is_committed |= any(entry.decided for entry in entries)
            if not any(entry.shard or entry.read_failed for entry in entries):
                possible.remove(slot)
        elif (
            slot in replacements
            and isinstance(reply, drive_ops.Failed)
            and reply.fault == drive_ops.DriveFault.REBUILDING
        ):
            possible.remove(slot)
    return is_committed and len(possible) < record.k
