"""The edits of `pool remove` and `node replace`, for a format with or without a stored layout."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from node.base.config.volumes import Volume, sites_by_node
from node.base.errors import ClientError
from node.cluster.drives.format_file import DriveFormat, Pool
from node.cluster.drives.layout_edits import (
    drop_departed_members,
    drop_pool,
    put_drive,
    put_node,
    set_drive_states,
)
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState


def require_pool(cluster: DriveFormat, number: int) -> Pool:
    if not 0 <= number < len(cluster.pools) or cluster.pools[number].removed:
        numbers = [str(i + 1) for i, pool in enumerate(cluster.pools) if not pool.removed]
        raise ClientError(f"there is no pool {number + 1}; the pools are {', '.join(numbers)}")
    return cluster.pools[number]


def require_no_move(cluster: DriveFormat) -> DriveFormat:
    if cluster.is_placement_changing:
        raise ClientError(
            "objects are being relocated between pools, and only one change can run at a "
            "time: `holdfast pool list` shows the progress"
        )
    return cluster


def remove_pool(cluster: DriveFormat, number: int) -> DriveFormat:
    """Removes a drained pool, and those of its nodes that hold no other slot."""
    if cluster.pools[number].removed:
        return cluster
    if require_no_move(cluster).weights[number]:
        raise ClientError(
            f"pool {number + 1} holds objects: run `holdfast pool drain {number + 1}` first"
        )
    nodes, changed = cluster.nodes_of_pool(number), drop_pool(cluster, number)
    for node in cluster.members:
        ids = {drive.id for drive in cluster.drives_of(node.id)}
        if node.id in nodes and node.is_member and ids.isdisjoint(changed.slots_by_drive):
            changed = put_node(changed, replace(node, state=MemberState.LEAVING))
            changed = set_drive_states(changed, ids, MemberState.LEAVING)
    return drop_departed_members(changed)


def replace_node(
    cluster: DriveFormat, old: str, new: str, volumes: Sequence[Volume]
) -> DriveFormat:
    """Assigns the slots of `old` to `new`, which then replaces their drives with its empty ones."""
    if new in cluster.nodes:
        return cluster
    pools = tuple(
        replace(p, nodes=tuple(new if n == old and not p.removed else n for n in p.nodes))
        for p in cluster.pools
    )
    changed = replace(cluster, pools=pools)
    if not cluster.has_layout:
        return changed
    paths = [volume.path for volume in volumes if volume.node == new]
    holders = [drive for drive in cluster.drives_of(old) if drive.id in cluster.slots_by_drive]
    if not holders:
        raise ClientError(f"{old} holds no data: run `holdfast node remove {old}` instead")
    if len(paths) < len(holders):
        raise ClientError(
            f"{new} needs {len(holders)} drives to replace {old}, and has {len(paths)}"
        )
    if cluster.drives_of(new):
        raise ClientError(f"{new} is the name of a lost node: choose another name")
    site = sites_by_node(volumes).get(new, "")
    changed = put_node(changed, LayoutNode(id=new, address=new, site=site))
    for number, drive in enumerate(sorted(holders, key=lambda each: each.number)):
        moved = LayoutDrive(id=drive.id, node=new, number=number, path=paths[number])
        changed = put_drive(changed, moved)
    return put_node(changed, replace(cluster.nodes_by_id[old], state=MemberState.LOST))
