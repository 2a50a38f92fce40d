"""Expresses the `pool` commands and `node replace` as edits of a stored layout, in which a pool is a label on nodes."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Sequence
from typing import Literal

from msgspec.structs import replace

from erasure.key_ranges import POINTS
from erasure.planning.model import Plan, PlannedSet
from node.base.config.volumes import Volume
from node.base.errors import ClientError
from node.base.model.quantities import format_size
from node.cluster.drives.format_file import ClusterLayout, Pool
from node.cluster.drives.layout_edits import put_drive, put_node, set_drive_states
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState
from node.cluster.drives.set_edits import set_plan
from node.cluster.layout import changes, planning
from node.cluster.layout.assessment import Facts, assess
from node.cluster.state.pool_checks import (
    already_drained_error,
    not_drained_error,
    only_pool_error,
    require_pool,
)


def list_pool_numbers(layout: ClusterLayout) -> list[int]:
    """A pool is gone once it is empty and all of its nodes are leaving."""
    staying = {node.pool for node in layout.members if node.state is MemberState.ACTIVE}
    labels = sorted({node.pool for node in layout.members if node.is_member})
    return [n for n in labels if n in staying or find_pool_state(layout, n) != "empty"]


def list_pool_drives(layout: ClusterLayout, number: int) -> set[str]:
    return {drive.id for drive in layout.drives if layout.nodes_by_id[drive.node].pool == number}


def measure_share(plan: Plan, drives: set[str]) -> float:
    """Returns the fraction of the objects that these drives store."""
    return sum(p.share * len(drives.intersection(p.drives)) / len(p.drives) for p in plan) / POINTS


def find_pool_state(
    layout: ClusterLayout, number: int
) -> Literal["active", "joining", "draining", "empty"]:
    """The nodes of an empty pool may be stopped, so none of them is a lock server."""
    drives = list_pool_drives(layout, number)
    if drives & layout.planned_drives:
        before = layout.undo_plan or layout.current_plan
        return "active" if measure_share(before, drives) else "joining"
    has_keys = any(drives.intersection(each.drives) for each in layout.sets_with_keys)
    has_voter = any(layout.nodes_by_id[voter].pool == number for voter in layout.voters)
    return "draining" if has_keys or has_voter else "empty"


def add_pool(
    layout: ClusterLayout, pool: Pool, volumes: Sequence[Volume], fraction: float
) -> ClusterLayout:
    """Plans to move a `fraction` of the keys to a pool's sets. Its nodes then enroll the awaited drives."""
    number = max(len(layout.pools), *(node.pool + 1 for node in layout.members))
    for node in pool.nodes:
        own = [volume for volume in volumes if volume.node == node]
        layout = _admit(layout, own[0], number)
        for at, volume in enumerate(own):
            row, position = pool.slots_by_drive[node, at]
            drive = LayoutDrive(id=pool.sets[row][position], node=node, number=at, path=volume.path)
            layout = put_drive(layout, replace(drive, is_awaited=True))
    share = round(POINTS * fraction / (1 - fraction) / len(pool.sets))
    new = (PlannedSet(drives=ids, parity=pool.parity, share=share) for ids in pool.sets)
    return set_plan(layout, _scale_shares((*layout.final_plan, *new)))


def drain_pool(layout: ClusterLayout, facts: Facts, number: int, *, force: bool) -> ClusterLayout:
    """Keeps the other pools' sets and codes unless a set spans pools. `force` skips the free space check."""
    require_pool(list_pool_numbers(layout), number)
    drives = list_pool_drives(layout, number)
    active = {drive.id for drive in layout.drives if drive.state is MemberState.ACTIVE}
    if drives.isdisjoint(active | layout.planned_drives):
        raise already_drained_error(number)
    if active <= drives:
        raise only_pool_error(number)
    drained = set_drive_states(layout, drives & active, MemberState.DRAINED)
    kept = [each for each in layout.final_plan if not drives.issuperset(each.drives)]
    if kept and not any(drives.intersection(each.drives) for each in kept):
        drained = set_plan(drained, _scale_shares(kept))
    else:
        try:
            drained = planning.plan_shrinking(drained, facts, max_fill=math.inf)
        except ClientError as error:
            raise ClientError(
                f"pool {number + 1} shares erasure sets with other nodes, and {error}. "
                "`holdfast node remove --weaker` accepts a lower tolerance"
            ) from error
    after = assess(drained, facts)
    if after.stored_bytes > after.usable_bytes and not force:
        raise ClientError(
            f"the objects take {format_size(after.stored_bytes)}, and the other pools have room for "
            f"{format_size(after.usable_bytes)}: add a pool first, or use --force if you will free that space"
        )
    return drained


def remove_pool(layout: ClusterLayout, facts: Facts, number: int) -> ClusterLayout:
    require_pool(list_pool_numbers(layout), number)
    if (state := find_pool_state(layout, number)) == "draining":
        raise ClientError(f"pool {number + 1} is still draining: see `holdfast pool list`")
    if state != "empty":
        raise not_drained_error(number)
    return changes.remove_nodes(layout, facts, *layout.nodes_of_pool(number))


def replace_node(layout: ClusterLayout, old: str, volumes: Sequence[Volume]) -> ClusterLayout:
    """Lists the drives of `old` under the node of `volumes`, which then replaces them like any missing drive."""
    former, new = layout.nodes_by_id[old], volumes[0].node
    needed = layout.planned_drives.union(layout.slots_by_drive)
    drives = sorted(layout.drives_of(old), key=lambda d: (d.id not in needed, d.number))
    if not drives:
        raise ClientError(f"{old} has no drives: run `holdfast node remove {old}` instead")
    if (count := sum(drive.id in needed for drive in drives)) > len(volumes):
        raise ClientError(f"{new} needs {count} drives to replace {old}, and has {len(volumes)}")
    layout = set_drive_states(layout, {drive.id for drive in drives}, MemberState.LOST)
    layout = _admit(layout, volumes[0], former.pool)
    for number, (drive, volume) in enumerate(zip(drives, volumes, strict=False)):
        state = drive.state if drive.state is MemberState.DRAINED else MemberState.ACTIVE
        moved = replace(drive, node=new, number=number, path=volume.path, state=state)
        layout = put_drive(layout, moved)
    return put_node(layout, replace(former, state=MemberState.LOST))


def _admit(layout: ClusterLayout, volume: Volume, pool: int) -> ClusterLayout:
    name, known = volume.node, layout.nodes_by_id.get(volume.node)
    if known is not None and known.state is not MemberState.REMOVED:
        raise ClientError(f"the cluster already has a node {name}, which is {known.state}")
    return put_node(layout, LayoutNode(id=name, address=name, site=volume.site, pool=pool))


def _scale_shares(sets: Sequence[PlannedSet]) -> Plan:
    """Keeps the proportions, and makes the shares positive and add up to POINTS."""
    total = sum(each.share for each in sets)
    shares = [max(each.share * POINTS // total, 1) for each in sets]
    shares[shares.index(max(shares))] += POINTS - sum(shares)
    return tuple(dataclasses.replace(p, share=s) for p, s in zip(sets, shares, strict=True))
