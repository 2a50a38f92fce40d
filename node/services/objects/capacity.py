"""Computes how much object data fits into the cluster, from values that the nodes add to their heartbeats.

Every drive of a set receives a shard of the same size, so the smallest and the fullest drive limit the set.
"""

from __future__ import annotations

from collections.abc import Iterable

from node.base.errors import Unavailable
from node.base.limits import MIB
from node.base.protocol.drive_ops import DriveHealthReport
from node.cluster.quorum.cluster import Cluster

# Heartbeat fields, without the drive reserve.
SMALLEST, LEAST_FREE = "smallest_drive_mib", "least_free_mib"
FIELDS = (SMALLEST, LEAST_FREE)


def summarize_drives(drives: Iterable[DriveHealthReport]) -> dict[str, int]:
    """Returns the heartbeat fields of a node with these drives."""
    spaces = [(d.total_bytes - d.reserve_bytes, d.free_bytes - d.reserve_bytes) for d in drives]
    return {
        name: max(0, min((space[at] for space in spaces), default=0)) // MIB
        for at, name in enumerate(FIELDS)
    }


def read_capacity(cluster: Cluster) -> tuple[int, int]:
    """Returns the total and the free bytes for object data. An offline node counts as it last reported."""

    def read(node: str, name: str) -> int:
        if node == cluster.me:
            return cluster.membership.local_heartbeat_value(name)
        return cluster.membership.peer_heartbeat_value(node, name)

    total = free = 0
    for erasure_set in cluster.topology.sets:
        if not cluster.topology.weights[erasure_set.pool]:
            continue  # its pool receives no new objects
        nodes = [node for node in erasure_set.nodes if read(node, SMALLEST)]
        if not nodes:
            raise Unavailable("the nodes have not reported their capacity yet")
        total += erasure_set.geometry.k * min(read(node, SMALLEST) for node in nodes)
        free += erasure_set.geometry.k * min(read(node, LEAST_FREE) for node in nodes)
    return total * MIB, free * MIB
