"""Has an erasure set adopt the view of a rebuild, and copies the fences that span keys (see `rebuilder`)."""

from __future__ import annotations

from collections.abc import Collection

from node.base.errors import QuorumLost
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.services.jobs.job import JobHandle
from node.services.repair.page_repair import rebuild_quorum_size

FENCE_PAGE = 500


async def adopt_view(
    cluster: Cluster, view: SetView, targets: Collection[int], *, after: str = "", limit: int = 0
) -> dict[int, drive_ops.FenceState]:
    """Returns the drives that adopted the view, each with a page of its bucket fences. Raises QuorumLost."""
    if not cluster.do_all_nodes_know_replacements():
        raise QuorumLost("an online node does not know of the drive replacement yet")
    ops = dict.fromkeys(range(view.n), (drive_ops.AdoptView(view.number, after, limit),))
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    responses = await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)
    adopted = {s: r for s, (r,) in responses.items() if isinstance(r, drive_ops.FenceState)}
    check_rebuild_quorum(cluster, view, adopted.keys(), targets)
    return adopted


def check_rebuild_quorum(
    cluster: Cluster, view: SetView, responders: Collection[int], targets: Collection[int]
) -> None:
    """Raises QuorumLost unless the responders know every key and fence that the lost drives at `targets` had.

    That takes W drives that are not being rebuilt themselves, or all such drives if there are fewer. A vacant slot
    counts like another replacement: it knows nothing, and accepts no older commit.
    """
    intact = set(view.occupied) - cluster.rebuilding_slots(view) - set(targets)
    quorum = rebuild_quorum_size(view)
    others = view.vacant.union(responders) - {min(targets)}
    for count, needed in ((len(others), quorum), (len(others & intact), min(quorum, len(intact)))):
        if count < needed:
            # With fewer than k drives left, a further replacement would give up data.
            is_readable = len(others & intact) >= view.geometry.k
            remedy = "; reconnect the missing drives, or replace failed ones" if is_readable else ""
            raise QuorumLost(
                f"no quorum for the rebuild: {count} drives responded, {needed} needed{remedy}"
            )


async def copy_bucket_fences(
    cluster: Cluster, view: SetView, targets: Collection[int], job: JobHandle
) -> bytes:
    """Gives `targets` the highest fence of every bucket, and returns the highest floor. Raises QuorumLost."""
    floor = ep.ZERO
    after: str | None = ""
    while after is not None:
        async with job.step():
            pages = await adopt_view(cluster, view, targets, after=after, limit=FENCE_PAGE)
            floor = max(floor, *(page.floor for page in pages.values()))
            fences, after = merge_fence_pages(pages.values(), after)
            for begin in range(0, len(fences), FENCE_PAGE):
                await store_fences(cluster, view, targets, fences[begin : begin + FENCE_PAGE])
    return floor


def merge_fence_pages(
    pages: Collection[drive_ops.FenceState], after: str
) -> tuple[list[drive_ops.BucketFence], str | None]:
    """Returns the fences after `after` as far as every page reaches, and that limit unless it is the end."""
    last = min((page.generations[-1][0] for page in pages if page.more), default=None)
    listed = set().union(*(page.generations for page in pages))
    highest = dict(sorted(listed))  # a bucket's highest generation comes last
    return [
        drive_ops.BucketFence(bucket, generation)
        for bucket, generation in highest.items()
        if bucket > after and (last is None or bucket <= last)
    ], last


async def store_fences(
    cluster: Cluster, view: SetView, targets: Collection[int], fences: list[drive_ops.BucketFence]
) -> None:
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    responses = await run_ops_awaiting_slow_drives(
        cluster, view, dict.fromkeys(targets, fences), deadline=deadline
    )
    if any(responses.get(slot) != [drive_ops.Done()] * len(fences) for slot in targets):
        raise QuorumLost("the replacement drive did not accept the bucket fences")
