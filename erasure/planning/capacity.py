"""Computes the object data that drives can hold."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS
from erasure.planning.model import Drive, Limits, Plan


def measure_loads(plan: Plan) -> dict[str, float]:
    """Returns the bytes that each drive stores per byte of object data."""
    # Shares are added as integers, so that splitting a set does not change a load by a rounding error.
    shares: dict[tuple[str, int], int] = defaultdict(int)
    for each in plan:
        k = each.geometry.k
        for drive in each.drives:
            shares[drive, k] += each.share
    loads: dict[str, float] = defaultdict(float)
    for (drive, k), share in shares.items():
        loads[drive] += share / POINTS / k
    return dict(loads)


def measure_capacity(drives: Sequence[Drive], plan: Plan) -> int:
    """Returns the object data at which the first drive is full."""
    loads = measure_loads(plan)
    return int(min(d.capacity_bytes / loads[d.id] for d in drives if d.id in loads))


def compute_capacity_bound(drives: Sequence[Drive], geometry: Geometry, limits: Limits) -> int:
    """Returns the capacity that no placement within `limits` exceeds, or 0 if there is no such placement."""
    low, high = 0, sum(drive.capacity_bytes for drive in drives)
    while low < high:
        shard_bytes = (low + high + 1) // 2
        if _measure_room(drives, limits, shard_bytes) >= geometry.n * shard_bytes:
            low = shard_bytes
        else:
            high = shard_bytes - 1
    return low * geometry.k


def _measure_room(drives: Sequence[Drive], limits: Limits, shard_bytes: int) -> int:
    """Returns the space within the limits, if one shard of every object takes `shard_bytes` in total."""
    nodes: dict[tuple[str, str], int] = defaultdict(int)
    for drive in drives:
        nodes[drive.site, drive.node] += min(drive.capacity_bytes, shard_bytes)
    sites: dict[str, int] = defaultdict(int)
    for (site, _), room in nodes.items():
        sites[site] += min(room, limits.per_node * shard_bytes)
    return sum(min(room, limits.per_site * shard_bytes) for room in sites.values())
