"""Finds boundaries that divide a key space into ranges of similar size."""

from __future__ import annotations

from node.base.errors import QuorumLost
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots


async def find_range_end(
    cluster: Cluster, view: SetView, after: bytes, *, keys: int
) -> bytes | None:
    """Returns the catalog key about `keys` keys after `after` in a set, or None if fewer follow.

    One drive is asked, which may have missed writes. That only makes ranges uneven, provided that a handler lists
    its range itself and the last range has no end. Keys are spread evenly over the sets of a pool, so one set also
    gives boundaries for a whole bucket. Raises QuorumLost if no drive responds.
    """
    usable = cluster.online_slots(view) - cluster.rebuilding_slots(view)
    op = drive_ops.ListEntries(after, keys)
    for member in cluster.members_by_preference(view):
        for slot in (slot for slot in member.slots if slot in usable):
            deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
            replies = await run_ops_on_slots(cluster, view, {slot: (op,)}, deadline=deadline)
            if slot not in replies:
                break  # the node's other drives would not respond either
            if isinstance(page := replies[slot][0], drive_ops.CatalogPage):
                return page.entries[-1].key if page.more and page.entries else None
    raise QuorumLost(f"no drive of erasure set {view.index} responded")
