"""Refuses a write before any drive stores it, if too few drives could vote on it.

The remaining drives would otherwise keep it in doubt, and a request that failed would later take effect.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.base.errors import QuorumLost
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives


async def check_write_quorum(
    cluster: Cluster, view: SetView, keys: Sequence[bytes], deadline: float
) -> None:
    """Raises QuorumLost unless a majority of the drives can vote on all `keys`."""
    needed = view.n // 2 + 1
    if view.index in cluster.writable_sets or len(cluster.voting_slots(view)) >= needed:
        cluster.writable_sets.add(view.index)
        return
    able = cluster.reachability(view).slots
    if able >= needed:
        # Heartbeats lag behind a drive that has returned, and a replacement votes on the keys that it already has.
        reads = dict.fromkeys(range(view.n), [drive_ops.Read(key) for key in keys])  # noqa: RUF024
        replies = await run_ops_awaiting_slow_drives(cluster, view, reads, deadline=deadline)
        able = sum(
            all(isinstance(state, drive_ops.KeyState) for state in states)
            for states in replies.values()
        )
    if able < needed:
        raise QuorumLost(f"no write quorum: {able} of {view.n} drives available, {needed} needed")
