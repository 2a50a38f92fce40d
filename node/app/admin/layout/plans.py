"""Describes the difference between two layouts as a plan that an operator can confirm.

A plan is made again when it is confirmed, because free space varies and a running change takes steps. Its id therefore
has three parts: a hash of what must stay the same, the capacity, and a limit on the data to move.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from erasure.planning.transfers import measure_movement
from node.api.admin import models
from node.app.status.drive_facts import derive_facts
from node.app.status.layout import lost_targets
from node.app.status.layout.summary import (
    assess_intact,
    explain_spare,
    is_weaker,
    name_drives,
    omit_lost_drives,
    shorten_names,
    summarize,
)
from node.app.status.reports import DriveReport
from node.base.errors import ClientError, CodedError
from node.base.model.quantities import format_count
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import MemberState
from node.cluster.layout.advice import list_missing_room
from node.cluster.layout.assessment import (
    Facts,
    estimate_bytes_to_move,
    format_code,
    measure_moving_share,
)
from node.cluster.layout.recovery import list_lost_drives

OUTDATED = "the layout has changed since the plan was made, so it was not applied: plan it again"
_MIN_CAPACITY_SHARE = 0.95
_TIGHT_FILL = 0.75
_MOVEMENT_FACTOR, _MOVEMENT_MARGIN_PERCENT = 1.5, 10
_ID = re.compile(r"([0-9a-f]+)-([0-9]{1,24})-([0-9]{1,9})")
_STATE_STEPS = {
    MemberState.ACTIVE: "keep {}",
    MemberState.LEAVING: "remove {} once it holds no data",
    MemberState.LOST: "give up {} for good",
    MemberState.DRAINED: "empty {}",
    MemberState.REMOVED: "remove {}",
}


def build_plan(
    before: ClusterLayout,
    after: ClusterLayout,
    drives: Sequence[DriveReport],
    warnings: Sequence[str] = (),
    known: Sequence[DriveReport] = (),
) -> models.LayoutPlan:
    """This may plan a recovery, so keep it off the event loop."""
    facts, given_up = derive_facts(drives), find_drives_given_up(before, after)
    online = [
        f"{before.drives_by_id[d]} is online, and objects lack its shards until they are rebuilt"
        for d in sorted(given_up & facts.keys())
    ]
    weaker = is_weaker(after, before)
    if _is_cancelled(before, after):  # the goal's tolerance was never reached
        weaker = weaker and is_weaker(after, replace(before, plan=before.undo_plan))
    notes = ["the redundancy is lower until the lost shards are rebuilt"] if online else []
    if weaker and before.planned_drives & list_lost_drives(before):
        intact = assess_intact(before, {}).read_failures
        notes.append(
            f"before drives were lost, objects survived the failure of {str(intact) or 'none'}"
        )
    if is_target_weaker := lost_targets.is_rebuilt_weaker(before, after):
        notes.append("the redundancy is lower until the objects have moved")
    weaker = weaker or bool(online) or is_target_weaker
    abandoned = list(lost_targets.list_warnings(before, after))
    warnings = (*warnings, *online, *(abandoned or _list_write_outages(before, given_up, facts)))
    awaited = after.drives_by_id.keys() - list_lost_drives(after)
    if _is_cancelled(before, after):  # the running step must still end
        awaited &= after.planned_drives
    missing = list_missing_room(after, omit_lost_drives(after, facts), awaited)
    members = list(_list_member_steps(before, after, given_up))
    result = summarize(after, drives, known)
    steps = (*members, *_list_data_steps(before, after))
    shared = _list_shared_disks(before, after, drives)
    active = [str(drive) for drive in after.drives if drive.state is MemberState.ACTIVE]
    risks = warnings, weaker, len(missing), bool(shared)
    tolerance = result.tolerance.model_dump(exclude={"description"})
    content = members, bool(steps), active, result.codes, tolerance, risks
    digest = blake2b(msgspec.msgpack.encode(content), digest_size=12).hexdigest()
    return models.LayoutPlan(
        id=f"{digest}-{result.capacity_bytes}-{_measure_most_movement_percent(before, after)}",
        revision=before.revision,
        steps=shorten_names(before, steps),
        before=summarize(before, drives, known),
        after=result,
        bytes_to_move=estimate_bytes_to_move(before, after, facts),
        share_to_move=measure_moving_share(after.current_plan, after.final_plan),
        weaker=weaker,
        tolerance_note="; ".join(notes),
        warnings=shorten_names(
            before, (*warnings, *shared, *missing, *_list_tight_drives(before, after, facts))
        ),
    )


def require_confirmation(plan: models.LayoutPlan, wanted: models.LayoutChange) -> None:
    seen, new = _ID.fullmatch(wanted.confirm), _ID.fullmatch(plan.id)
    if not (
        seen
        and new
        and new[1] == seen[1]
        and int(new[2]) >= int(seen[2]) * _MIN_CAPACITY_SHARE
        and int(new[3]) <= int(seen[3]) * _MOVEMENT_FACTOR + _MOVEMENT_MARGIN_PERCENT
    ):
        raise CodedError("PlanChanged", OUTDATED)
    if plan.weaker and not wanted.weaker:
        raise ClientError("the change lowers the fault tolerance: accept that with --weaker")


def _measure_most_movement_percent(before: ClusterLayout, after: ClusterLayout) -> int:
    """A running change may reach its goal before the confirmation arrives."""
    starts = (after.current_plan, before.final_plan)
    return round(100 * max(measure_movement(start, after.final_plan) for start in starts))


def _is_cancelled(before: ClusterLayout, after: ClusterLayout) -> bool:
    return bool(before.undo_plan) and not after.undo_plan


def find_drives_given_up(before: ClusterLayout, after: ClusterLayout) -> set[str]:
    """Returns the drives that stop serving their slots before their data has moved."""

    def find_serving(layout: ClusterLayout) -> set[str]:
        return {d for each in layout.sets_with_keys for d in each.drives} - list_lost_drives(layout)

    gone = find_serving(before) - find_serving(after)
    if lost_targets.find_abandoned(before, after):  # its other drives stay as spares
        gone -= after.drives_by_id.keys() - list_lost_drives(after)
    return gone


def _list_write_outages(layout: ClusterLayout, given_up: set[str], facts: Facts) -> Iterator[str]:
    remaining = omit_lost_drives(layout, facts).keys() - given_up
    affected = (each for each in layout.sets_with_keys if given_up.intersection(each.drives))
    if any(len(remaining.intersection(s.drives)) < s.geometry.write_quorum for s in affected):
        yield "too few drives remain for writes, which fail until the lost shards are rebuilt"


def _list_tight_drives(before: ClusterLayout, after: ClusterLayout, facts: Facts) -> Iterator[str]:
    """A moved object takes space twice until its old copy is freed."""
    used = after.planned_drives & facts.keys()
    tight = {d for d in used if facts[d].stored_bytes > facts[d].capacity_bytes * _TIGHT_FILL}
    if tight and after.plan and after.plan != before.plan:
        yield f"space is short on {name_drives(after, tight)}, so uploads may be rejected at times while objects move"


def _list_shared_disks(
    before: ClusterLayout, after: ClusterLayout, drives: Sequence[DriveReport]
) -> list[str]:
    """Warns of new sets whose tolerance is less than their code suggests."""
    disks = {drive.drive_id: drive.location.disk for drive in drives if drive.location.disk}
    known, groups = {each.shape for each in before.final_plan}, defaultdict[str, set[str]](set)
    for each in (each for each in after.final_plan if each.shape not in known):
        used = [disks.get(drive) for drive in each.drives]
        for drive, disk in zip(each.drives, used, strict=True):
            if disk and used.count(disk) > 1:
                groups[disk].add(drive)
    return [f"{name_drives(after, d)} are on one disk, and fail together" for d in groups.values()]


def _list_member_steps(
    before: ClusterLayout, after: ClusterLayout, given_up: set[str]
) -> Iterator[str]:
    changed = {n.id: n for n in after.members if n.state is not before.nodes_by_id[n.id].state}
    for node in changed.values():
        moved = "" if node.address == node.id else f" (at {node.address})"
        yield _STATE_STEPS[node.state].format(f"node {node.id}{moved}")
    for drive in before.drives:
        new = after.drives_by_id.get(drive.id)
        state = new.state if new else MemberState.REMOVED
        if state is not drive.state and drive.node not in changed:
            yield _STATE_STEPS[MemberState.LOST if drive.id in given_up else state].format(drive)
        if new and new.path != drive.path:
            yield f"use {drive} at its new path {new.path}"
    yield from (f"add {d}" for d in after.drives if d.id not in before.drives_by_id)


def _list_data_steps(before: ClusterLayout, after: ClusterLayout) -> Iterator[str]:
    slots = (slot for each in after.sets for slot in each.slots)
    if targets := {slot.drive for slot in slots if slot.id not in before.places_by_slot}:
        yield f"rebuild the lost shards on {name_drives(after, targets)}"
    if lost_targets.find_abandoned(before, after):
        yield "end the change, and serve the objects that had not moved"
    elif _is_cancelled(before, after):
        yield "cancel the change: finish its running step, and then move the objects back"
    elif after.plan != before.plan:
        nodes = {after.drives_by_id[drive].node for drive in after.planned_drives}
        where = f" of {format_count(len(nodes), 'node')}" if len(before.nodes) > 1 else ""
        yield (
            f"store the objects as {format_code(after.final_plan[0].geometry)} on "
            f"{format_count(len(after.planned_drives), 'drive')}{where}"
        )
    spares = defaultdict[str, list[str]](list)
    for drive in (each for each in after.drives if not each.is_evicted):
        if drive.state is MemberState.ACTIVE and drive.id not in after.planned_drives:
            if (old := before.drives_by_id.get(drive.id)) is None:
                spares[f": {explain_spare(after, drive.node)}"].append(drive.id)
            elif drive.id in before.planned_drives or (old.is_new and not drive.is_new):
                spares[
                    ", which later changes may use; `holdfast drive remove` prevents that"
                ].append(drive.id)
    for reason, ids in spares.items():
        yield f"keep {name_drives(after, ids)} as {'spares' if ids[1:] else 'a spare'}{reason}"
