"""Computes how much object data fits into the cluster, from values that the nodes add to their heartbeats.

Every drive of a set receives a shard of the same size, so the smallest and the fullest drive limit the set. With a
stored layout, sets share drives, so each node reports the object data at which its first drive is full.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from node.base.errors import Unavailable
from node.base.limits import MIB
from node.base.protocol.drive_ops import DriveHealthReport
from node.cluster.quorum.cluster import Cluster
from node.cluster.state.topology import Topology

# Heartbeat fields, without the drive reserve.
SMALLEST, LEAST_FREE = "smallest_drive_mib", "least_free_mib"
TOTAL_DATA, FREE_DATA = "total_data_mib", "free_data_mib"  # with a stored layout


def list_fields(topology: Topology) -> tuple[str, str]:
    """Returns the heartbeat fields for the total and the free space."""
    return (TOTAL_DATA, FREE_DATA) if topology.has_layout else (SMALLEST, LEAST_FREE)


def measure_drive_loads(topology: Topology) -> dict[tuple[str, int], float]:
    """Returns the bytes that drives store per byte of new objects, by node and number. Omits those that get none."""
    loads = defaultdict[tuple[str, int], float](float)
    for each in topology.sets:
        for slot in each.slots:
            if topology.shares[each.index] and not slot.is_vacant:
                loads[slot.node, slot.drive] += topology.shares[each.index] / each.geometry.k
    return dict(loads)


def summarize_drives(
    topology: Topology, drives: Mapping[bytes, DriveHealthReport]
) -> dict[str, int]:
    """Returns the heartbeat values of a node with these drives, by id. Spare and lost drives limit nothing."""
    loads, totals, frees = measure_drive_loads(topology), [], []
    for erasure_set, position in topology.local_slots:
        slot = erasure_set.slots[position]
        load = loads.get((slot.node, slot.drive)) if topology.has_layout else 1
        if load and (drive := drives.get(slot.drive_id)):
            totals.append(round((drive.total_bytes - drive.reserve_bytes) / load))
            frees.append(round((drive.free_bytes - drive.reserve_bytes) / load))
    sizes = zip(list_fields(topology), (totals, frees), strict=True)
    return {name: max(0, min(each, default=0)) // MIB for name, each in sizes}


def read_capacity(cluster: Cluster) -> tuple[int, int]:
    """Returns the total and the free bytes for object data. An offline node counts as it last reported."""
    topology = cluster.topology

    def read(node: str, name: str) -> int:
        if node == cluster.me:
            return cluster.membership.local_heartbeat_value(name)
        return cluster.membership.peer_heartbeat_value(node, name)

    def read_least(nodes: Iterable[str]) -> tuple[int, int]:
        total, free = list_fields(topology)
        if not (known := [node for node in nodes if read(node, total)]):
            raise Unavailable("the nodes have not reported their capacity yet")
        return min(read(n, total) for n in known) * MIB, min(read(n, free) for n in known) * MIB

    if topology.has_layout:
        return read_least({node for node, _ in measure_drive_loads(topology)})
    sets = [(s.geometry.k, *read_least(s.nodes)) for s in topology.sets if topology.shares[s.index]]
    return sum(k * total for k, total, _ in sets), sum(k * free for k, _, free in sets)
