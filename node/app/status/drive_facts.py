"""Derives the sizes that layout changes are planned with from the nodes' status reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from node.app.status.reports import DriveReport, NodeReport
from node.app.status.sets import measure_room
from node.cluster.layout.assessment import DriveFacts, SlotFacts


def build_drive_facts(reports: Mapping[str, NodeReport]) -> dict[str, DriveFacts]:
    return derive_facts(list_online_drives(reports))


def list_online_drives(reports: Mapping[str, NodeReport]) -> list[DriveReport]:
    reported = (drive for report in reports.values() for drive in report.drives)
    return [d for d in reported if d.state == "online" and d.drive_id and d.total_bytes]


def derive_facts(
    drives: Sequence[DriveReport], used: Collection[str] | None = None
) -> dict[str, DriveFacts]:
    """The `used` drives (by default, all) on one file system divide its free space."""
    filling = (drive for drive in drives if used is None or drive.drive_id in used)
    sharing = Counter(filter(None, (drive.location.file_system for drive in filling)))
    found = {}
    for drive in drives:
        stored_bytes = drive.live_bytes or 0
        sharers = sharing[drive.location.file_system] or 1
        # Deleted data is freed when space is needed, and must not make the drive look smaller. While it is being
        # freed, it may be reported as free too.
        freed_bytes = drive.free_bytes + (drive.reclaimable_bytes or 0) * sharers
        free_bytes = max(min(freed_bytes, drive.total_bytes - stored_bytes), drive.free_bytes)
        room_bytes = measure_room(replace(drive, free_bytes=free_bytes, full=False), sharers)
        found[drive.drive_id] = DriveFacts(
            capacity_bytes=stored_bytes + room_bytes,
            stored_bytes=stored_bytes,
            reserve_bytes=min(drive.reserve_bytes or 0, drive.free_bytes) // sharers,
            slots={
                slot.id: SlotFacts(
                    stored_bytes=slot.live_bytes,
                    is_rebuilding=slot.is_rebuilding,
                    lacks_data=slot.lacks_data,
                )
                for slot in drive.slots
            },
        )
    return found
