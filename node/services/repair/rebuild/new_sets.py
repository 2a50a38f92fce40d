"""Prepares the drives of new erasure sets, which are made from spares and therefore count as being rebuilt.

Such a set has never owned a key, so its drives lack only the bucket fences. Each is on a majority of every set that
owns keys. A later fence reaches the new set directly: the drives that were read here have seen the placement that
lists the new set, and refuse the fences of a node that does not know it (node.services.buckets.bucket_fences).

This node's layout may be outdated, and keys may be moving already. That is harmless: the drive had its slot before the
move began, so no predecessor has voted, and it is like any drive that has missed writes.
"""

from __future__ import annotations

from collections.abc import Collection

from node.base.errors import QuorumLost
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import find_voting_slots
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.services.repair.rebuild.fences import FENCE_PAGE, merge_fence_pages, store_fences


async def copy_fences_to_new_set(cluster: Cluster, view: SetView, targets: Collection[int]) -> None:
    """Reads all sets, because one that an older release has added lacks earlier fences. Raises Unavailable."""
    for source in cluster.views:
        slots = await find_voting_slots(cluster, source)
        after: str | None = ""
        while after is not None:
            # View 0 adopts nothing.
            ops = dict.fromkeys(slots, (drive_ops.AdoptView(0, after, FENCE_PAGE),))
            deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
            replies = await run_ops_awaiting_slow_drives(cluster, source, ops, deadline=deadline)
            pages = [page for (page,) in replies.values() if isinstance(page, drive_ops.FenceState)]
            if len(pages) < source.read_quorum:
                raise QuorumLost(
                    f"no read quorum in erasure set {source.index}: {len(pages)} of {source.n} "
                    f"drives responded, {source.read_quorum} needed"
                )
            fences, after = merge_fence_pages(pages, after)
            for begin in range(0, len(fences), FENCE_PAGE):
                await store_fences(cluster, view, targets, fences[begin : begin + FENCE_PAGE])
