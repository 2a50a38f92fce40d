"""Describes what a layout change still has to do, and what is missing for full redundancy."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from erasure.key_ranges import POINTS, measure_moves, measure_shares
from erasure.planning.transfers import measure_cost, measure_movement
from node.api.admin import models
from node.app.maintenance import Maintenance
from node.app.status.layout import lost_targets
from node.app.status.layout.advisor import Outlook
from node.app.status.layout.summary import name_drives, shorten_names
from node.app.status.reports import NodeReport
from node.base.limits import MIB
from node.base.model.quantities import format_duration
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import MemberState
from node.cluster.layout.assessment import (
    Facts,
    is_slot_complete,
    measure_moving_share,
    measure_slot_bytes,
    measure_stored_bytes,
)
from node.cluster.layout.controller import is_changing
from node.cluster.layout.drive_watch import DriveWatch
from node.cluster.layout.recovery import list_lost_drives, list_lost_target_slots
from node.cluster.layout.voters import find_wanted_voters

_MIN_MEASURABLE_BYTES = 4 * MIB  # less is mostly the size of the catalogs


def describe_progress(
    layout: ClusterLayout,
    maintenance: Maintenance,
    reports: Mapping[str, NodeReport],
    outlook: Outlook,
) -> models.LayoutNotes:
    """`reports` are those of the online nodes."""
    controller = maintenance.layout
    needed = layout.planned_drives.union(slot.drive for slot in list_lost_target_slots(layout))
    lost = (layout.drives_by_id[d] for d in list_lost_drives(layout) & needed)
    evicted = dict(_list_evicted(layout, controller.watch, reports))
    rebuilding = {
        s.id for r in reports.values() for d in r.drives for s in d.slots if s.is_rebuilding
    }
    return models.LayoutNotes(
        pending=shorten_names(
            layout,
            (
                *_list_change_steps(layout, maintenance),
                *_list_voter_steps(layout, reports),
                *_list_starting_spares(layout, reports),
                *list_closing_drives(layout, reports),
            ),
        ),
        rebuilding=tuple(dict.fromkeys(_list_rebuilding_drives(layout, maintenance, reports))),
        lost=tuple(sorted({str(d) if d.node in layout.nodes else d.node for d in lost})),
        evicted=tuple(evicted),
        problems=shorten_names(
            layout,
            (
                *lost_targets.list_remedies(layout, set(controller.watch.failed), rebuilding),
                *outlook.missing,
                *controller.takeover_problems,
                *_list_coming_recoveries(layout, controller.watch, reports, outlook),
            ),
        ),
        notes=shorten_names(layout, evicted.values()),
        advice=shorten_names(layout, outlook.hints),
        stalled_s=max(report.move.stalled_s for report in reports.values()),
    )


def measure_progress(
    layout: ClusterLayout, facts: Facts, counted_share: float
) -> models.ChangeProgress:
    """Takes the fraction of all objects that the nodes have counted in this step. It is slow with many sets."""
    moves = measure_moves(layout.former_ranges or layout.ranges, layout.ranges)
    moved = max(counted_share, _measure_arrived_share(layout, facts, {t for _, t in moves}))
    step_left = max(moves.total() / POINTS - moved, 0)
    left = measure_moving_share(layout.current_plan, layout.final_plan) + step_left
    cost = measure_movement(layout.current_plan, layout.final_plan)
    for indexes, share in moves.items():
        source, target = (layout.sets_by_index[index].with_share(0) for index in indexes)
        cost += step_left * share / moves.total() * measure_cost(source, target)
    total = measure_moving_share(layout.undo_plan, layout.final_plan) if layout.undo_plan else 0
    return models.ChangeProgress(
        share_left=min(left, 1),
        bytes_left=round(measure_stored_bytes(layout, facts) * cost),
        done=max(1 - left / total, 0) if total else None,
    )


def _measure_arrived_share(layout: ClusterLayout, facts: Facts, targets: set[int]) -> float:
    """Returns what the targets hold beyond their earlier share. Unlike the nodes' counts, it survives restarts."""
    sizes = {s.index: s.geometry.k * measure_slot_bytes(s, facts) for s in layout.sets_with_keys}
    is_unknown = any(
        not any(is_slot_complete(slot, facts) for slot in each.slots)
        for each in layout.sets_with_keys
    )
    if is_unknown or (total := sum(sizes.values())) < _MIN_MEASURABLE_BYTES:
        return 0
    before = measure_shares(layout.former_ranges or layout.ranges)
    return sum(sizes[index] / total - before[index] / POINTS for index in targets)


def _list_change_steps(layout: ClusterLayout, maintenance: Maintenance) -> Iterator[str]:
    if not is_changing(layout):
        return
    new = {d.id for d in layout.drives if d.is_new and d.state is MemberState.ACTIVE}
    if online := set(filter(maintenance.layout.watch.is_online, new)):
        yield f"planning how to use {name_drives(layout, online)}"
    if new - online:
        yield f"waiting for {name_drives(layout, new - online)} to come online"
    if layout.is_placement_changing:
        yield "objects are moving"
        job = "rebalance" if layout.former_ranges else "rebuild"
        if maintenance.engine.scheduler.is_paused(job):
            yield f"the {job} job is paused: run `holdfast jobs resume {job}`"
    elif not new:
        yield "the change is being completed"
    leaving = [node.id for node in layout.members if node.state is MemberState.LEAVING]
    yield from (f"{node} is leaving: keep it running" for node in leaving)
    for drive in layout.drives:
        if drive.state is MemberState.LEAVING and drive.node not in leaving:
            yield f"{drive} is leaving: keep it connected"
    yield from (f"waiting: {reason}" for reason in maintenance.layout.awaited)


def _list_voter_steps(layout: ClusterLayout, reports: Mapping[str, NodeReport]) -> Iterator[str]:
    """The cluster tolerates the loss of a node only once the lock servers have followed the data."""
    wanted = find_wanted_voters(layout)
    if set(wanted).intersection(reports) - set(layout.voters) or set(layout.voters) - set(wanted):
        yield "the lock servers are moving to the nodes that hold data"


def _list_starting_spares(
    layout: ClusterLayout, reports: Mapping[str, NodeReport]
) -> Iterator[str]:
    """Omits offline nodes and failed spares, which would keep a change from ever ending."""
    known = {(node, d.index): d for node, report in reports.items() for d in report.drives}
    for drive in (d for d in layout.spares if d.node in reports and not (d.is_new or d.is_evicted)):
        found = known.get((drive.node, drive.number))
        if (
            found is None
            or found.state == "starting"
            or (found.state == "online" and not (found.drive_id == drive.id and found.total_bytes))
        ):
            yield f"{drive} is starting"


def list_space_problems(layout: ClusterLayout, reports: Mapping[str, NodeReport]) -> Iterator[str]:
    """A write that a full drive refuses is acknowledged with fewer shards than the layout's tolerance assumes."""
    full = {drive.drive_id for report in reports.values() for drive in report.drives if drive.full}
    blocking = {
        drive
        for each in layout.sets_with_keys
        for report in reports.values()
        if report.fewest_shards.get(each.index, each.geometry.n) < each.geometry.n
        for drive in full.intersection(each.drives)
    }
    if blocking:
        names = name_drives(layout, blocking)
        yield f"some objects have less redundancy until there is space on {names}: see `holdfast status`"


def list_closing_drives(layout: ClusterLayout, reports: Mapping[str, NodeReport]) -> Iterator[str]:
    """A report from before the removal still lists the drive as online."""
    for node in filter(reports.__contains__, layout.nodes):
        online = (d for d in reports[node].drives if d.state == "online" and d.drive_id)
        paths = {drive.path for drive in online if drive.drive_id not in layout.drives_by_id}
        for path in sorted(paths.union(reports[node].closing_paths)):
            yield f"{node}{path} is being closed"


def _list_rebuilding_drives(
    layout: ClusterLayout, maintenance: Maintenance, reports: Mapping[str, NodeReport]
) -> Iterator[str]:
    """Includes the slots that a drive has yet to create, so that `--wait` does not end before a rebuild begins."""
    cluster = maintenance.engine.cluster
    for view in cluster.views:
        for slot in sorted(cluster.rebuilding_slots(view) & cluster.online_slots(view)):
            yield f"{view.slots[slot].node}{view.slots[slot].path}"
    online = {d.drive_id: d for r in reports.values() for d in r.drives if d.state == "online"}
    complete = {s.id for drive in online.values() for s in drive.slots if not s.is_rebuilding}
    serving = online.keys() - list_lost_drives(layout)
    for each in (s for erasure_set in layout.sets_with_keys for s in erasure_set.slots):
        is_replaced = layout.places_by_slot[each.id][0].view > 0
        if is_replaced and each.drive in serving and each.id not in complete:
            yield str(layout.drives_by_id[each.drive])


def _list_coming_recoveries(
    layout: ClusterLayout, watch: DriveWatch, reports: Mapping[str, NodeReport], outlook: Outlook
) -> Iterator[str]:
    delays_s, holders = {}, {drive for each in layout.sets_with_keys for drive in each.drives}
    for drive in (each for each in layout.drives if each.id in holders):
        is_coming = drive.id in outlook.recoverable and drive.state is not MemberState.LOST
        if is_coming and (delay_s := watch.seconds_until_recovery(drive.id)):
            member = ("drive", str(drive)) if drive.node in reports else ("node", drive.node)
            delays_s[member] = delay_s
    for (kind, name), delay_s in delays_s.items():
        when = "only" if math.isinf(delay_s) else f"in {format_duration(delay_s)}, or now"
        yield f"{name} is rebuilt on other drives {when} with `holdfast {kind} remove {name} --lost`"


def _list_evicted(
    layout: ClusterLayout, watch: DriveWatch, reports: Mapping[str, NodeReport]
) -> Iterator[tuple[str, str]]:
    """Yields the name and the remedy of each failed node and drive that no object depends on any more."""
    needed = {slot.drive for each in layout.sets for slot in (*each.slots, *each.superseded)}
    rebuilt = "its data has been rebuilt on other drives"
    for drive in layout.spares:
        node = drive.node
        if not drive.is_evicted or drive.id in needed:
            continue
        if watch.is_online(drive.id):
            yield str(drive), f"{drive} works again, and gets data once it has stayed online"
        elif node in reports:
            remedy = f"mount a new drive there, or run `holdfast drive remove {drive} --lost`"
            yield str(drive), f"{drive} has failed, and {rebuilt}: {remedy}"
        elif needed.isdisjoint(each.id for each in layout.drives_of(node)):
            remedy = f"start it, or run `holdfast node remove {node} --lost`"
            yield node, f"{node} is offline, and {rebuilt}: {remedy}"
