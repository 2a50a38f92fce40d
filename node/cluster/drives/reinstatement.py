"""Gives a drive that was replaced, evicted or declared lost its slots back, as pure functions (decision 0069)."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from node.cluster.drives import layout_edits
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_sets import Slot
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.drives.set_edits import hand_over_slot, put_set

Place = tuple[int, int]  # the index of a set, and a position in it


@dataclass(frozen=True, slots=True, kw_only=True)
class ReturnedDrive:
    id: str
    node: str
    path: str
    places: Mapping[str, Place]  # of the slots whose data it holds, by id


def list_idle_slots(layout: ClusterLayout, drive: ReturnedDrive) -> dict[str, Place]:
    """Returns the drive's slots that do not serve, in the sets that hold keys and have no other slot on it."""
    known, sets = layout.drives_by_id.get(drive.id), {s.index: s for s in layout.sets_with_keys}
    if known is not None and known.state is MemberState.LOST:
        vacant = {slot.id for slot in layout.slots_by_drive.get(drive.id, ())}
    else:
        vacant = set()
    by_set = {
        index: slot_id
        for slot_id, (index, _) in drive.places.items()
        if index in sets and (slot_id in vacant or drive.id not in sets[index].drives)
    }
    return {slot_id: drive.places[slot_id] for slot_id in by_set.values()}


def reinstate(
    layout: ClusterLayout, drive: ReturnedDrive, needed: Collection[str]
) -> ClusterLayout:
    """Makes the `needed` idle slots serve. The drive's others, and the successors, stay as superseded slots."""
    known = layout.drives_by_id.get(drive.id)
    for slot_id, (index, position) in list_idle_slots(layout, drive).items():
        holder = layout.sets_by_index[index].slots[position]
        # A vacant slot that is not needed is rebuilt, because it may hold keys whose tombstones were collected.
        if slot_id in needed or holder.id == slot_id:
            layout = hand_over_slot(layout, holder.id, drive.id)
        changed = layout.sets_by_index[index]
        slots, kept = list(changed.slots), [s for s in changed.superseded if s.id != slot_id]
        if slot_id in needed:
            slots[position] = replace(slots[position], id=slot_id)
        else:
            kept.append(Slot(id=slot_id, drive=drive.id))
        layout = put_set(layout, replace(changed, slots=tuple(slots), superseded=tuple(kept)))
    layout = _drop_unplugged_successor(layout, drive)
    if known is None or known.node != drive.node:
        number = layout_edits.find_free_drive_number(layout, drive.node)
    else:
        number = known.number
    member = LayoutDrive(id=drive.id, node=drive.node, number=number, path=drive.path)
    return layout_edits.put_drive(
        layout, replace(member, is_evicted=drive.id not in layout.planned_drives)
    )


def _drop_unplugged_successor(layout: ClusterLayout, drive: ReturnedDrive) -> ClusterLayout:
    """It becomes a former drive, so its contents stay as they are."""
    used = layout.planned_drives.union(layout.slots_by_drive, *(p.drives for p in layout.undo_plan))
    at_path = {each.id for each in layout.drives_of(drive.node) if each.path == drive.path}
    return layout_edits.drop_drives(layout, at_path - used)
