"""Finds the erasure sets that have too few complete slots online to rebuild the others."""

from __future__ import annotations

from node.cluster.drives.format_file import ClusterLayout
from node.cluster.quorum.cluster import Cluster, SetView


def list_short_sets(cluster: Cluster, without: str = "") -> list[SetView]:
    """`without` is the id of a drive that does not count."""
    return [
        view
        for view in cluster.views
        if sum(view.slots[at].drive_id.hex() != without for at in cluster.voting_slots(view))
        < view.geometry.k
    ]


def is_drive_needed(cluster: Cluster, layout: ClusterLayout, drive_id: str) -> bool:
    """Returns whether a set in which the drive has a slot, even a superseded one, cannot be rebuilt without it."""
    former = {s.index for s in layout.sets if any(slot.drive == drive_id for slot in s.superseded)}
    return any(
        view.index in former or any(slot.drive_id.hex() == drive_id for slot in view.slots)
        for view in list_short_sets(cluster, drive_id)
    )
