"""Chooses erasure sets and their shares."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS
from erasure.planning.capacity import measure_loads
from erasure.planning.model import Drive, Limits, Plan, PlannedSet


def plan_sets(
    drives: Sequence[Drive], geometry: Geometry, limits: Limits, current: Plan = ()
) -> Plan:
    """Returns distinct sets with nearly the capacity bound, which must be positive.

    `current` may have other codes and drives. It is returned if it is valid and no change is worthwhile. The result
    depends on the order of `drives`, but not on their ids.
    """
    by_id = {drive.id: drive for drive in drives}

    def measure(plan: Plan) -> float:
        return min(by_id[d].capacity_bytes / load for d, load in measure_loads(plan).items())

    plans = [_fill_sets(drives, geometry, limits, count) for count in range(1, len(drives) + 3)]
    if current and all(
        each.geometry == geometry
        and by_id.keys() >= set(each.drives)
        and _is_within([by_id[d] for d in each.drives], limits)
        for each in current
    ):
        plans.insert(0, current)
    best = max(map(measure, plans))
    return next(plan for plan in plans if measure(plan) >= 0.97 * best)


def _is_within(drives: Sequence[Drive], limits: Limits) -> bool:
    nodes, sites = Counter(d.node for d in drives), Counter(d.site for d in drives)
    return max(nodes.values()) <= limits.per_node and max(sites.values()) <= limits.per_site


def _fill_sets(drives: Sequence[Drive], geometry: Geometry, limits: Limits, count: int) -> Plan:
    slots: Counter[Drive] = Counter()
    shares: Counter[tuple[str, ...]] = Counter()
    for number in range(count):
        chosen: list[Drive] = []
        for drive in sorted(drives, key=lambda d: (slots[d] + 1) / d.capacity_bytes):
            if len(chosen) < geometry.n and _is_within([*chosen, drive], limits):
                chosen.append(drive)
        slots.update(chosen)
        shares[tuple(d.id for d in drives if d in chosen)] += (POINTS + number) // count
    return tuple(PlannedSet(drives=d, parity=geometry.m, share=s) for d, s in shares.items())
