"""Divides a change into steps, each of which moves some key ranges between erasure sets.

A running step cannot be reversed, so it is small, and takes only part of its targets' free space. Each step scans all
keys of its sources, which is why steps grow with the stored data.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from math import ceil

from msgspec.structs import replace

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from erasure.planning.transfers import list_transfers
from node.base.limits import GIB
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_sets import LayoutSet
from node.cluster.drives.set_edits import add_sets, begin_step
from node.cluster.layout.assessment import (
    Facts,
    measure_committed_bytes,
    measure_slot_bytes,
    measure_stored_bytes,
)
from node.cluster.layout.recovery import has_write_quorum, list_lost_drives

MIN_STEP_BYTES = 128 * GIB
STEPS_FOR_ALL_KEYS = 32
_ROOM_PER_STEP = 0.5  # the rest is for clients, and for keys that are larger than the average
_INCOMING_MARGIN = 1.1
_MIN_SHARE = POINTS >> 12


Move = tuple[LayoutSet, PlannedSet, int]  # source, target and share


@dataclass(slots=True)
class Step:
    """The moves that can begin, and why others cannot. It is empty at the goal."""

    moves: list[Move] = field(default_factory=list)
    obstacles: list[str] = field(default_factory=list)
    incoming_bytes: Counter[str] = field(default_factory=Counter)  # by drive


def choose_step(layout: ClusterLayout, facts: Facts) -> Step:
    """Relieves degraded sets first, and then the fullest drives."""
    stored, owners = measure_committed_bytes(layout, facts), list(layout.shares)
    room = {d: max(facts[d].capacity_bytes - stored[d], 0) * _ROOM_PER_STEP for d in facts}
    budget_bytes = max(MIN_STEP_BYTES, measure_stored_bytes(layout, facts) / STEPS_FOR_ALL_KEYS)
    step, possible = Step(), []
    for each in list_transfers(layout.current_plan, layout.plan):
        source, target = layout.sets_by_index[owners[each.source]], layout.plan[each.target]
        if obstacle := _describe_obstacle(layout, facts, source, target):
            step.obstacles.append(obstacle)
        else:
            possible.append((source, target, each.share))

    # Sets that were added for this step come first. Otherwise every change of the fill would add others.
    prepared = {each.shape for each in layout.sets if each.is_new}

    def measure_urgency(move: Move) -> tuple[bool, float]:
        relieved = set(move[0].drives) - set(move[1].drives)
        fills = (stored[d] / max(facts[d].capacity_bytes, 1) if d in facts else 2 for d in relieved)
        return move[1].shape in prepared, max(fills, default=0)

    for source, target, wanted in sorted(possible, key=measure_urgency, reverse=True):
        density, changes = _measure_point(layout, facts, source, target)
        growth = {drive: size for drive, size in changes.items() if size > 0}
        share = int(min(wanted, budget_bytes / density, *(room[d] / growth[d] for d in growth)))
        if share >= min(wanted, _MIN_SHARE):
            step.moves.append((source, target, share))
            budget_bytes -= share * density
            for drive, size in growth.items():
                room[drive] -= share * size
                step.incoming_bytes[drive] += int(share * size * _INCOMING_MARGIN)
    if possible and not step.moves and not step.obstacles:
        return _choose_exchange(layout, facts, possible, room)
    return step


def _choose_exchange(
    layout: ClusterLayout, facts: Facts, moves: list[Move], room: dict[str, float]
) -> Step:
    """Takes the same part of all moves, so that full drives give as much as they get. Their reserve bridges that."""
    gained: dict[str, float] = defaultdict(float)
    net: dict[str, float] = defaultdict(float)
    for source, target, share in moves:
        for drive, size in _measure_point(layout, facts, source, target)[1].items():
            net[drive] += size * share
            if size > 0:
                gained[drive] += size * share
    parts = {}
    for drive in gained:
        loan = facts[drive].reserve_bytes * _ROOM_PER_STEP
        is_overfilled = net[drive] * _ROOM_PER_STEP > room[drive] + loan * _ROOM_PER_STEP
        parts[drive] = 0 if is_overfilled else (room[drive] + loan) / gained[drive]
    part = min([1, *parts.values()])
    if part:
        return Step([(source, target, ceil(share * part)) for source, target, share in moves])
    full = layout.drives_by_id[min(parts, key=parts.__getitem__)]
    return Step(obstacles=[f"{full} is full: delete objects, or add a drive"])


def _measure_point(
    layout: ClusterLayout, facts: Facts, source: LayoutSet, target: PlannedSet
) -> tuple[float, dict[str, float]]:
    """Returns the object bytes of one point, and the bytes that each drive gains when it moves."""
    old = max(measure_slot_bytes(source, facts), 1) / layout.shares[source.index]
    new = old * (source.geometry.k / target.geometry.k)
    drives = (*source.drives, *target.drives)
    changes = {d: new * (d in target.drives) - old * (d in source.drives) for d in drives}
    return old * source.geometry.k, changes


def _describe_obstacle(
    layout: ClusterLayout, facts: Facts, source: LayoutSet, target: PlannedSet
) -> str:
    lost = list_lost_drives(layout)
    for drive in (layout.drives_by_id[d] for d in target.drives):
        if drive.id in lost:
            return f"{drive} is lost: add a drive, or choose a code that fits (`holdfast layout set K+M`)"
        if drive.id not in facts:
            cancel = "; `holdfast layout cancel` reverses the change" if layout.undo_plan else ""
            return f"{drive} is not online yet: if it has failed, remove it with --lost{cancel}"
    if not has_write_quorum(layout, facts, source):
        return f"erasure set {source.index} accepts no writes, so its objects cannot leave: see `holdfast status`"
    return ""


def advance(
    layout: ClusterLayout, facts: Facts, step: Step, is_ready: Callable[[LayoutSet], bool]
) -> tuple[str, ClusterLayout]:
    """Returns the next revision on the way to `step`, with its description, or else what it waits for."""
    if not step.moves:
        if step.obstacles:
            return step.obstacles[0], layout
        return "all objects have moved", replace(layout, plan=(), undo_plan=())
    # An emptied set may have missed bucket fences, so it never gets keys again.
    existing = [layout.sets_by_index[index] for index in layout.shares]
    existing += [each for each in layout.sets if each.is_new]
    sets = {each.shape: each for each in reversed(existing)}
    if missing := {t.shape: t for _, t, _ in step.moves if t.shape not in sets}:
        return "erasure sets added", add_sets(layout, missing.values())
    for _, target, _ in step.moves:
        if not is_ready(unready := sets[target.shape]):
            return _describe_unready(layout, facts, unready), layout
    moves = {(s.index, sets[t.shape].index): share for s, t, share in step.moves}
    drives = tuple(replace(d, incoming_bytes=step.incoming_bytes[d.id]) for d in layout.drives)
    return "objects begin to move", begin_step(replace(layout, drives=drives), moves)


def _describe_unready(layout: ClusterLayout, facts: Facts, unready: LayoutSet) -> str:
    text = f"erasure set {unready.index} is being {'prepared' if unready.is_new else 'rebuilt'}"
    for slot in unready.slots:
        found = facts[slot.drive]
        if slot.id not in found.slots and found.stored_bytes >= found.capacity_bytes:
            return f"{text}; if that lasts, free some space on {layout.drives_by_id[slot.drive]}"
    return text


def list_unused_sets(layout: ClusterLayout) -> list[int]:
    """Returns the sets that have been emptied, and the new ones that the plan no longer has."""
    used, planned = {s.index for s in layout.sets_with_keys}, {p.shape for p in layout.plan}
    return [
        s.index
        for s in layout.sets
        if s.index not in used and not (s.is_new and s.shape in planned)
    ]
