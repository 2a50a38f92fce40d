"""Refuses a change of the code that an object would block until a drive is added (decision 0070)."""

from __future__ import annotations

from contextlib import suppress

from node.base.errors import ClientError, HoldfastError
from node.base.limits import REDUNDANCY_SCAN_PAGE
from node.base.model.quantities import format_size
from node.base.protocol import drive_ops
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.layout.assessment import Facts
from node.cluster.layout.blocked_steps import list_object_limits
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots

_SEARCH_S = 2.0  # an object that this misses is handled like one that is uploaded during the change


async def require_room_for_objects(cluster: Cluster, planned: ClusterLayout, facts: Facts) -> None:
    """Raises ClientError. Reads nothing unless a drive has less room than all objects of a set would need."""
    until, views = cluster.clock.monotonic() + _SEARCH_S, {v.index: v for v in cluster.views}
    for index, (limit_bytes, drive_id) in list_object_limits(planned, facts).items():
        size = await _find_largest_object(cluster, views[index], until) if index in views else 0
        if size > limit_bytes:
            drive = planned.drives_by_id[drive_id]
            raise ClientError(
                f"{drive} has no room to hold an object of {format_size(size)} in both the old and the new code: "
                f"delete objects, enlarge the drive, or first add another one to {drive.node} (`holdfast drive add`)"
            )


async def _find_largest_object(cluster: Cluster, view: SetView, until: float) -> int:
    slots, after, largest = sorted(cluster.voting_slots(view))[:1], b"", 0
    with suppress(HoldfastError):  # a change must also work while the set does not
        while slots and (now := cluster.clock.monotonic()) < until:
            ops = dict.fromkeys(slots, (drive_ops.ListEntries(after, REDUNDANCY_SCAN_PAGE),))
            replies = await run_ops_on_slots(cluster, view, ops, deadline=now + _SEARCH_S)
            page = next((reply for (reply,) in replies.values()), None)
            if not isinstance(page, drive_ops.CatalogPage) or not page.entries:
                break
            largest = max(largest, *(sum(size for _, size in e.data) for e in page.entries))
            after = page.entries[-1].key
    return largest * view.geometry.k
