"""The elementary edits of a stored layout, as pure functions. The agreement gives the result its revision."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from node.base.config.volumes import Volume, sites_by_node
from node.base.errors import ClientError
from node.base.limits import MAX_NODE_DRIVES
from node.cluster.drives.format_file import DriveFormat
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState


def derive_layout(cluster: DriveFormat, volumes: Sequence[Volume]) -> DriveFormat:
    """Converts a format without a stored layout. Every key keeps its erasure set, and every shard its drive."""
    layout = cluster
    for number, pool in enumerate(cluster.pools):
        if not pool.removed:
            layout = add_members_of_listed_pool(layout, number, volumes)
    return replace(layout, voters=cluster.lock_servers, uses_segments=True)


def add_members_of_listed_pool(
    layout: DriveFormat, number: int, volumes: Sequence[Volume]
) -> DriveFormat:
    """Adds the nodes and drives of a pool that the volume list defines."""
    pool, sites = layout.pools[number], sites_by_node(volumes)
    paths = {n: dict(enumerate(v.path for v in volumes if v.node == n)) for n in pool.nodes}
    drives = [
        LayoutDrive(id=pool.sets[row][slot], node=node, number=at, path=paths[node].get(at, ""))
        for (node, at), (row, slot) in sorted(pool.slots_by_drive.items())
    ]
    for node in pool.nodes:
        layout = put_node(layout, LayoutNode(id=node, address=node, site=sites.get(node, "")))
    return replace(layout, drives=(*layout.drives, *drives))


def put_node(layout: DriveFormat, node: LayoutNode) -> DriveFormat:
    """Adds a node, or updates the one with the same id."""
    return replace(layout, members=tuple({**layout.nodes_by_id, node.id: node}.values()))


def put_drive(layout: DriveFormat, drive: LayoutDrive) -> DriveFormat:
    """Adds a spare drive, or updates the drive with the same id."""
    return replace(layout, drives=tuple({**layout.drives_by_id, drive.id: drive}.values()))


def drop_drives(layout: DriveFormat, ids: Collection[str]) -> DriveFormat:
    """Forgets drives that hold no slot."""
    assert layout.slots_by_id.keys().isdisjoint(ids)
    return replace(layout, drives=tuple(d for d in layout.drives if d.id not in ids))


def set_drive_states(layout: DriveFormat, ids: Collection[str], state: MemberState) -> DriveFormat:
    drives = (replace(d, state=state) if d.id in ids else d for d in layout.drives)
    return replace(layout, drives=tuple(drives))


def find_free_drive_number(layout: DriveFormat, node: str) -> int:
    free = set(range(MAX_NODE_DRIVES)) - {drive.number for drive in layout.drives_of(node)}
    if not free:
        raise ClientError(f"{node} has {MAX_NODE_DRIVES} drives, which is the limit for a node")
    return min(free)


def hand_over_slots(layout: DriveFormat, successors: Mapping[str, str]) -> DriveFormat:
    """Gives the slot of each drive to a spare, which is rebuilt under a new view. The former drives become lost."""
    pools = list(layout.pools)
    for old, new in successors.items():
        number, row, position = layout.slots_by_id[old]
        pools[number] = pools[number].replace_drive(row, position, new)
    return set_drive_states(replace(layout, pools=tuple(pools)), successors, MemberState.LOST)


def replace_drive(layout: DriveFormat, old: str, new: str, path: str) -> DriveFormat:
    """Replaces a drive with an empty one on the same node, which takes over its number and any slot."""
    former = layout.drives_by_id[old]
    state = former.state if former.state is MemberState.LEAVING else MemberState.ACTIVE
    if old in layout.slots_by_id:
        layout = hand_over_slots(layout, {old: new})
    return put_drive(drop_drives(layout, [old]), replace(former, id=new, path=path, state=state))


def start_move(cluster: DriveFormat, weights: tuple[int, ...]) -> DriveFormat:
    """Places keys by `weights`, and keeps the old weights until they have moved."""
    return replace(
        cluster,
        placement=cluster.placement + 1,
        weights=weights,
        former_weights=cluster.weights,
        coming_weights=None,
    )


def drop_pool(cluster: DriveFormat, number: int) -> DriveFormat:
    """Removes a pool that holds no keys, and releases its drives."""
    assert not cluster.may_hold_keys(number) and not cluster.final_weights[number]
    pools = list(cluster.pools)
    pools[number] = replace(pools[number], removed=True)
    active = {d.id for d in cluster.drives if d.state is MemberState.ACTIVE}
    released = active.intersection(pools[number].drive_ids)
    return set_drive_states(replace(cluster, pools=tuple(pools)), released, MemberState.RELEASED)


def drop_departed_members(layout: DriveFormat) -> DriveFormat:
    """Removes the leaving drives without a slot, and the leaving and lost nodes without a slot or a vote.

    A leaving node keeps its drives to the end, because they store its votes. Returns `layout` itself if none is due.
    """
    for node in layout.members:
        if node.state in (MemberState.LEAVING, MemberState.LOST) and node.id not in layout.voters:
            ids = {drive.id for drive in layout.drives_of(node.id)}
            if ids.isdisjoint(layout.slots_by_id):
                layout = put_node(
                    drop_drives(layout, ids), replace(node, state=MemberState.REMOVED)
                )
    departed = {
        drive.id
        for drive in layout.drives
        if drive.state is MemberState.LEAVING
        and drive.id not in layout.slots_by_id
        and layout.nodes_by_id[drive.node].state is MemberState.ACTIVE
    }
    return drop_drives(layout, departed) if departed else layout
