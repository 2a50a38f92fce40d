"""Finds the folder of a damaged slot whose successor is on the same drive."""

from __future__ import annotations

from node.storage_engine import folder_files
from node.storage_engine.slot_list import parse_slot_list
from node.storage_engine.slot_record import read_slot_record


def find_superseded_folder(path: str, data: bytes, slot_id: bytes) -> str | None:
    """Returns the folder that last held this slot's place. `data` is format.json. Raises DriveError."""
    if (listed := parse_slot_list(data)) is None or slot_id not in listed.serving:
        return None
    drive_id = folder_files.parse_drive_id(data)
    record, place = read_slot_record(path, drive_id), listed.places[slot_id]
    former = [s for s in record.slots if s in listed.superseded and record.places.get(s) == place]
    newest = max(former, key=record.slots.__getitem__, default=None)
    return folder_files.slot_path(path, drive_id, newest) if newest else None
