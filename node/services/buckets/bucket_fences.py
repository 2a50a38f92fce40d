"""Makes the drives refuse writes to a bucket up to a generation (decision 0009)."""

from __future__ import annotations

import asyncio

from node.base.errors import QuorumLost
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import LAYOUT_WAIT_S, check_not_refused, retry_on_new_placement
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.buckets.listing import Slots

_NEW_SET_RETRY_S = 0.25


async def fence_bucket_writes(
    cluster: Cluster, name: str, generation: int, deadline: float
) -> Slots:
    """Fences a generation on enough drives of every set that it cannot reach a quorum. Returns those slots."""
    op = drive_ops.BucketFence(name, generation)

    async def attempt() -> Slots:
        owning, coming = cluster.views, cluster.coming_views
        slots = await asyncio.gather(*(_fence_set(cluster, v, op, deadline) for v in owning))
        # New sets come last, because a drive that is replaced there copies the fences of the others.
        slots += await asyncio.gather(*(_fence_new_set(cluster, v, op, deadline) for v in coming))
        return {view.index: done for view, done in zip(owning + coming, slots, strict=True)}

    return await retry_on_new_placement(cluster, attempt, deadline)


async def _fence_new_set(
    cluster: Cluster, view: SetView, op: drive_ops.BucketFence, deadline: float
) -> set[int]:
    """Retries for a while, because the set's nodes may not have learned of it yet."""
    until = min(deadline, cluster.clock.monotonic() + LAYOUT_WAIT_S)
    while any(each.index == view.index for each in cluster.topology.sets):
        try:
            return await _fence_set(cluster, view, op, deadline)
        except QuorumLost:
            if cluster.clock.monotonic() >= until:
                raise
        await cluster.clock.sleep(_NEW_SET_RETRY_S)
    return set()  # the change was cancelled


async def _fence_set(
    cluster: Cluster, view: SetView, op: drive_ops.BucketFence, deadline: float
) -> set[int]:
    ops = dict.fromkeys(range(view.n), (op,))
    replies = await run_ops_on_slots(cluster, view, ops, deadline=deadline)
    check_not_refused(reply for (reply,) in replies.values())
    done = {slot for slot, (reply,) in replies.items() if isinstance(reply, drive_ops.Done)}
    if len(done) < view.n // 2 + 1:
        raise QuorumLost(
            f"no quorum to fence the bucket: {len(done)} of {view.n} drives confirmed, "
            f"{view.n // 2 + 1} needed"
        )
    return done
