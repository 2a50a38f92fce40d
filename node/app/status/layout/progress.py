"""Describes what a layout change still has to do, and what is missing for full redundancy."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from node.api.admin import models
from node.api.console.health_summary import format_duration
from node.app.maintenance import Maintenance
from node.app.status.drive_facts import build_drive_facts
from node.app.status.layout.plans import omit_lost_drives
from node.app.status.reports import NodeReport
from node.cluster.drives.format_file import DriveFormat
from node.cluster.drives.members import MemberState
from node.cluster.layout.advice import list_missing_room
from node.cluster.layout.assessment import Facts
from node.cluster.layout.controller import LayoutController, is_changing
from node.cluster.layout.recovery import list_absent_slots, recover
from node.cluster.layout.voters import find_wanted_voters


def describe_progress(
    layout: DriveFormat, maintenance: Maintenance, reports: Mapping[str, NodeReport]
) -> models.LayoutNotes:
    """`reports` are those of the online nodes."""
    facts = omit_lost_drives(layout, build_drive_facts(reports))
    vacant = list_absent_slots(layout)
    unfilled = list_absent_slots(recover(layout, facts)) if vacant else []
    drives = layout.drives_by_id
    lost = (str(drives[d]) if drives[d].node in layout.nodes else drives[d].node for d in unfilled)
    return models.LayoutNotes(
        pending=(
            *_list_change_steps(layout, maintenance),
            *(f"a spare is taking over from {drives[d]}" for d in vacant if d not in unfilled),
            *_list_voter_steps(layout, reports),
            *_list_drive_steps(layout, reports),
        ),
        rebuilding=tuple(_list_rebuilding_drives(maintenance)),
        lost=tuple(dict.fromkeys(lost)),
        problems=tuple(_list_problems(layout, maintenance.layout, facts)),
    )


def _list_change_steps(layout: DriveFormat, maintenance: Maintenance) -> Iterator[str]:
    if layout.coming_weights is not None:
        yield "the move of objects is being prepared"
    elif layout.former_weights is not None:
        yield "objects are moving to their new erasure sets"
    elif is_changing(layout):
        yield "the change is being completed"
    else:
        return
    job = "rebuild" if layout.coming_weights else "rebalance"
    if layout.is_placement_changing and maintenance.engine.scheduler.is_paused(job):
        yield f"the {job} job is paused: run `holdfast jobs resume {job}`"
    leaving = [node.id for node in layout.members if node.state is MemberState.LEAVING]
    yield from (f"{node} is leaving: keep it running" for node in leaving)
    for drive in layout.drives:
        if drive.state is MemberState.LEAVING and drive.node not in leaving:
            yield f"{drive} is leaving: keep it connected"
    yield from maintenance.layout.awaited


def _list_voter_steps(layout: DriveFormat, reports: Mapping[str, NodeReport]) -> Iterator[str]:
    """The cluster tolerates the loss of a node only once the lock servers have followed the data."""
    wanted = find_wanted_voters(layout)
    if set(wanted).intersection(reports) - set(layout.voters) or set(layout.voters) - set(wanted):
        yield "the lock servers are moving to the nodes that hold data"


def _list_drive_steps(layout: DriveFormat, reports: Mapping[str, NodeReport]) -> Iterator[str]:
    """Omits offline nodes and failed spares, which would keep a change from ever ending."""
    for drive in layout.drives:
        if drive.state is MemberState.RELEASED and drive.node in reports:
            yield f"{drive} is being emptied to become a spare"
    known = {(node, d.index): d for node, report in reports.items() for d in report.drives}
    for drive in (each for each in layout.spares if each.node in reports):
        found = known.get((drive.node, drive.number))
        if (
            found is None
            or found.state == "starting"
            or (found.state == "online" and not (found.drive_id == drive.id and found.total_bytes))
        ):
            yield f"{drive} is starting"


def _list_rebuilding_drives(maintenance: Maintenance) -> Iterator[str]:
    cluster = maintenance.engine.cluster
    for view in cluster.views:
        for slot in sorted(cluster.rebuilding_slots(view) & cluster.online_slots(view)):
            yield f"{view.slots[slot].node}{view.slots[slot].path}"


def _list_problems(
    layout: DriveFormat, controller: LayoutController, facts: Facts
) -> Iterator[str]:
    # A drive whose report is merely late has not failed.
    delays_s = {
        d: delay_s
        for d in layout.slots_by_drive
        if d not in facts and (delay_s := controller.watch.seconds_until_recovery(d)) is not None
    }
    vacant = list_absent_slots(layout)
    if not delays_s and not vacant:
        return
    # Until its delay has passed, a drive is expected back, and has a remedy of its own.
    awaited = [d for d in layout.slots_by_drive if delays_s.get(d) != 0 and d not in vacant]
    yield from list_missing_room(layout, facts, awaited)
    yield from controller.takeover_problems
    kept = recover(layout, facts, delays_s).slots_by_drive
    for drive_id, delay_s in delays_s.items():
        drive = layout.drives_by_id[drive_id]
        if drive_id not in kept and delay_s and drive.state is not MemberState.LOST:
            when = "only" if math.isinf(delay_s) else f"in {format_duration(delay_s)}, or now"
            yield f"a spare takes over from {drive} {when} with `holdfast drive remove {drive} --lost`"
