"""Chooses the spares that take over the slots of lost and failed drives.

A set keeps equally many slots on each of its nodes, and so its tolerance. A single slot therefore stays on its node,
and all slots of a node go together to one that has none in the set.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import groupby

from node.cluster.drives.format_file import DriveFormat
from node.cluster.drives.layout_edits import drop_drives, hand_over_slots
from node.cluster.drives.members import MemberState
from node.cluster.layout.assessment import Facts, measure_slot_bytes, measure_slot_capacity
from node.cluster.layout.new_sets import group_spares_by_node

MAX_FILL = 0.85  # of a spare that is smaller than the drives of the set
_SAME_SIZE = 0.98  # drives of one nominal size differ by less


def list_vacant_slots(layout: DriveFormat) -> list[str]:
    """Returns the ids of the lost drives in sets that hold keys."""
    return [
        drive_id
        for drive_id, (pool, _, _) in layout.slots_by_id.items()
        if layout.drives_by_id[drive_id].state is MemberState.LOST and layout.may_hold_keys(pool)
    ]


def use_spares(layout: DriveFormat, facts: Facts, failed: Collection[str] = ()) -> DriveFormat:
    """Gives the vacant slots, and those of the `failed` drives, to the spares that fit.

    A failed drive stays in the layout as lost, so that the operator learns of it.
    """
    vacant = list_vacant_slots(layout)
    for ids, group in list(group_slots_by_node(layout, {*vacant, *failed})):
        # An earlier group may have changed the set.
        pool, row, _ = layout.slots_by_id[group[0]]
        nodes = [layout.drives_by_id[d].node for d in layout.pools[pool].sets[row]]
        layout = hand_over_slots(layout, _choose_successors(layout, facts, ids, nodes, group))
    for drive in (layout.drives_by_id[d] for d in vacant if d not in layout.slots_by_id):
        if len(layout.drives_of(drive.node)) > 1:  # a node is known by its drives
            layout = drop_drives(layout, [drive.id])
    return layout


def group_slots_by_node(
    layout: DriveFormat, wanted: Collection[str]
) -> Iterator[tuple[Sequence[str], list[str]]]:
    """Yields each set that holds keys with its `wanted` drives on one node. The weakest sets come first."""
    pools = (pool for number, pool in enumerate(layout.pools) if layout.may_hold_keys(number))
    sets = [(p.parity - sum(d in wanted for d in ids), ids) for p in pools for ids in p.sets]
    for _, ids in sorted(sets):
        chosen = (d for d in ids if d in wanted)
        for _, group in groupby(chosen, key=lambda d: layout.drives_by_id[d].node):
            yield ids, list(group)


def measure_needed_capacity(ids: Sequence[str], facts: Facts) -> int:
    """Returns the least capacity of a spare for a set."""
    like_others = measure_slot_capacity(ids, facts) * _SAME_SIZE
    stored_bytes = measure_slot_bytes(ids, facts)
    return max(int(min(stored_bytes / MAX_FILL, like_others)), stored_bytes)


def _choose_successors(
    layout: DriveFormat, facts: Facts, ids: Sequence[str], nodes: list[str], group: list[str]
) -> dict[str, str]:
    if not any(d in facts for d in ids if d not in group):
        return {}  # the size is unknown, and nothing could be rebuilt yet
    needed = measure_needed_capacity(ids, facts)
    ample = measure_slot_capacity(ids, facts) * _SAME_SIZE

    def rank(spare: str) -> tuple[bool, float]:
        """Prefers the smallest spare that costs the set no capacity."""
        capacity = facts[spare].capacity_bytes
        return capacity < ample, abs(capacity - ample)

    fitting = {
        node: sorted((d for d in spares if facts[d].capacity_bytes >= needed), key=rank)
        for node, spares in group_spares_by_node(layout, facts).items()
    }
    home = layout.nodes_by_id[layout.drives_by_id[group[0]].node]
    chosen = fitting.get(home.id, [])
    if len(chosen) < len(group) == nodes.count(home.id):
        others = [
            (layout.nodes_by_id[node].site != home.site, rank(spares[len(group) - 1]), spares)
            for node, spares in fitting.items()
            if node not in nodes and len(spares) >= len(group)
        ]
        if others:
            chosen = min(others)[2]
    return dict(zip(group, chosen, strict=False))
