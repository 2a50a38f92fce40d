"""Derives the sizes that layout changes are planned with from the nodes' status reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from node.app.status.reports import NodeReport
from node.app.status.sets import measure_room
from node.cluster.layout.assessment import DriveFacts, SlotFacts


def build_drive_facts(reports: Mapping[str, NodeReport]) -> dict[str, DriveFacts]:
    """Drives on one file system divide its free space, and other programs' files reduce the capacity."""
    reported = (drive for report in reports.values() for drive in report.drives)
    drives = [d for d in reported if d.state == "online" and d.drive_id and d.total_bytes]
    sharing = Counter(filter(None, (d.location.file_system for d in drives)))
    found = {}
    for drive in drives:
        stored_bytes = drive.live_bytes or 0
        room_bytes = measure_room(drive, sharing[drive.location.file_system] or 1)
        found[drive.drive_id] = DriveFacts(
            capacity_bytes=stored_bytes + room_bytes,
            stored_bytes=stored_bytes,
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
