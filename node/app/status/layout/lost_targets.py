"""Explains how to give up a failed target of a step, and what that costs (node.cluster.layout.move_steps)."""

from __future__ import annotations

from collections.abc import Iterator

from erasure.key_ranges import POINTS, measure_moves, measure_shares
from erasure.planning.spread import Spread
from node.app.status.layout.summary import name_drives
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.layout.assessment import measure_intended_spread, measure_set_spread
from node.cluster.layout.move_steps import list_targets
from node.cluster.layout.recovery import list_lost_drives


def list_remedies(layout: ClusterLayout, failed: set[str], rebuilding: set[str]) -> Iterator[str]:
    """Takes the ids of the drives that are not online, and of the slots that are being rebuilt."""
    lost, drives = list_lost_drives(layout), set[str]()
    for each in (layout.sets_by_index[index] for index in list_targets(layout)):
        absent = [s for s in each.slots if s.drive in failed | lost or s.id in rebuilding]
        if len(absent) > each.parity:
            drives |= (failed - lost).intersection(each.drives)
    if drives:
        yield (
            f"objects that are moving cannot be read without {name_drives(layout, drives)}. Start and connect "
            "their nodes and drives, and the change continues. Only for one that is gone for good, run `holdfast "
            "drive remove DRIVE --lost --force` (for a whole node, `holdfast node remove NODE --lost --force`): "
            "that loses the objects that had moved, and serves the others again"
        )


def is_rebuilt_weaker(before: ClusterLayout, after: ClusterLayout) -> bool:
    """Returns whether a target's lost slot goes to a node or site that has too many of its shards."""
    intended = measure_intended_spread(before)
    for index in list_targets(before) & after.sets_by_index.keys():
        old, new = before.sets_by_index[index], after.sets_by_index[index]
        was = measure_set_spread(before, old.geometry, old.drives)
        now = measure_set_spread(after, new.geometry, new.drives)
        if old.drives != new.drives and not now.covers(
            Spread(*map(min, was, intended, strict=False))
        ):
            return True
    return False


def find_abandoned(before: ClusterLayout, after: ClusterLayout) -> set[int]:
    return list_targets(before) - after.sets_by_index.keys()


def list_warnings(before: ClusterLayout, after: ClusterLayout) -> Iterator[str]:
    if not (dead := find_abandoned(before, after)) or before.former_ranges is None:
        return
    moves = measure_moves(before.former_ranges, before.ranges)
    moving = sum(share for (_, target), share in moves.items() if target in dead)
    yield (
        f"{_format_share(moving)} of the keys were moving to the lost hardware. Of these, the versions and uploads "
        "that had arrived are lost, and so is every write since this step of the change began"
    )
    yield (
        "what was deleted or overwritten during this step may return, including buckets, their policies, "
        "users and access keys, and object locks that were set during it may be gone: check them afterwards"
    )
    if owned := sum(measure_shares(before.former_ranges)[index] for index in dead):
        yield (
            f"another {_format_share(owned)} of the keys were already there, and are all lost, with that "
            "share of the buckets' settings: create a missing bucket again to reach its other objects"
        )


def _format_share(share: int) -> str:
    return f"{100 * share / POINTS:.3g} %"
