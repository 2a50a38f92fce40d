"""The operator's changes of a layout, as pure edits that raise ClientError if a change does not fit.

A planned change never gives up a shard: it forms new erasure sets from spares, and retires others once their keys
have moved (node.cluster.layout.controller).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from erasure.errors import GeometryError
from erasure.geometry import Geometry
from node.base.config.sizes import format_size
from node.base.errors import ClientError
from node.base.limits import GIB
from node.cluster.drives.format_file import DriveFormat, Pool
from node.cluster.drives.layout_edits import (
    drop_departed_members,
    drop_drives,
    put_node,
    set_drive_states,
)
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.layout.assessment import Facts, assess, format_code, measure_slot_capacity
from node.cluster.layout.new_sets import form_sets, group_spares_by_node
from node.cluster.layout.spares import use_spares

MAX_FILL_AFTER_SHRINKING = 0.9  # clients keep writing while the keys move
_ADD_SPARES = "`holdfast drive add` or `holdfast node invite`"


def set_code(layout: DriveFormat, facts: Facts, k: int, m: int) -> DriveFormat:
    """Forms sets of this code from the spares, and retires those of another code or on fewer nodes."""
    geometry = _require_code(k, m)
    owners = [number for number, weight in enumerate(layout.final_weights) if weight]
    alike = [number for number in owners if layout.pools[number].geometry == geometry]
    new = form_sets(layout, facts, geometry) if m or not alike else []
    if alike == owners and (not new or layout.is_placement_changing):
        return layout
    if not new and not alike:
        raise ClientError(f"{_describe_missing_spares(layout, facts, geometry)}: use {_ADD_SPARES}")
    spread = len(new[0].nodes) if new else 0
    kept = [number for number in alike if _count_nodes_per_set(layout, number) >= spread]
    return _begin_move(layout, facts, new, set(owners) - set(kept))


def remove_drive(
    layout: DriveFormat, facts: Facts, drive_id: str, *, lost: bool = False
) -> DriveFormat:
    if (drive := layout.drives_by_id.get(drive_id)) is None:
        return layout
    others = [d for d in layout.drives_of(drive.node) if d is not drive]
    keeps_slot = lost and drive_id in layout.slots_by_id
    if not keeps_slot and all(d.state is MemberState.LEAVING for d in others):
        remedy = f", or run `holdfast node remove {drive.node}`" if layout.nodes[1:] else ""
        raise ClientError(f"{drive} is the last drive of its node: add another one first{remedy}")
    if drive_id not in layout.slots_by_id:
        return drop_drives(layout, [drive_id])
    return _give_up(layout, facts, [drive]) if lost else _evacuate(layout, facts, [drive])


def remove_node(layout: DriveFormat, facts: Facts, node: str, *, lost: bool = False) -> DriveFormat:
    if node not in layout.nodes:
        return layout
    if not any(n.state is MemberState.ACTIVE and n.id != node for n in layout.members):
        raise ClientError(f"{node} is the last node of the cluster")
    state = MemberState.LOST if lost else MemberState.LEAVING
    layout = put_node(layout, replace(layout.nodes_by_id[node], state=state))
    remove = _give_up if lost else _evacuate
    return drop_departed_members(remove(layout, facts, layout.drives_of(node)))


def cancel(layout: DriveFormat) -> DriveFormat:
    """Withdraws a change whose keys have not begun to move. The drives of its new sets become spares again."""
    if layout.former_weights is not None:
        raise ClientError(
            "objects are already moving, so the change has to end before another can reverse it; "
            "`holdfast jobs pause rebalance` suspends it"
        )
    if layout.coming_weights is None:
        return layout
    pools = tuple(
        replace(pool, is_retiring=not now) if now or coming else pool
        for pool, now, coming in zip(
            layout.pools, layout.weights, layout.coming_weights, strict=True
        )
    )
    for node in layout.members:
        if node.state is MemberState.LEAVING:
            layout = put_node(layout, replace(node, state=MemberState.ACTIVE))
    leaving = {drive.id for drive in layout.drives if drive.state is MemberState.LEAVING}
    layout = set_drive_states(layout, leaving, MemberState.ACTIVE)
    return replace(layout, pools=pools, coming_weights=None)


def _require_code(k: int, m: int) -> Geometry:
    if m == 0 and k > 1:
        raise ClientError(f"{k}+0 would lose every object with any one drive: use a parity")
    try:
        return Geometry(k=k, n=k + m)
    except GeometryError as error:
        raise ClientError(f"{k}+{m} is not a valid code: {error}") from error


def _count_nodes_per_set(layout: DriveFormat, number: int) -> int:
    sets = ([layout.drives_by_id[d] for d in ids] for ids in layout.pools[number].sets)
    return min(len({d.node for d in each if d.state is not MemberState.LOST}) for each in sets)


def _describe_missing_spares(layout: DriveFormat, facts: Facts, geometry: Geometry) -> str:
    spares = group_spares_by_node(layout, facts)
    found = ", ".join(f"{len(ids)} on {node}" for node, ids in spares.items()) or "none"
    needed = f"{geometry.n} spare drives" if geometry.n > 1 else "a spare drive"
    if layout.nodes[1:] and geometry.n > 2:
        needed += ", equally many on each of its nodes"
    return f"a new erasure set of {format_code(geometry)} needs {needed} (online spares: {found})"


def _give_up(layout: DriveFormat, facts: Facts, drives: Sequence[LayoutDrive]) -> DriveFormat:
    ids = {drive.id for drive in drives}
    layout = set_drive_states(layout, ids, MemberState.LOST)
    for number, row, _ in (layout.slots_by_id[d] for d in sorted(ids & layout.slots_by_id.keys())):
        pool = layout.pools[number]
        kept = (d for d in pool.sets[row] if layout.drives_by_id[d].state is not MemberState.LOST)
        # Offline ones may return.
        left = sum(d not in facts or not facts[d].is_rebuilding for d in kept)
        if left < pool.geometry.k and layout.may_hold_keys(number):
            raise ClientError(
                f"an erasure set of {format_code(pool.geometry)} would keep {left} of its complete drives, "
                "and nothing could rebuild its objects. Bring the drives back, or restore a backup"
            )
    return use_spares(layout, facts)


def _evacuate(layout: DriveFormat, facts: Facts, drives: Sequence[LayoutDrive]) -> DriveFormat:
    """Retires the pools of the drives, and forms as many sets in their place as the other spares allow."""
    active = {drive.id for drive in drives if drive.state is MemberState.ACTIVE}
    layout = set_drive_states(layout, active, MemberState.LEAVING)
    holders = [drive for drive in drives if drive.id in layout.slots_by_id]
    retired = {layout.slots_by_id[drive.id][0] for drive in holders}
    owners = [layout.pools[number] for number in sorted(retired) if layout.final_weights[number]]
    if not owners:
        return _mark_retiring(layout, retired)
    if offline := [drive for drive in holders if drive.id not in facts]:
        raise ClientError(
            f"{offline[0]} is not online: bring it back or, if it is gone for good, add --lost"
        )
    geometry = owners[0].geometry
    new = form_sets(layout, facts, geometry)[: sum(len(pool.sets) for pool in owners)]
    if not new and len(owners) == sum(map(bool, layout.final_weights)):
        rebuild = "; --lost gives up the shards instead, and a spare rebuilds them"
        raise ClientError(
            f"the objects have nowhere to go, because {_describe_missing_spares(layout, facts, geometry)}: "
            f"use {_ADD_SPARES}{rebuild if geometry.m else ''}"
        )
    return _begin_move(layout, facts, new, retired)


def _mark_retiring(layout: DriveFormat, numbers: Collection[int]) -> DriveFormat:
    pools = (
        replace(p, is_retiring=True) if n in numbers else p for n, p in enumerate(layout.pools)
    )
    return replace(layout, pools=tuple(pools))


def _begin_move(
    layout: DriveFormat, facts: Facts, new: Sequence[Pool], retired: Collection[int]
) -> DriveFormat:
    if layout.is_placement_changing:
        raise ClientError(
            "objects are moving, and only one such change runs at a time: `holdfast layout` "
            "shows its progress"
        )
    for pool in (pool for pool, weight in zip(layout.pools, layout.weights, strict=True) if weight):
        _require_write_quorum(layout, facts, pool)
    # Pools that stay keep their weights, so that no keys move between them. A sole pool's weight is arbitrary.
    weights = [0 if number in retired else weight for number, weight in enumerate(layout.weights)]
    if sum(map(bool, weights)) == 1:
        weights = [w and _weigh(p, facts) for p, w in zip(layout.pools, weights, strict=True)]
    changed = replace(
        layout,
        # A node that does not know the new sets must not fence buckets.
        placement=layout.placement + 1,
        pools=(*_mark_retiring(layout, retired).pools, *new),
        weights=(*layout.weights, *(0 for _ in new)),
        coming_weights=(*weights, *(_weigh(pool, facts) for pool in new)),
    )
    before, after = assess(layout, facts), assess(changed, facts)
    limit_bytes = after.usable_bytes * MAX_FILL_AFTER_SHRINKING
    if after.usable_bytes < before.usable_bytes and after.stored_bytes > limit_bytes:
        raise ClientError(
            f"the objects take {format_size(after.stored_bytes)}, which is more than "
            f"{MAX_FILL_AFTER_SHRINKING:.0%} of the {format_size(after.usable_bytes)} that would "
            f"remain: delete some, or use {_ADD_SPARES}"
        )
    return changed


def _require_write_quorum(layout: DriveFormat, facts: Facts, pool: Pool) -> None:
    for ids in pool.sets:
        missing = [layout.drives_by_id[d] for d in ids if d not in facts]
        if len(ids) - len(missing) < pool.geometry.write_quorum:
            remedy = f"bring back {missing[0]}, or let a spare take over with `holdfast drive remove --lost`"
            if missing[0].state is MemberState.LOST:
                remedy = "first add the spare that `holdfast status` asks for"
            raise ClientError(
                f"objects cannot leave an erasure set that accepts no writes: {remedy}"
            )


def _weigh(pool: Pool, facts: Facts) -> int:
    """Returns the pool's capacity in GiB."""
    slot_bytes = measure_slot_capacity(pool.drive_ids, facts)
    return max(slot_bytes * pool.geometry.k * len(pool.sets) // GIB, 1)
