"""Removes a dropped slot, and empties a drive that has left the cluster so that it can serve again under a new id.

The data is first renamed, which is quick, and then deleted in the background. A reset replaces format.json last, so the
node keeps its identity on its only drive, and an interrupted reset is repeated.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import threading
from collections.abc import Iterable

import msgspec

from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files
from node.storage_engine.catalog import ballast
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.slot_list import parse_slot_list

# The catalog goes first: without it, the rest is never served. RETIRED may hold an only copy, and has its own expiry.
_DATA = (folder_files.CATALOG, folder_files.JOURNAL, folder_files.SHARDS, folder_files.SEGMENTS)


class _Format(msgspec.Struct):
    drive_id: str
    cluster_id: str = ""
    revision: int = 0
    replaces: str | None = None


def is_candidate(data: bytes) -> bool:
    """Returns whether format.json belongs to a drive that is being enrolled, and so has never held data."""
    with contextlib.suppress(msgspec.MsgspecError):
        return msgspec.json.decode(data, type=_Format).replaces is not None
    return False


def check_reset(there: bytes, old_id: bytes, wanted: bytes) -> None:
    """Raises DriveError unless the layout in `wanted` has no use for the drive."""
    if not there or folder_files.parse_drive_id(there) != old_id:
        raise DriveError(DriveFault.WRONG_DRIVE, "the drive is no longer at its path")
    old, new = (msgspec.json.decode(data, type=_Format) for data in (there, wanted))
    if new.replaces is None or new.cluster_id != old.cluster_id or new.revision < old.revision:
        raise DriveError(DriveFault.BAD_REQUEST, "the new format does not succeed the drive's")
    listed = parse_slot_list(wanted, old.drive_id)
    if listed is None or listed.serving:
        raise DriveError(DriveFault.BAD_REQUEST, "the drive still belongs to an erasure set")


def quarantine_contents(path: str, old_id: bytes) -> None:
    """Keeps the data of all slots for a while, because it is not known to be elsewhere."""
    try:
        _move(
            path,
            (*_DATA, folder_files.SLOTS),
            path,
            folder_files.QUARANTINE,
            f"drive-{old_id.hex()}",
        )
    except OSError as error:
        raise from_os_error(error, "moving the old contents aside", writing=True) from error


def discard_slot(path: str, drive_id: bytes, slot_id: bytes) -> None:
    """Durably removes a closed slot's data, if there is any. Raises DriveError."""
    if slot_id != drive_id and slot_id not in folder_files.list_slot_folders(path):
        return
    source, label = folder_files.slot_path(path, drive_id, slot_id), f"slot-{slot_id.hex()}"
    try:
        if kept := _list_only_copies(source, is_top=slot_id == drive_id):
            _move(source, kept, path, folder_files.SALVAGED, label)
        if slot_id == drive_id:
            folder = _move(path, _DATA, path, folder_files.DISCARDED, label)
            _take_back_ballast(folder, path)
        else:
            folder = _move(
                os.path.dirname(source), [slot_id.hex()], path, folder_files.DISCARDED, label
            )
    except OSError as error:
        raise from_os_error(error, "discarding a slot", writing=True) from error
    _start_deleting(folder)


def _list_only_copies(source: str, *, is_top: bool) -> list[str]:
    """Returns the folders of a slot whose files have not moved with its keys, and that only the operator deletes."""
    there = os.listdir(source)
    names = [] if is_top else [folder_files.SALVAGED]
    if folder_files.JOURNAL in there:
        names.append(folder_files.QUARANTINE)
    return [name for name in names if name in there and os.listdir(os.path.join(source, name))]


def _take_back_ballast(folder: str, path: str) -> None:
    """A full drive would not allocate a new one."""
    old, new = (os.path.join(each, folder_files.CATALOG, ballast.NAME) for each in (folder, path))
    if os.path.exists(old):
        os.makedirs(os.path.dirname(new), exist_ok=True)
        os.rename(old, new)


def _move(source: str, names: Iterable[str], path: str, parent: str, label: str) -> str:
    """Moves entries of `source` to a new folder in the drive's `parent`, and returns that."""
    # An interrupted attempt may have left a folder, which is being deleted.
    folder = os.path.join(path, parent, f"{label}-{os.urandom(4).hex()}")
    os.makedirs(folder, exist_ok=True)
    folder_files.sync_directory(os.path.dirname(folder))
    folder_files.sync_directory(path)
    for name in names:
        if name in os.listdir(source):
            os.rename(os.path.join(source, name), os.path.join(folder, name))
            folder_files.sync_directory(folder)
            folder_files.sync_directory(source)
    return folder


def has_discarded_data(path: str) -> bool:
    try:
        return bool(os.listdir(os.path.join(path, folder_files.DISCARDED)))
    except OSError:  # usually there is no such folder
        return False


def start_deleting_discarded_data(path: str) -> None:
    parent = os.path.join(path, folder_files.DISCARDED)
    with contextlib.suppress(OSError):  # usually there is none
        for name in os.listdir(parent):
            _start_deleting(os.path.join(parent, name))


def _start_deleting(folder: str) -> None:
    """Ignores errors, because the next start tries again."""
    threading.Thread(target=shutil.rmtree, args=(folder, True), name="discard", daemon=True).start()
