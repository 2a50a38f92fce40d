"""Restores the redundancy that lost and failed drives held, on the free space of the others."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from erasure.planning.capacity import measure_loads
from erasure.planning.spread import Spread
from node.base.errors import ClientError
from node.base.model.quantities import format_size
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import put_drive
from node.cluster.drives.layout_sets import LayoutSet, Slot
from node.cluster.drives.members import MemberState
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout.assessment import (
    Facts,
    is_slot_complete,
    measure_committed_bytes,
    measure_intended_spread,
    measure_set_spread,
    measure_slot_bytes,
    measure_stored_bytes,
)
from node.cluster.layout.move_steps import list_targets
from node.cluster.layout.planning import plan_shrinking

MAX_FILL = 0.85
_SAME_SIZE = 0.98  # drives of one nominal size differ by less


def list_lost_drives(layout: ClusterLayout) -> set[str]:
    return {drive.id for drive in layout.drives if drive.state is MemberState.LOST}


def list_absent_slots(layout: ClusterLayout, failed: Collection[str] = ()) -> list[Slot]:
    """Returns the slots with keys that are on lost or `failed` drives. Those of the weakest sets come first."""
    absent = list_lost_drives(layout).union(failed)
    sets = sorted(layout.sets_with_keys, key=lambda s: s.parity - len(absent & set(s.drives)))
    return [slot for each in sets for slot in each.slots if slot.drive in absent]


def list_lost_target_slots(layout: ClusterLayout) -> list[Slot]:
    """Returns the slots on lost drives that can keep the running step from ending."""
    targets = list_targets(layout)
    return [s for s in list_absent_slots(layout) if layout.places_by_slot[s.id][0].index in targets]


def has_write_quorum(layout: ClusterLayout, facts: Facts, erasure_set: LayoutSet) -> bool:
    online = (facts.keys() & erasure_set.drives) - list_lost_drives(layout)
    return sum(d in online for d in erasure_set.drives) >= erasure_set.geometry.write_quorum


def can_rebuild(layout: ClusterLayout, facts: Facts, erasure_set: LayoutSet) -> bool:
    lost = list_lost_drives(layout)
    complete = (s.drive not in lost and is_slot_complete(s, facts) for s in erasure_set.slots)
    return sum(complete) >= erasure_set.geometry.k


def list_needed_drives(layout: ClusterLayout, facts: Facts) -> set[str]:
    """Returns the absent drives of the sets that the online ones cannot rebuild."""
    short = (each for each in layout.sets_with_keys if not can_rebuild(layout, facts, each))
    return {drive for each in short for drive in each.drives} - facts.keys()


def recover(layout: ClusterLayout, facts: Facts, failed: Collection[str] = ()) -> ClusterLayout:
    """Rebuilds the slots that fit on another drive, and plans to move the keys of the others if they fit."""
    failed = set(failed) - list_needed_drives(layout, facts)
    layout = hand_over_slots(layout, facts, list_absent_slots(layout, failed))
    is_needed = layout.planned_drives & list_lost_drives(layout).union(failed)
    if is_needed and all(has_write_quorum(layout, facts, each) for each in layout.sets_with_keys):
        with suppress(ClientError):  # node.cluster.layout.advice reports what is missing
            planned = plan_shrinking(layout, facts, failed, max_fill=MAX_FILL)
            # Without an operator's change, there is nothing to cancel.
            return _mark_evicted(replace(planned, undo_plan=layout.undo_plan), is_needed)
    return layout


def hand_over_slots(
    layout: ClusterLayout, facts: Facts, slots: list[Slot], *, may_weaken: bool = False
) -> ClusterLayout:
    """Gives each slot to the emptiest drive that has room and, unless it `may_weaken`, keeps the tolerance."""
    stored, loads = measure_committed_bytes(layout, facts), measure_loads(layout.current_plan)
    intended, absent = measure_intended_spread(layout), {slot.drive for slot in slots}
    active = [
        drive.id
        for drive in layout.drives
        if drive.state is MemberState.ACTIVE and drive.id in facts and drive.id not in absent
    ]
    for slot in slots:
        old, _ = layout.places_by_slot[slot.id]
        peers = facts.keys() & set(old.drives) - absent
        if not (peers and can_rebuild(layout, facts, old)):
            continue  # the slot's own drive may yet return
        size = measure_slot_bytes(old, facts)
        load = measure_loads((old.with_share(layout.shares.get(old.index, 0)),))[slot.drive]
        # An empty drive may become as full as the set's others, like a replacement.
        peer_fill = max(facts[d].stored_bytes / max(facts[d].capacity_bytes, 1) for d in peers)
        choices = []
        for number, drive in enumerate(active):
            capacity, is_spare = facts[drive].capacity_bytes, drive not in layout.slots_by_drive
            is_spare = is_spare or all(
                s.since > layout.revision for s in layout.slots_by_drive[drive]
            )
            fill = min(max(MAX_FILL, peer_fill / _SAME_SIZE), 1) if is_spare else MAX_FILL
            if drive not in old.drives and stored[drive] + size < capacity * fill:
                is_weaker = not keeps_tolerance(
                    layout, old, slot, layout.drives_by_id[drive].node, intended
                )
                if may_weaken or not is_weaker:
                    choices.append((is_weaker, (loads.get(drive, 0) + load) / capacity, number))
        if choices:
            drive = active[min(choices)[2]]
            stored[drive] += size
            loads[drive] = loads.get(drive, 0) + load
            layout = _mark_evicted(hand_over_slot(layout, slot.id, drive), [slot.drive])
    return layout


def rebuild_mirrors_on_survivors(layout: ClusterLayout, facts: Facts) -> ClusterLayout:
    """Gives the lost slot of each mirror to its other drive, which restores the write quorum that a move needs.

    That adds no risk, because every object depends on that drive already. Raises ClientError if it has no room.
    """
    # All objects count, because a running step may still be filling the mirror.
    needed_bytes = int(2 * measure_stored_bytes(layout, facts) / MAX_FILL)
    for slot in list_absent_slots(layout):
        old, position = layout.places_by_slot[slot.id]
        if not old.is_mirror or (survivor := old.drives[1 - position]) not in facts:
            continue
        if needed_bytes > facts[survivor].capacity_bytes:
            raise ClientError(
                f"objects can leave a mirror only once it is rebuilt, and {layout.drives_by_id[survivor]} has "
                f"no room for a second copy. Add any drive with room for {format_size(needed_bytes // 2)} "
                "(`holdfast drive add PATH --wait`), and repeat this command. You can then remove that drive again"
            )
        # A cancellation must not make such a mirror the goal.
        layout = replace(hand_over_slot(layout, slot.id, survivor), undo_plan=())
    return layout


def keeps_tolerance(
    layout: ClusterLayout, old: LayoutSet, slot: Slot, node: str, intended: Spread
) -> bool:
    """Returns whether the cluster is as safe with the slot on `node`, which must have a drive."""
    others = [drive for drive in old.drives if drive != slot.drive]
    spread = measure_set_spread(layout, old.geometry, [*others, layout.drives_of(node)[0].id])
    was = measure_set_spread(layout, old.geometry, old.drives)
    # A set that survives no node must not depend on more of them.
    is_near = was.read_nodes or any(layout.drives_by_id[d].node == node for d in old.drives)
    return bool(is_near) and spread.covers(Spread(*map(min, was, intended, strict=False)))


def _mark_evicted(layout: ClusterLayout, drives: Collection[str]) -> ClusterLayout:
    for drive in drives:
        layout = put_drive(layout, replace(layout.drives_by_id[drive], is_evicted=True))
    return layout
