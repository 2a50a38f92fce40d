"""Confirms that the vacant slots of an erasure set are still vacant, before background work disregards them."""

from __future__ import annotations

from node.base.errors import QuorumLost
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives

_READ_VIEW = drive_ops.AdoptView(0, limit=0)  # view 0 changes nothing


async def confirm_vacancies(cluster: Cluster, view: SetView, deadline: float) -> None:
    """Raises QuorumLost if a spare's rebuild may have begun, which a node that was frozen would not know.

    A rebuild first has W drives, or all remaining ones, adopt its view, so any read quorum shows it. One that begins
    later copies everything that the caller has seen so far.
    """
    if not view.vacant:
        return
    ops = dict.fromkeys(view.occupied, (_READ_VIEW,))
    replies = await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)
    views = [r.view for (r,) in replies.values() if isinstance(r, drive_ops.FenceState)]
    if len(views) < view.read_quorum:
        raise QuorumLost(
            f"no read quorum: {len(views)} of {view.n} drives responded, {view.read_quorum} needed"
        )
    if max(views) > view.number:
        raise QuorumLost(
            f"this node does not know of a replacement in erasure set {view.index} yet"
        )
