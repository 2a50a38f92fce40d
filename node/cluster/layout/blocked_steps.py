"""Lets a running step end although one of its drives has no room for an object (decision 0070).

A step cannot be reversed, and the object may be locked. So another drive takes the full one's slot, and is rebuilt. The
old slot is kept until then.
"""

from __future__ import annotations

from collections.abc import Mapping

from erasure.key_ranges import measure_moves
from node.base.config.drive_reserve import KEPT_FROM_MOVES
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_sets import LayoutSet, Slot
from node.cluster.drives.members import MemberState
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout.assessment import (
    DriveFacts,
    Facts,
    is_slot_complete,
    measure_committed_bytes,
    measure_intended_spread,
    measure_slot_bytes,
    measure_stored_bytes,
)
from node.cluster.layout.recovery import keeps_tolerance


def relieve_full_drive(
    layout: ClusterLayout, facts: Facts, refused: Mapping[int, int]
) -> ClusterLayout:
    """Hands over one slot, or returns `layout` itself. `refused` has, by target, the largest shard that is blocked."""
    for indexes in measure_moves(layout.former_ranges or layout.ranges, layout.ranges):
        source, target = (layout.sets_by_index[index] for index in indexes)
        # A target without parity cannot be rebuilt, but its drive gains room by leaving the source.
        chosen = target if target.parity else source
        if target.index not in refused or not _can_spare_a_slot(chosen, facts):
            continue
        shard_bytes = refused[target.index]
        needed_bytes = measure_slot_bytes(chosen, facts) + (shard_bytes if chosen is target else 0)
        for slot in chosen.slots:
            is_linked = slot.drive in source.drives and source.geometry == target.geometry
            is_full = _lacks_room(facts[slot.drive], 1 if is_linked else shard_bytes)
            is_blocking = is_full and slot.drive in target.drives
            if is_blocking and (heir := _choose_heir(layout, facts, slot, needed_bytes)):
                return hand_over_slot(layout, slot.id, heir)
    return layout


def list_object_limits(planned: ClusterLayout, facts: Facts) -> dict[int, tuple[int, str]]:
    """Returns, by set, the size above which an object would block the plan for good, and the drive that it blocks."""
    if len(planned.plan) != 1 or planned.former_ranges:
        return {}  # other drives can take over, or the change is already running
    (target,), found = planned.plan, {}
    active = {drive.id for drive in planned.drives if drive.state is MemberState.ACTIVE}
    final_bytes = measure_stored_bytes(planned, facts) / target.geometry.k
    for source in planned.sets_with_keys:
        if source.geometry == target.geometry or active - set(
            (target if target.parity else source).drives
        ):
            continue
        limits = []
        for drive in facts.keys() & source.drives & set(target.drives):
            room_bytes = _measure_room(facts[drive])
            if_first = room_bytes * target.geometry.k
            if_last = (room_bytes + facts[drive].stored_bytes - final_bytes) * source.geometry.k
            limits.append((int(max(if_first, if_last)), drive))
        if limits and min(limits)[0] < measure_slot_bytes(source, facts) * source.geometry.k:
            found[source.index] = min(limits)
    return found


def _measure_room(drive: DriveFacts) -> float:
    return drive.capacity_bytes - drive.stored_bytes + drive.reserve_bytes * (1 - KEPT_FROM_MOVES)


def _can_spare_a_slot(erasure_set: LayoutSet, facts: Facts) -> bool:
    is_complete = all(is_slot_complete(slot, facts) for slot in erasure_set.slots)
    return is_complete and bool(erasure_set.parity) and not erasure_set.superseded


def _lacks_room(drive: DriveFacts, size: int) -> bool:
    return drive.capacity_bytes <= drive.stored_bytes or _measure_room(drive) < size


def _choose_heir(layout: ClusterLayout, facts: Facts, slot: Slot, needed_bytes: int) -> str | None:
    """Returns the drive with the most room that keeps the tolerance."""
    old, _ = layout.places_by_slot[slot.id]
    stored, intended = measure_committed_bytes(layout, facts), measure_intended_spread(layout)
    # If not even a small shard fits, foreign files may have filled the drive for a moment. Then only a spare is used.
    needs_spare = _lacks_room(facts[slot.drive], 1)
    rooms = {
        drive.id: facts[drive.id].capacity_bytes - stored[drive.id]
        for drive in (layout.spares if needs_spare else layout.drives)
        if drive.state is MemberState.ACTIVE
        and drive.id in facts
        and drive.id not in old.drives
        and keeps_tolerance(layout, old, slot, drive.node, intended)
    }
    return max((d for d in rooms if rooms[d] > needed_bytes), key=rooms.__getitem__, default=None)
