"""The operator's changes of a layout, as pure edits that raise ClientError if a change does not fit.

A change only sets the goal, so it is accepted while another runs. It gives up no shard unless a drive is declared
lost. Planning is slow, so keep these functions off the event loop.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from erasure.errors import GeometryError
from erasure.geometry import MAX_SET_DRIVES, Geometry
from node.base.errors import ClientError
from node.base.model.quantities import format_size
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import drop_departed_members, put_node, set_drive_states
from node.cluster.drives.members import MemberState
from node.cluster.layout import move_steps, planning, recovery
from node.cluster.layout.assessment import (
    Facts,
    assess,
    format_code,
    is_slot_complete,
    measure_slot_bytes,
)


def use_new_drives(
    layout: ClusterLayout, facts: Facts, failed: Collection[str] = ()
) -> ClusterLayout:
    """Restores redundancy first, and then adds capacity. The controller applies this once new drives are online."""
    return planning.plan_growth(recovery.recover(layout, facts, failed), facts, failed)


def set_code(layout: ClusterLayout, facts: Facts, k: int, m: int) -> ClusterLayout:
    """Spreads the objects over all drives and as many nodes as possible, with this code."""
    geometry = _require_code(k, m)
    in_targets = recovery.list_lost_target_slots(layout)
    # Keys cannot leave such a set before it is rebuilt, so any drive will do.
    stuck = [
        slot
        for slot in recovery.list_absent_slots(layout)
        if slot in in_targets
        or not recovery.has_write_quorum(layout, facts, layout.places_by_slot[slot.id][0])
    ]
    layout = recovery.hand_over_slots(layout, facts, stuck, may_weaken=True)
    layout = planning.plan_code(layout, facts, geometry)
    if not m:
        layout = recovery.rebuild_mirrors_on_survivors(layout, facts)
    return _require_write_quorums(layout, facts)


def remove_drive(
    layout: ClusterLayout,
    facts: Facts,
    drive_id: str,
    *,
    lost: bool = False,
    force: bool = False,
    held: Collection[str] = (),
) -> ClusterLayout:
    """A drive in `held` is emptied, but stays in the layout as leaving."""
    if (drive := layout.drives_by_id.get(drive_id)) is None:
        return layout
    others = [d for d in layout.drives_of(drive.node) if d is not drive]
    if not lost and not any(d.state is MemberState.ACTIVE for d in others):
        remedy = f", or run `holdfast node remove {drive.node}`" if layout.nodes[1:] else ""
        raise ClientError(f"{drive} is the last drive of its node: add another one first{remedy}")
    return _remove_drives(layout, facts, {drive_id}, lost, force, held)


def remove_nodes(
    layout: ClusterLayout, facts: Facts, *nodes: str, lost: bool = False, force: bool = False
) -> ClusterLayout:
    if not (members := [node for node in nodes if node in layout.nodes]):
        return layout
    if not any(n.state is MemberState.ACTIVE and n.id not in members for n in layout.members):
        raise ClientError(f"{members[-1]} is the last node of the cluster")
    state = MemberState.LOST if lost else MemberState.LEAVING
    for node in members:
        layout = put_node(layout, replace(layout.nodes_by_id[node], state=state))
    return _remove_drives(
        layout, facts, {d.id for d in layout.drives if d.node in members}, lost, force
    )


def cancel(layout: ClusterLayout, facts: Facts) -> ClusterLayout:
    """Moves the keys back once the running step has ended. Leaving members stay, and added drives become spares."""
    drives = tuple(replace(drive, is_new=False) for drive in layout.drives)
    layout = replace(layout, drives=drives)
    if not layout.undo_plan:
        return layout
    for node in layout.members:
        if node.state is MemberState.LEAVING:
            layout = put_node(layout, replace(node, state=MemberState.ACTIVE))
    layout = replace(layout, plan=layout.undo_plan, undo_plan=())
    staying = {
        drive.id
        for drive in layout.drives
        if drive.state is MemberState.LEAVING
        or (drive.state is MemberState.DRAINED and drive.id in layout.planned_drives)
    }
    layout = set_drive_states(layout, staying, MemberState.ACTIVE)
    if planning.is_plan_outdated(layout):
        layout = replace(planning.plan_shrinking(layout, facts, may_weaken=True), undo_plan=())
    found = assess(layout, facts)
    if layout.plan != layout.current_plan and found.stored_bytes > found.usable_bytes:
        raise ClientError("the objects no longer fit the earlier layout: delete some first")
    return layout


def _require_code(k: int, m: int) -> Geometry:
    if k < 1 or k + m > MAX_SET_DRIVES:
        raise ClientError(
            f"{k}+{m} is not a valid code: it needs a data shard, and at most {MAX_SET_DRIVES} shards in all"
        )
    if m == 0 and k > 1:
        raise ClientError(f"{k}+0 would lose every object with any one drive: use a parity")
    try:
        return Geometry(k=k, n=k + m)
    except GeometryError as error:
        raise ClientError(f"{k}+{m} is not a valid code: {error}") from error


def _remove_drives(
    layout: ClusterLayout,
    facts: Facts,
    ids: set[str],
    lost: bool,
    force: bool,
    held: Collection[str] = (),
) -> ClusterLayout:
    return drop_departed_members(
        _give_up(layout, facts, ids, force) if lost else _evacuate(layout, facts, ids), held
    )


def _give_up(layout: ClusterLayout, facts: Facts, ids: set[str], force: bool) -> ClusterLayout:
    layout = set_drive_states(layout, ids, MemberState.LOST)
    lost, dead = recovery.list_lost_drives(layout), []
    for each in (s for s in layout.sets_with_keys if not ids.isdisjoint(s.drives)):
        kept = (slot for slot in each.slots if slot.drive not in lost)
        # Offline ones may return.
        left = sum(slot.drive not in facts or is_slot_complete(slot, facts) for slot in kept)
        if left < each.geometry.k and each.index in move_steps.list_targets(layout):
            dead.append(each.index)
        elif left < each.geometry.k:
            raise ClientError(
                f"an erasure set of {format_code(each.geometry)} would keep {left} of its complete drives, "
                "and nothing could rebuild its objects. Bring the drives back, or restore a backup"
            )
    if dead and not force:
        raise ClientError(
            "objects were moving to this hardware, and nothing could rebuild those that arrived. "
            "Bring it back, or add --force to give them up and serve the others again"
        )
    return recovery.recover(move_steps.abandon_step(layout, dead) if dead else layout, facts)


def _evacuate(layout: ClusterLayout, facts: Facts, ids: set[str]) -> ClusterLayout:
    ids = ids - recovery.list_lost_drives(layout)
    holders = {drive for each in layout.sets_with_keys for drive in each.drives}
    if offline := sorted(ids & holders - facts.keys()):
        raise ClientError(
            f"{layout.drives_by_id[offline[0]]} is not online: bring it back or, if it is gone for good, add --lost"
        )
    layout = set_drive_states(layout, ids, MemberState.LEAVING)
    if ids.isdisjoint(layout.planned_drives):
        return layout
    return _require_write_quorums(planning.plan_shrinking(layout, facts, may_weaken=True), facts)


def _require_write_quorums(layout: ClusterLayout, facts: Facts) -> ClusterLayout:
    stuck = [s for s in layout.sets_with_keys if not recovery.has_write_quorum(layout, facts, s)]
    if not (layout.plan and stuck):
        return layout
    used = {drive for each in stuck for drive in each.drives}
    if offline := used - facts.keys() - recovery.list_lost_drives(layout):
        remedy = f"bring back {layout.drives_by_id[min(offline)]}, or remove it with --lost"
    else:  # a readable set lacks only one drive for a write quorum
        needed_bytes = sum(measure_slot_bytes(each, facts) for each in stuck) / recovery.MAX_FILL
        remedy = (
            f"add a drive with room for {format_size(int(needed_bytes))} to any node (`holdfast drive add`), "
            "and then run `holdfast layout set K+M --weaker`. You can remove that drive again afterwards"
        )
    raise ClientError(f"objects cannot leave an erasure set that accepts no writes: {remedy}")
