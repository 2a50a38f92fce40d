"""The elementary edits of a stored layout, as pure functions. The agreement gives the result its revision."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from erasure.planning.model import Plan
from node.base.config.volumes import Volume, sites_by_node
from node.base.errors import ClientError
from node.base.limits import MAX_NODE_DRIVES
from node.cluster.drives.format_file import ClusterLayout, Pool
from node.cluster.drives.layout_sets import LayoutSet, Slot, find_node_starts
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState
from node.cluster.drives.set_edits import hand_over_slot, put_set


def derive_layout(cluster: ClusterLayout, volumes: Sequence[Volume]) -> ClusterLayout:
    """Converts a format without a stored layout. Every key keeps its erasure set, and every shard its drive."""
    layout = replace(cluster, voters=cluster.lock_servers, uses_segments=True)
    for number, pool in enumerate(cluster.pools):
        if pool.removed:
            layout = replace(layout, next_set=layout.next_set + len(pool.sets))
            continue
        layout = add_listed_pool(layout, number, pool, volumes)
        if not cluster.final_weights[number]:
            layout = set_drive_states(layout, pool.drive_ids, MemberState.DRAINED)
    return replace(layout, ranges=cluster.key_points.original_ranges)


def add_listed_pool(
    layout: ClusterLayout, number: int, pool: Pool, volumes: Sequence[Volume]
) -> ClusterLayout:
    """Adds the nodes, drives and sets of a pool that the volume list defines."""
    sites = sites_by_node(volumes)
    paths = {n: dict(enumerate(v.path for v in volumes if v.node == n)) for n in pool.nodes}
    drives = [
        LayoutDrive(id=pool.sets[row][slot], node=node, number=at, path=paths[node].get(at, ""))
        for (node, at), (row, slot) in sorted(pool.slots_by_drive.items())
    ]
    for node in pool.nodes:
        layout = put_node(
            layout, LayoutNode(id=node, address=node, site=sites.get(node, ""), pool=number)
        )
    nodes = {drive.id: drive.node for drive in drives}
    for ids, generations in zip(pool.sets, pool.generations, strict=True):
        new = LayoutSet(
            index=layout.next_set,
            parity=pool.parity,
            slots=tuple(Slot(id=drive, drive=drive) for drive in ids),
            starts=find_node_starts([nodes[drive] for drive in ids]),
            view=sum(generations),
        )
        layout = put_set(layout, new)
    return replace(layout, drives=(*layout.drives, *drives))


def put_node(layout: ClusterLayout, node: LayoutNode) -> ClusterLayout:
    """Adds a node, or updates the one with the same id."""
    return replace(layout, members=tuple({**layout.nodes_by_id, node.id: node}.values()))


def put_drive(layout: ClusterLayout, drive: LayoutDrive) -> ClusterLayout:
    """Adds a spare drive, or updates the drive with the same id."""
    return replace(layout, drives=tuple({**layout.drives_by_id, drive.id: drive}.values()))


def drop_drives(layout: ClusterLayout, ids: Collection[str]) -> ClusterLayout:
    """Forgets drives that hold no slot."""
    assert layout.slots_by_drive.keys().isdisjoint(ids)
    sets = tuple(
        replace(each, superseded=tuple(slot for slot in each.superseded if slot.drive not in ids))
        for each in layout.sets
    )
    return replace(layout, sets=sets, drives=tuple(d for d in layout.drives if d.id not in ids))


def set_drive_states(
    layout: ClusterLayout, ids: Collection[str], state: MemberState
) -> ClusterLayout:
    drives = (replace(d, state=state) if d.id in ids else d for d in layout.drives)
    return replace(layout, drives=tuple(drives))


def find_free_drive_number(layout: ClusterLayout, node: str) -> int:
    free = set(range(MAX_NODE_DRIVES)) - {drive.number for drive in layout.drives_of(node)}
    if not free:
        raise ClientError(f"{node} has {MAX_NODE_DRIVES} drives, which is the limit for a node")
    return min(free)


def replace_drive(layout: ClusterLayout, old: str, new: str, path: str) -> ClusterLayout:
    """Replaces a drive with an empty one on the same node, which takes over its number and its slots."""
    former, slots = layout.drives_by_id[old], layout.slots_by_drive.get(old, ())
    for slot in slots:
        layout = hand_over_slot(layout, slot.id, new, is_top=slot.id == old)
    successor = replace(
        former,
        id=new,
        path=path,
        state=MemberState.ACTIVE if former.state is MemberState.LOST else former.state,
        is_new=former.is_new or former.is_evicted or not (slots or old in layout.planned_drives),
        is_awaited=False,
        is_evicted=False,
    )

    def follow(plan: Plan) -> Plan:
        return tuple(
            dataclasses.replace(each, drives=tuple(new if d == old else d for d in each.drives))
            for each in plan
        )

    layout = replace(layout, plan=follow(layout.plan), undo_plan=follow(layout.undo_plan))
    return put_drive(drop_drives(layout, [old]), successor)


def drop_departed_members(layout: ClusterLayout, held: Collection[str] = ()) -> ClusterLayout:
    """Removes the leaving and lost drives without a slot, and such nodes without a slot or a vote.

    A leaving node keeps its drives to the end, because they store its votes. `held` drives are needed for other
    files, and stay unless they are lost. Returns `layout` itself if none is due.
    """
    # The change may still be cancelled.
    needed = layout.planned_drives.union(
        layout.slots_by_drive, *(p.drives for p in layout.undo_plan)
    )
    needed |= {d.id for d in layout.drives if d.id in held and d.state is not MemberState.LOST}
    for node in layout.members:
        if node.state in (MemberState.LEAVING, MemberState.LOST) and node.id not in layout.voters:
            ids = {drive.id for drive in layout.drives_of(node.id)}
            if ids.isdisjoint(needed):
                layout = put_node(
                    drop_drives(layout, ids), replace(node, state=MemberState.REMOVED)
                )
    departed = {
        drive.id
        for drive in layout.drives
        if drive.state in (MemberState.LEAVING, MemberState.LOST)
        # A node is known by its drives.
        and any(other.state is MemberState.ACTIVE for other in layout.drives_of(drive.node))
        and drive.id not in needed
        and layout.nodes_by_id[drive.node].state is MemberState.ACTIVE
    }
    return drop_drives(layout, departed) if departed else layout
