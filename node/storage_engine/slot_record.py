"""The durable record of the slots that a drive has created, which tells a lost slot from one that is yet to be made."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

import msgspec
from xxhash import xxh3_64_digest

from node.base.protocol.unverified_slots import SlotOrigin
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError
from node.storage_engine.slot_list import SlotList, parse_slot_list

_CHECKSUM_BYTES = 8


class SlotRecord(msgspec.Struct, frozen=True, kw_only=True):
    drive_id: bytes
    revision: int = -1  # of the newest layout that was applied
    slots: dict[bytes, int]  # those that may hold data, with their `since`
    disposable: frozenset[bytes] = frozenset()  # dropped, or not yet completely created
    places: dict[bytes, tuple[int, int]] = {}  # the layout omits those of superseded slots
    origins: dict[bytes, SlotOrigin] = {}  # for the check before a dropped slot is deleted

    def encode(self) -> bytes:
        data = msgspec.msgpack.encode(self)
        return xxh3_64_digest(data) + data

    def list_missing(self, listed: SlotList) -> list[bytes]:
        """Returns the slots to create. An older layout may list some that were dropped since."""
        is_current = listed.revision >= self.revision
        return [each for each in listed.serving if is_current and each not in self.slots]

    def apply(self, listed: SlotList, folders: Iterable[bytes]) -> SlotRecord:
        """Returns the record that must be durable before any folder is created or deleted."""
        # A folder is unknown only if the record was lost.
        found = {each: listed.revision for each in folders if each not in self.disposable}
        slots = found | self.slots
        # format.json has no checksum, so a slot that vanishes from a known revision shows damage.
        dropped = {
            slot_id
            for slot_id, since in slots.items()
            if listed.revision > self.revision and listed.is_dropped(slot_id, since)
        }
        known = (listed.first_origins | self.origins).items()
        origins = {each: at for each, at in known if each in slots or each in self.disposable}
        return SlotRecord(
            drive_id=self.drive_id,
            revision=max(self.revision, listed.revision),
            slots={each: since for each, since in slots.items() if each not in dropped},
            disposable=self.disposable | dropped | (set(self.list_missing(listed)) - set(slots)),
            places={each: at for each, at in self.places.items() if each not in dropped}
            | listed.places,
            origins=origins | listed.origins if listed.revision >= self.revision else origins,
        )


def read_slot_record(path: str, drive_id: bytes) -> SlotRecord:
    """Without an intact record, only the top slot is known. Raises DriveError."""
    stored = folder_files.read_small_file(path, folder_files.SLOT_RECORD_NAME)
    checksum, data = stored[:_CHECKSUM_BYTES], stored[_CHECKSUM_BYTES:]
    if checksum == xxh3_64_digest(data):
        record = msgspec.msgpack.decode(data, type=SlotRecord)
        if record.drive_id == drive_id:
            return record
    return SlotRecord(drive_id=drive_id, slots={drive_id: 0})


def find_predecessor(old_path: str, data: bytes, slot_id: bytes) -> str | None:
    """Returns the folder in which another drive held this slot's place. Its other slots hold different shards."""
    with contextlib.suppress(DriveError):
        former = folder_files.read_small_file(old_path, folder_files.FORMAT_NAME)
        if (old := parse_slot_list(former)) and (new := parse_slot_list(data)):
            old_drive = folder_files.parse_drive_id(former)
            places = read_slot_record(old_path, old_drive).places | old.places
            for old_id, place in places.items():
                if place == new.places.get(slot_id):
                    return folder_files.slot_path(old_path, old_drive, old_id)
    return None
