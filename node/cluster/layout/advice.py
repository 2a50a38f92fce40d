"""Tells the operator which code would be better, and what is missing for full redundancy."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from contextlib import suppress

from erasure.geometry import MAX_SET_DRIVES, Geometry
from erasure.key_ranges import POINTS
from erasure.planning.spread import Spread
from node.base.errors import ClientError
from node.base.model.quantities import format_size
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import set_drive_states
from node.cluster.drives.layout_sets import LayoutSet
from node.cluster.drives.members import MemberState
from node.cluster.layout import changes, recovery
from node.cluster.layout.assessment import (
    Assessment,
    Facts,
    assess,
    format_code,
    measure_intended_spread,
    measure_slot_bytes,
    measure_stored_bytes,
)
from node.cluster.layout.move_steps import list_targets
from node.cluster.layout.planning import choose_for_code

_AMPLE_DRIVES = 2  # beyond this many failures, capacity is worth more
_WORTHWHILE_GAIN = 1.1


def suggest_code(layout: ClusterLayout, facts: Facts) -> Assessment | None:
    """Returns the best result of `layout set` that is safer or much larger, and neither weaker nor much smaller."""
    now = assess(layout, facts)
    reads, writes = now.tolerance.read_drives, now.tolerance.write_drives
    best, best_rank = None, _rank(now.spread, reads, writes, now.usable_bytes * _WORTHWHILE_GAIN)
    for n in range(2, min(len(layout.drives), MAX_SET_DRIVES) + 1):
        for code in (Geometry(k=n - m, n=n) for m in range(max(reads, 1), n // 2 + 1)):
            with suppress(ClientError):
                _, option = choose_for_code(layout, facts, code)
                spare = n - code.write_quorum
                rank = _rank(option.spread, code.m, spare, option.bound_bytes)
                is_large = not reads or option.bound_bytes * 2 >= now.usable_bytes
                if (
                    is_large
                    and spare >= writes
                    and option.spread.covers(now.spread)
                    and rank > best_rank
                ):
                    best, best_rank = code, rank
    with suppress(ClientError):
        if (
            best
            and (planned := changes.set_code(layout, facts, best.k, best.m)).plan != layout.plan
        ):
            return assess(planned, facts)
    return None


def _rank(spread: Spread, reads: int, writes: int, capacity_bytes: float) -> tuple[float, ...]:
    return *spread.essentials, min(writes, 1), min(reads, _AMPLE_DRIVES), capacity_bytes


def list_missing_room(
    layout: ClusterLayout, facts: Facts, awaited: Collection[str] = ()
) -> list[str]:
    """Returns a sentence for each node with absent drives, unless they are `awaited` or can be recovered."""
    absent = layout.slots_by_drive.keys() - {*facts, *awaited}
    layout = recovery.recover(layout, facts, absent)
    needed: dict[str, Counter[str]] = {}
    for slot in recovery.list_absent_slots(layout, absent):
        erasure_set, _ = layout.places_by_slot[slot.id]
        # The running step must end before its targets can be left, even after a cancellation.
        is_needed = slot.drive in layout.planned_drives or erasure_set.index in list_targets(layout)
        is_moving = not is_needed and recovery.has_write_quorum(layout, facts, erasure_set)
        if not is_moving and recovery.can_rebuild(layout, facts, erasure_set):
            sizes = needed.setdefault(layout.drives_by_id[slot.drive].node, Counter())
            sizes[slot.drive] += _measure_filled_slot_bytes(layout, facts, erasure_set)
    return [_describe_missing(layout, facts, node, sizes) for node, sizes in needed.items()]


def _measure_filled_slot_bytes(layout: ClusterLayout, facts: Facts, erasure_set: LayoutSet) -> int:
    """The target of a running step also needs room for the keys that have yet to arrive."""
    share = layout.shares[erasure_set.index] if erasure_set.index in list_targets(layout) else 0
    filled_bytes = measure_stored_bytes(layout, facts) * share // POINTS // erasure_set.geometry.k
    return max(measure_slot_bytes(erasure_set, facts), filled_bytes)


def _describe_missing(layout: ClusterLayout, facts: Facts, node: str, sizes: Counter[str]) -> str:
    places = [f"on {node} (`holdfast drive add`)"] if node in layout.nodes else []
    if len(layout.members) == 1:
        places = ["(`holdfast drive add PATH`)"]
    if not places or measure_intended_spread(layout).read_nodes:
        places.append("on a new node (`holdfast node invite`)")
    drives = f"{len(sizes)} more drives" if len(sizes) > 1 else "another drive"
    if needed_bytes := int(max(sizes.values()) / recovery.MAX_FILL):
        drives += f" with room for {format_size(needed_bytes)}"
    names = ", ".join(sorted(str(layout.drives_by_id[drive]) for drive in sizes))
    is_shrinking = any(drive.state is MemberState.LEAVING for drive in layout.drives)
    otherwise = (
        "; `holdfast layout cancel` would keep the drives that are leaving" if is_shrinking else ""
    )
    if not is_shrinking and _has_only_mirrors_to_rebuild(layout, sizes.keys()):
        otherwise = _suggest_ending_mirror(layout, facts, sizes.keys())
    elif node not in layout.nodes and not all(
        recovery.has_write_quorum(layout, facts, each) for each in layout.sets_with_keys
    ):
        otherwise += "; to write with fewer nodes, add a drive to any node and run `holdfast layout set K+M --weaker`"
    elif layout.planned_drives.isdisjoint(sizes):
        otherwise += _suggest_ending_step(layout, facts)
    return f"rebuilding {names} needs {drives} {' or '.join(places)}{otherwise}"


def _suggest_ending_step(layout: ClusterLayout, facts: Facts) -> str:
    """The goal fits without the lost drives, so only the running step needs a drive, and any will do."""
    if not (slots := recovery.list_lost_target_slots(layout)):
        return ""
    rebuilt = recovery.hand_over_slots(layout, facts, slots, may_weaken=True)
    first = "add a drive to any node and " if recovery.list_lost_target_slots(rebuilt) else ""
    command = f"holdfast layout set {format_code(layout.final_plan[0].geometry)} --weaker"
    return f"; to accept less redundancy until the objects have moved, {first}run `{command}`"


def _has_only_mirrors_to_rebuild(layout: ClusterLayout, absent: Collection[str]) -> bool:
    """A change between 1+0 and a mirror has sets of both."""
    return all(
        each.is_mirror or (not each.parity and set(absent).isdisjoint(each.drives))
        for each in layout.sets_with_keys
    )


def _suggest_ending_mirror(layout: ClusterLayout, facts: Facts, absent: Collection[str]) -> str:
    steps = (
        [] if recovery.list_lost_drives(layout).issuperset(absent) else ["remove it with --lost"]
    )
    try:
        changes.set_code(set_drive_states(layout, absent, MemberState.LOST), facts, 1, 0)
    except ClientError:
        if sum(each.is_mirror for each in layout.sets_with_keys) > 1:
            return ""  # the objects of several mirrors may fit no single drive
        steps.append("borrow such a drive for any node (`holdfast drive add`)")
    first = f"{', '.join(steps)} and " if steps else ""
    return f"; to go on without a mirror, {first}run `holdfast layout set 1+0 --weaker`"
