"""Encodes in heartbeat fields which of a node's slots serve, and which are being rebuilt.

Each field is a mask of drive numbers. A slot normally has the state of its drive. A field for a single erasure set
exists only while one of its slots differs, so the heartbeats of a settled cluster do not grow with its sets.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from node.cluster.drives.monitored_drive import DriveState, MonitoredDrive

SLOT_FIELDS = "slots_"
# Each is followed by the index of a set or, if one drive has both slots of a mirror, by the label of a slot.
SLOTS_STARTING = f"{SLOT_FIELDS}starting_"  # the drive is online, but the slot does not serve yet
SLOTS_REBUILDING = f"{SLOT_FIELDS}rebuilding_"  # unlike another slot of the drive


def is_drive_rebuilding(drive: MonitoredDrive) -> bool:
    """Returns whether all slots of the drive are being rebuilt."""
    if drive.usage is None or not drive.usage.rebuilding:
        return False
    return all(drive.is_slot_rebuilding(slot.slot_id) for slot in drive.slots)


def build_slot_masks(drives: Iterable[MonitoredDrive]) -> dict[str, int]:
    masks: Counter[str] = Counter()
    for drive in drives:
        sets = [slot.set_index for slot in drive.slots]
        for slot in drive.slots:
            name = slot.label if sets.count(slot.set_index) > 1 else slot.set_index
            if drive.state is DriveState.ONLINE and not drive.is_slot_serving(slot.slot_id):
                masks[f"{SLOTS_STARTING}{name}"] |= 1 << drive.number
            if drive.is_slot_rebuilding(slot.slot_id) and not is_drive_rebuilding(drive):
                masks[f"{SLOTS_REBUILDING}{name}"] |= 1 << drive.number
    return masks
