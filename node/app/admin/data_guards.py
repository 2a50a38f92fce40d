"""Refuses commands that would give up the only copy of some data, or that damaged drives block for good."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

from node.app.status.interfaces import NodeStatusSource
from node.base.errors import ClientError, Unavailable
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots

# A drive that has just started, or finished its rebuild, appears only in the next heartbeats.
_WAIT_S, _POLL_S = 3.0, 0.25
_BACKLOG_TIMEOUT_S = 1.0


async def require_data_elsewhere(cluster: Cluster, node: str, path: str | None = None) -> None:
    """Raises ClientError unless the other drives can rebuild a node's drive at `path`, or all its drives."""
    for view in cluster.views:
        if problem := await _describe_shortage(cluster, view, node, path):
            raise ClientError(problem)


async def wait_for_data_elsewhere(
    source: NodeStatusSource, node: str, path: str | None = None
) -> bool:
    """Returns whether `require_data_elsewhere` passes soon. It takes too long for a peer's request."""
    clock = source.core.clock
    until = clock.monotonic() + _WAIT_S
    while clock.monotonic() < until:
        with contextlib.suppress(ClientError, Unavailable):
            await require_data_elsewhere(source.require_engine().cluster, node, path)
            return True
        await clock.sleep(_POLL_S)
    return False


async def _describe_shortage(cluster: Cluster, view: SetView, node: str, path: str | None) -> str:
    leaving = {
        n for n, slot in enumerate(view.slots) if slot.node == node and path in (None, slot.path)
    }
    others = len(cluster.voting_slots(view) - leaving)
    if not leaving:
        return ""
    if others >= view.geometry.k:
        if not (keys := await _count_dependent_keys(cluster, view, leaving)):
            return ""
        return (
            f"{node}{path or ''} may hold the only copy of some data: the other drives have too few "
            f"shards of at least {keys:,} keys (see `holdfast heal unreadable`). Nothing was changed. "
            "Bring the drive back if you can. Otherwise repeat this with --force; after the rebuild, "
            "`holdfast drive salvage PATH --from OLD` restores what the old drive still has"
        )
    if not view.geometry.m:
        return (
            f"{path or node} is in an erasure set without parity, so there is nothing to rebuild "
            "it from. If it is not mounted, mount it. If it is damaged, stop the node and run "
            f"`holdfast drive salvage {view.slots[min(leaving)].path}`"
        )
    return (
        f"{node}{path or ''} may hold the only copy of some data: a rebuild needs {view.geometry.k} "
        f"of the other drives in erasure set {view.index} to be online and complete, and has {others}. "
        "Nothing was changed. Bring back the missing drives, or wait for their rebuild. If they "
        "are lost for good, `holdfast drive salvage --last-copy PATH` recovers a drive with a damaged "
        "catalog. Copy what is still readable; --force then gives up the rest"
    )


async def _count_dependent_keys(cluster: Cluster, view: SetView, leaving: set[int]) -> int:
    """Returns how many queued repairs need a shard from the `leaving` slots, as far as one drive knows."""
    others = cluster.voting_slots(view) - leaving
    ops = dict.fromkeys(others, (drive_ops.ReadBacklog(),))
    deadline = cluster.clock.monotonic() + _BACKLOG_TIMEOUT_S
    replies = await run_ops_on_slots(cluster, view, ops, deadline=deadline)
    # An entry may name a leaving slot only because it is offline, so that does not show that it lacks the shard.
    counts = (
        sum(
            group.count
            for group in reply.groups
            if len(others - set(group.missed)) < view.geometry.k
        )
        for (reply,) in replies.values()
        if isinstance(reply, drive_ops.BacklogSummary)
    )
    return max(counts, default=0)


def require_readable_catalogs(cluster: Cluster, damaged: Mapping[bytes, str]) -> None:
    """Raises ClientError if a set has no read quorum without the `damaged` drives, given as problems by drive id."""
    for view in cluster.views:
        slots = [slot for slot in view.slots if slot.drive_id in damaged]
        if view.n - len(slots) < view.read_quorum:
            raise ClientError(
                f"erasure set {view.index} cannot be scanned while {slots[0].node}{slots[0].path} "
                f"is damaged: {damaged[slots[0].drive_id]}"
            )
