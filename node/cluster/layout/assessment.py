"""Computes the capacity and tolerance of a layout, and the data that a change moves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from erasure.geometry import Geometry
from erasure.placement import pool_index_for_key
from erasure.survival import ClusterTolerance
from node.cluster.drives.format_file import DriveFormat, Pool
from node.cluster.drives.members import LayoutDrive, MemberState

_SAMPLED_KEYS = 2000  # estimates the share of moving keys to about one percent


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveFacts:
    """What an online drive reports. `capacity_bytes` is the space for shards, of which `stored_bytes` is in use."""

    capacity_bytes: int
    stored_bytes: int = 0
    is_rebuilding: bool = False


Facts = Mapping[str, DriveFacts]  # by id, of the online drives only


@dataclass(frozen=True, slots=True, kw_only=True)
class Assessment:
    """A layout once its change has ended. Sizes count object data, and vacant slots lower the tolerance."""

    codes: tuple[str, ...]
    sets: int
    usable_bytes: int
    stored_bytes: int
    tolerance: ClusterTolerance
    limiting_drive: LayoutDrive | None  # the first one to fill up


def assess(layout: DriveFormat, facts: Facts) -> Assessment:
    weights = layout.final_weights
    owners = [(pool, weight) for pool, weight in zip(layout.pools, weights, strict=True) if weight]
    # Keys cannot avoid the drive that fills first.
    limits = [
        (facts[d].capacity_bytes * pool.geometry.k * len(pool.sets) * sum(weights) // weight, d)
        for pool, weight in owners
        for d in pool.drive_ids
        if d in facts and layout.drives_by_id[d].state is not MemberState.LOST
    ]
    usable_bytes, limiting = min(limits, default=(0, ""))
    return Assessment(
        codes=tuple(dict.fromkeys(format_code(pool.geometry) for pool, _ in owners)),
        sets=sum(len(pool.sets) for pool, _ in owners),
        usable_bytes=usable_bytes,
        stored_bytes=measure_stored_bytes(layout, facts),
        tolerance=find_lowest_tolerance(layout, (pool for pool, _ in owners)),
        limiting_drive=layout.drives_by_id.get(limiting),
    )


def format_code(geometry: Geometry) -> str:
    return f"{geometry.k}+{geometry.m}"


def measure_slot_bytes(ids: Sequence[str], facts: Facts) -> int:
    """Returns what each drive of a set has to store."""
    return max((facts[d].stored_bytes for d in ids if d in facts), default=0)


def measure_slot_capacity(ids: Sequence[str], facts: Facts) -> int:
    return min((facts[d].capacity_bytes for d in ids if d in facts), default=0)


def measure_stored_bytes(layout: DriveFormat, facts: Facts) -> int:
    pools = (pool for number, pool in enumerate(layout.pools) if layout.may_hold_keys(number))
    return sum(p.geometry.k * measure_slot_bytes(ids, facts) for p in pools for ids in p.sets)


def find_lowest_tolerance(layout: DriveFormat, pools: Iterable[Pool]) -> ClusterTolerance:
    reads, writes = [], []
    for pool in pools:
        for ids in pool.sets:
            drives = (layout.drives_by_id[d] for d in ids)
            by_node = Counter(d.node for d in drives if d.state is not MemberState.LOST)
            reads.append(_count_dispensable(by_node, pool.geometry.k))
            writes.append(_count_dispensable(by_node, pool.geometry.write_quorum))
    return ClusterTolerance(
        read_nodes=min(nodes for nodes, _ in reads),
        read_drives=min(drives for _, drives in reads),
        write_nodes=min(nodes for nodes, _ in writes),
        write_drives=min(drives for _, drives in writes),
    )


def _count_dispensable(drives_by_node: Counter[str], needed: int) -> tuple[int, int]:
    """Returns how many nodes, or how many drives, may fail in the worst case."""
    surplus = max(drives_by_node.total() - needed, 0)
    counts = sorted(drives_by_node.values(), reverse=True)
    return sum(sum(counts[:end]) <= surplus for end in range(1, len(counts) + 1)), surplus


def estimate_bytes_to_move(before: DriveFormat, after: DriveFormat, facts: Facts) -> int:
    """Returns the size of the objects that change their set, plus that of the shards that spares must rebuild."""
    old, new, moved = before.final_weights, after.final_weights, 0
    if old != new and after.is_placement_changing:
        moved = sum(
            pool_index_for_key(b"", "", key, old) != pool_index_for_key(b"", "", key, new)
            for key in map(str, range(_SAMPLED_KEYS))
        )
    rebuilt_bytes = sum(
        measure_slot_bytes(ids, facts) * len(set(successors) - set(ids))
        for pool, changed in zip(before.pools, after.pools, strict=False)
        for ids, successors in zip(pool.sets, changed.sets, strict=True)
    )
    return measure_stored_bytes(before, facts) * moved // _SAMPLED_KEYS + rebuilt_bytes
