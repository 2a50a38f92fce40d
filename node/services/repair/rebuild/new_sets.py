"""Prepares the slots of new erasure sets. A drive creates every slot as one that is being rebuilt.

Such a set has never owned a key, so its slots lack only the bucket fences. Each is on a majority of every set that
owns keys. A later fence reaches the new set directly: the drives that were read here have seen the placement that
lists the new set, and refuse the fences of a node that does not know it (node.services.buckets.bucket_fences).

This node's layout may be outdated, and keys may be moving already. That is harmless: the slot was listed while its set
was new, so no predecessor has voted, and it is like any slot that has missed writes. A later replacement has another
id, which no layout lists in a new set, so it always gets a full rebuild.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping

from node.base.errors import HoldfastError, QuorumLost
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import find_voting_slots
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.services.repair.rebuild.fences import FENCE_PAGE, merge_fence_pages, store_fences

_MAX_REMEMBERED_FENCES = 100_000


async def copy_fences_to_new_sets(
    cluster: Cluster, targets: Mapping[SetView, Collection[int]]
) -> dict[SetView, str]:
    """Reads the fences once for all `targets`. Returns the sets that did not get them all, with the reason."""
    problems: dict[SetView, str] = {}

    async def store(view: SetView, fences: list[drive_ops.BucketFence]) -> None:
        try:
            await store_fences(cluster, view, targets[view], fences)
        except HoldfastError as error:
            problems[view] = str(error)

    stored: set[drive_ops.BucketFence] = set()  # most sets have the same fences
    try:
        async for page in _read_fences(cluster):
            if fences := [fence for fence in page if fence not in stored]:
                await asyncio.gather(*(store(v, fences) for v in targets if v not in problems))
            if len(stored) < _MAX_REMEMBERED_FENCES:
                stored.update(fences)
    except HoldfastError as error:
        return dict.fromkeys(targets, str(error))
    return problems


async def _read_fences(cluster: Cluster) -> AsyncIterator[list[drive_ops.BucketFence]]:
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
                yield fences[begin : begin + FENCE_PAGE]
