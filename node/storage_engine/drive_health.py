"""The health check of an open drive, with one test write for all its slots."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from node.base.protocol.drive_ops import DriveFault, DriveHealthReport, Failed, ScrubState
from node.storage_engine import folder_files, slot_guard
from node.storage_engine.drive_resources import DriveResources
from node.storage_engine.errors import DriveError
from node.storage_engine.store import DriveStore


def check_drive(
    drive_id: bytes,
    shared: DriveResources,
    stores: Sequence[DriveStore],
    damaged: tuple[tuple[bytes, Failed], ...],
) -> DriveHealthReport:
    """Runs on its own thread, so stores may be closed meanwhile. Raises DriveError if any open one has a fault."""
    for store in stores:
        store.require_in_place()
    data = folder_files.read_format(shared.path)
    if not data or folder_files.parse_drive_id(data) != drive_id:
        raise DriveError(
            DriveFault.WRONG_DRIVE, "format.json was replaced or removed", condemns=True
        )
    # On a copy-on-write file system, even overwriting the check file needs space.
    took_s = shared.ballast.shrink_until_done(lambda: folder_files.run_health_check(shared.path))
    shared.ballast.adjust_size()
    if shared.discarded_bytes and not slot_guard.has_discarded_data(shared.path):
        shared.discarded_bytes = 0
    space = shared.space
    total, _ = space.refresh()
    top = drive = DriveHealthReport(
        total,
        space.usable_bytes,
        0,
        0,
        0,
        took_s,
        reserve_bytes=space.reserve_bytes,
        full=space.is_full,
        shortage=space.shortage,
    )
    slots = {}
    for store in stores:
        try:
            report = store.check_health(drive)
        except DriveError as error:
            if error.condemns:
                store.fail(error)
            if store.failure is None:
                raise
            report, damaged = None, (*damaged, (store.drive_id, error.to_reply()))
        if report is None:
            continue
        if store.drive_id == drive_id:
            top = report
        if store.serves_keys:
            slots[store.drive_id] = report
    report = top if slots.keys() <= {drive_id} else _add_up(top, slots)
    unverified, cleared = slot_guard.list_slots(shared.path)
    report = replace(report, damaged=damaged, unverified_slots=unverified, cleared_slots=cleared)
    return _add_discarded_space(drive_id, shared, report)


def _add_discarded_space(
    drive_id: bytes, shared: DriveResources, report: DriveHealthReport
) -> DriveHealthReport:
    """Counts dropped slots as reclaimable until they are deleted, so that the drive does not seem to shrink."""
    last = shared.last_report or report
    before, after = (dict(each.slots) or {drive_id: each} for each in (last, report))
    gone = before.keys() - after.keys() - dict(report.damaged).keys()
    dropped = sum(_sum_used_bytes(before[slot]) for slot in gone)
    missing = last.free_bytes + _sum_used_bytes(last) - report.free_bytes - _sum_used_bytes(report)
    shared.discarded_bytes = max(min(shared.discarded_bytes + dropped, missing), 0)
    shared.last_report = replace(
        report, reclaimable_bytes=report.reclaimable_bytes + shared.discarded_bytes
    )
    return shared.last_report


def _sum_used_bytes(report: DriveHealthReport) -> int:
    return report.live_bytes + report.reclaimable_bytes


def _add_up(top: DriveHealthReport, slots: dict[bytes, DriveHealthReport]) -> DriveHealthReport:
    reports = slots.values()
    scrubs = [each.scrub for each in reports]
    return replace(
        top,
        keys_estimate=sum(each.keys_estimate for each in reports),
        undecided=sum(each.undecided for each in reports),
        repair_queue=sum(each.repair_queue for each in reports),
        rebuilding=any(each.rebuilding for each in reports),
        scrub=ScrubState(
            started_s=min((each.started_s for each in scrubs if each.started_s), default=0.0),
            finished_s=min(each.finished_s for each in scrubs),
            keys=sum(each.keys for each in scrubs),
            size_bytes=sum(each.size_bytes for each in scrubs),
            faults=sum(each.faults for each in scrubs),
        ),
        counted_s=min(each.counted_s for each in reports),
        live_bytes=sum(each.live_bytes for each in reports),
        reclaimable_bytes=sum(each.reclaimable_bytes for each in reports),
        uses_segments=all(each.uses_segments for each in reports),
        unconverted_bytes=sum(each.unconverted_bytes for each in reports),
        needs_recount=any(each.needs_recount for each in reports),
        journal_problem=max(each.journal_problem for each in reports),
        lacks_data=any(each.lacks_data for each in reports),
        slots=tuple(slots.items()),
    )
