"""Finds the transfers that turn the current sets into the planned ones."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import chain

from erasure.key_ranges import POINTS
from erasure.planning.model import Plan, PlannedSet, Transfer


def list_transfers(current: Plan, planned: Plan) -> list[Transfer]:
    """A planned set keeps the first current set of its shape. No set both gives and receives.

    Sets with the most drives in common are paired first. That order does not depend on the shares, so after any part of
    the transfers has been made, the result is the remaining part.
    """
    surplus, lack = [each.share for each in current], [each.share for each in planned]
    first = {each.shape: index for index, each in reversed(list(enumerate(current)))}
    for target, each in enumerate(planned):
        if (source := first.get(each.shape)) is not None:
            kept = min(surplus[source], lack[target])
            surplus[source] -= kept
            lack[target] -= kept
    found = []
    for source, target in _list_pairs(current, planned, surplus, lack):
        if share := min(surplus[source], lack[target]):
            surplus[source] -= share
            lack[target] -= share
            found.append(Transfer(source=source, target=target, share=share))
    return found


def _list_pairs(
    current: Plan, planned: Plan, surplus: list[int], lack: list[int]
) -> Iterator[tuple[int, int]]:
    """Yields sources and targets, cheapest first. The caller lowers `surplus` and `lack` in between."""
    sources = [index for index, share in enumerate(surplus) if share]
    targets = [index for index, share in enumerate(lack) if share]
    targets_on: dict[tuple[int, int, str], list[int]] = defaultdict(list)
    for target in targets:
        each = planned[target]
        for drive in each.drives:
            targets_on[len(each.drives), each.parity, drive].append(target)
    overlaps = []
    for source in sources:
        each = current[source]
        common = Counter(
            chain(*(targets_on[len(each.drives), each.parity, d] for d in each.drives))
        )
        overlaps += [(-count, source, target) for target, count in common.items()]
    for _, source, target in sorted(overlaps):
        yield source, target
    for source in sources:
        while surplus[source] and targets:
            yield source, targets[-1]
            if not lack[targets[-1]]:
                targets.pop()


def measure_cost(source: PlannedSet, target: PlannedSet) -> float:
    """Returns the bytes written per byte of a large object. With the same code, a drive in both keeps its shard."""
    width = len(target.drives)
    kept = source.drives if (len(source.drives), source.parity) == (width, target.parity) else ()
    return len(set(target.drives).difference(kept)) / (width - target.parity)


def measure_movement(current: Plan, planned: Plan) -> float:
    """Returns the bytes written per stored byte of large objects."""
    return sum(
        each.share / POINTS * measure_cost(current[each.source], planned[each.target])
        for each in list_transfers(current, planned)
    )
