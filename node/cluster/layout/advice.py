"""Tells the operator what the spares could achieve, and what is missing for full redundancy."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import astuple

from erasure.geometry import MAX_SET_DRIVES
from node.base.config.sizes import format_size
from node.base.errors import ClientError
from node.cluster.drives.format_file import DriveFormat
from node.cluster.layout.assessment import Assessment, Facts, assess
from node.cluster.layout.changes import set_code
from node.cluster.layout.spares import group_slots_by_node, measure_needed_capacity, use_spares

_AMPLE_TOLERANCE = 2  # beyond this many failures, capacity is worth more


def suggest_code(layout: DriveFormat, facts: Facts) -> Assessment | None:
    """Returns the best result of `layout set` that is safer or larger, and in no respect less safe."""
    if layout.is_placement_changing:
        return None
    best = now = assess(layout, facts)
    for n in range(2, min(len(layout.spares), MAX_SET_DRIVES) + 1):
        for m in range(1, n // 2 + 1):
            with suppress(ClientError):
                found = assess(set_code(layout, facts, n - m, m), facts)
                if not found.tolerance.is_less_than(now.tolerance):
                    best = max(best, found, key=_rank)
    return None if best is now else best


def _rank(each: Assessment) -> tuple[int, ...]:
    return *(min(count, _AMPLE_TOLERANCE) for count in astuple(each.tolerance)), each.usable_bytes


def list_missing_spares(
    layout: DriveFormat, facts: Facts, awaited: Collection[str] = ()
) -> list[str]:
    """Returns a sentence for each node's absent drives in a set, unless they are `awaited` or spares can take over."""
    absent = layout.slots_by_id.keys() - {*facts, *awaited}
    layout = use_spares(layout, facts, absent)
    found = []
    for ids, group in group_slots_by_node(layout, absent):
        if not any(d in facts for d in ids):
            continue  # no spare would help
        node = layout.drives_by_id[group[0]].node
        places = [f"on {node} (`holdfast drive add`)"] if node in layout.nodes else []
        if len(group) == sum(layout.drives_by_id[d].node == node for d in ids):
            places.append("on a node outside the erasure set (`holdfast node invite`)")
        spares = f"{len(group)} spare drives" if group[1:] else "a spare drive"
        if needed_bytes := measure_needed_capacity(ids, facts):
            spares += f" with room for {format_size(needed_bytes)}"
        found.append(
            f"rebuilding {', '.join(str(layout.drives_by_id[d]) for d in group)} needs {spares} "
            + " or ".join(places)
        )
    return found
