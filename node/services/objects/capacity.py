"""Computes how much object data fits into the cluster, from values that the nodes add to their heartbeats.

Every drive of a set receives a shard of the same size, so the smallest and the fullest drive limit the set.
"""

from __future__ import annotations

from collections.abc import Mapping

from node.base.errors import Unavailable
from node.base.limits import MIB
from node.base.protocol.drive_ops import DriveHealthReport
from node.cluster.quorum.cluster import Cluster
from node.cluster.state.topology import Topology

# Heartbeat fields, without the drive reserve.
SMALLEST, LEAST_FREE = "smallest_drive_mib", "least_free_mib"
FIELDS = (SMALLEST, LEAST_FREE)


def list_fields(topology: Topology) -> set[str]:
    """Returns the heartbeat fields of this node."""
    pools = {erasure_set.pool for erasure_set, _ in topology.local_slots}
    return {name for pool in pools for name in _name_fields(topology, pool)}


def _name_fields(topology: Topology, pool: int) -> tuple[str, ...]:
    """With a stored layout, a node may have drives in several pools."""
    return tuple(f"{name}_{pool}" for name in FIELDS) if topology.has_layout and pool else FIELDS


def summarize_drives(
    topology: Topology, drives: Mapping[bytes, DriveHealthReport]
) -> dict[str, int]:
    """Returns the heartbeat values of a node with these drives, by id. Spare and lost drives limit nothing."""
    sizes: dict[str, list[int]] = {name: [] for name in list_fields(topology)}
    for erasure_set, position in topology.local_slots:
        slot = erasure_set.slots[position]
        if not slot.is_vacant and (drive := drives.get(slot.drive_id)):
            smallest, least_free = _name_fields(topology, erasure_set.pool)
            sizes[smallest].append(drive.total_bytes - drive.reserve_bytes)
            sizes[least_free].append(drive.free_bytes - drive.reserve_bytes)
    return {name: max(0, min(each, default=0)) // MIB for name, each in sizes.items()}


def read_capacity(cluster: Cluster) -> tuple[int, int]:
    """Returns the total and the free bytes for object data. An offline node counts as it last reported."""

    def read(node: str, name: str) -> int:
        if node == cluster.me:
            return cluster.membership.local_heartbeat_value(name)
        return cluster.membership.peer_heartbeat_value(node, name)

    total = free = 0
    for erasure_set in cluster.topology.sets:
        if not cluster.topology.shares[erasure_set.index]:
            continue  # its pool receives no new objects
        smallest, least_free = _name_fields(cluster.topology, erasure_set.pool)
        nodes = [node for node in erasure_set.nodes if read(node, smallest)]
        if not nodes:
            raise Unavailable("the nodes have not reported their capacity yet")
        total += erasure_set.geometry.k * min(read(node, smallest) for node in nodes)
        free += erasure_set.geometry.k * min(read(node, least_free) for node in nodes)
    return total * MIB, free * MIB
