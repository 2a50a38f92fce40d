"""Finds the transfers that turn the current sets into the planned ones."""

from __future__ import annotations

from itertools import product

from erasure.key_ranges import POINTS
from erasure.planning.model import Plan, PlannedSet, Transfer


def list_transfers(current: Plan, planned: Plan) -> list[Transfer]:
    """A planned set keeps the first current set of its shape. No set both gives and receives."""
    surplus, lack = [each.share for each in current], [each.share for each in planned]
    first = {each.shape: index for index, each in reversed(list(enumerate(current)))}
    for target, each in enumerate(planned):
        if (source := first.get(each.shape)) is not None:
            kept = min(surplus[source], lack[target])
            surplus[source] -= kept
            lack[target] -= kept
    pairs = product(range(len(current)), range(len(planned)))
    found = []
    for source, target in sorted(pairs, key=lambda p: measure_cost(current[p[0]], planned[p[1]])):
        if share := min(surplus[source], lack[target]):
            surplus[source] -= share
            lack[target] -= share
            found.append(Transfer(source=source, target=target, share=share))
    return found


def measure_cost(source: PlannedSet, target: PlannedSet) -> float:
    """Returns the bytes written per byte of a large object. With the same code, a drive in both keeps its shard."""
    kept = source.drives if source.geometry == target.geometry else ()
    return len(set(target.drives).difference(kept)) / target.geometry.k


def measure_movement(current: Plan, planned: Plan) -> float:
    """Returns the bytes written per stored byte of large objects."""
    return sum(
        each.share / POINTS * measure_cost(current[each.source], planned[each.target])
        for each in list_transfers(current, planned)
    )
