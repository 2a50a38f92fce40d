"""The elementary edits of a stored layout's erasure sets, as pure functions."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b

from msgspec.structs import replace

from erasure.key_ranges import transfer_share
from erasure.planning.model import Plan, PlannedSet
from node.cluster.drives.format_file import ID_BYTES, ClusterLayout
from node.cluster.drives.layout_sets import LayoutSet, Slot, find_node_starts


def put_set(layout: ClusterLayout, changed: LayoutSet) -> ClusterLayout:
    sets = tuple({**layout.sets_by_index, changed.index: changed}.values())
    return replace(layout, sets=sets, next_set=max(layout.next_set, changed.index + 1))


def add_sets(layout: ClusterLayout, planned: Iterable[PlannedSet]) -> ClusterLayout:
    """Adds sets without keys. It begins a placement, because a node that does not know them must not fence buckets."""
    assert layout.former_ranges is None
    order, by_id = list(layout.nodes_by_id), layout.drives_by_id
    for each in planned:
        drives = sorted(each.drives, key=lambda d: (order.index(by_id[d].node), by_id[d].number))
        new = LayoutSet(
            index=layout.next_set,
            parity=each.parity,
            slots=tuple(_new_slot(layout, layout.next_set, drive) for drive in drives),
            starts=find_node_starts([by_id[drive].node for drive in drives]),
            is_new=True,
        )
        layout = put_set(layout, new)
    return replace(layout, placement=layout.placement + 1)


def drop_sets(layout: ClusterLayout, indexes: Collection[int]) -> ClusterLayout:
    """Removes sets that hold no keys. Their drives then delete the slots."""
    assert not any(each.index in indexes for each in layout.sets_with_keys)
    return replace(layout, sets=tuple(each for each in layout.sets if each.index not in indexes))


def begin_step(layout: ClusterLayout, moves: Mapping[tuple[int, int], int]) -> ClusterLayout:
    """Begins to move a share between each source and target. Listings require that no set is both."""
    assert layout.former_ranges is None
    assert {source for source, _ in moves}.isdisjoint(target for _, target in moves)
    ranges = layout.ranges
    for (source, target), share in moves.items():
        ranges = transfer_share(ranges, source, target, share)
        layout = put_set(layout, replace(layout.sets_by_index[target], is_new=False))
    return replace(
        layout, placement=layout.placement + 1, ranges=ranges, former_ranges=layout.ranges
    )


def hand_over_slot(
    layout: ClusterLayout, slot_id: str, drive: str, *, is_top: bool = False
) -> ClusterLayout:
    """Replaces a slot with an empty one, which is rebuilt under a new view. `is_top` is only for a new drive."""
    old, position = layout.places_by_slot[slot_id]
    assert drive not in old.drives or drive == old.drives[position] or old.is_mirror
    slot = _new_slot(layout, old.index, drive)
    slots = list(old.slots)
    slots[position] = replace(slot, id=drive) if is_top else slot
    superseded = (*old.superseded, old.slots[position])
    new = replace(old, slots=tuple(slots), view=old.view + 1, superseded=superseded)

    def follow(plan: Plan) -> Plan:
        return merge_equal_sets(
            new.with_share(p.share) if p.shape == old.shape else p for p in plan
        )

    plan, undo_plan = follow(layout.plan), follow(layout.undo_plan)
    return replace(put_set(layout, new), plan=plan, undo_plan=undo_plan)


def set_plan(layout: ClusterLayout, plan: Plan) -> ClusterLayout:
    """Sets the goal of the following steps (node.cluster.layout.steps)."""
    plan, before = merge_equal_sets(plan), merge_equal_sets(layout.final_plan)
    if {p.shape: p.share for p in plan} == {p.shape: p.share for p in before}:
        return layout
    return replace(layout, plan=plan, undo_plan=layout.undo_plan or before)


def merge_equal_sets(sets: Iterable[PlannedSet]) -> Plan:
    merged: dict[object, PlannedSet] = {}
    for each in sets:
        known = merged.get(each.shape)
        merged[each.shape] = dataclasses.replace(
            each, share=each.share + (known.share if known else 0)
        )
    return tuple(merged.values())


def _new_slot(layout: ClusterLayout, index: int, drive: str) -> Slot:
    since = layout.revision + 1
    digest = blake2b(f"{drive}/{index}/{since}".encode(), digest_size=ID_BYTES)
    return Slot(id=digest.hexdigest(), drive=drive, since=since)
