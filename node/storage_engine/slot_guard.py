"""The only code that deletes a slot. It needs evidence from the slot's data, whatever a layout says (decision 0070).

A slot without live records is deleted at once. Any other moves to unverified/, where nothing expires. The node then
looks its records up in the cluster (node.services.rebalance.slot_verifier).
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import threading

import msgspec
from msgspec.structs import replace

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.unverified_slots import (
    DeleteVerified,
    ListUnverified,
    SlotOrigin,
    UnverifiedPage,
)
from node.storage_engine import folder_files
from node.storage_engine.closed_catalog import list_live_records
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.folder_files import DISCARDED, UNVERIFIED

_ORIGIN_NAME = "origin.json"
_CLEARED_NAME = "cleared"  # in UNVERIFIED: the ids of the latest slots that have passed the check
_MAX_CLEARED = 32  # each status report carries them
_FOLDER_NAME = re.compile(r"slot-([0-9a-f]{32})-[0-9a-f]{8}")
_recording = threading.Lock()


def release_slot(path: str, folder: str, slot_id: bytes, origin: SlotOrigin) -> None:
    """Takes a closed slot's folder away, in one durable rename. Raises DriveError or OSError."""
    name = f"slot-{slot_id.hex()}-{os.urandom(4).hex()}"
    try:
        is_empty = list_live_records(folder, b"") == UnverifiedPage()
    except DriveError, OSError:  # the node's check tries again, and reports it
        is_empty = False
    if is_empty:
        _delete(path, folder, name, origin)
    else:
        folder_files.write_atomically(folder, _ORIGIN_NAME, msgspec.json.encode(origin))
        move_durably(folder, path, UNVERIFIED, name)


def run_op(path: str, op: ListUnverified | DeleteVerified) -> drive_ops.Reply:
    """Needs a thread of its own. A failure does not concern the slots that serve, so it never condemns the drive."""
    folder = os.path.join(path, UNVERIFIED, op.folder)
    try:
        if op.folder not in list_slots(path)[0]:
            raise DriveError(DriveFault.NOT_FOUND, f"{folder} is missing")
        origin = _read_origin(folder)
        if isinstance(op, ListUnverified):
            return replace(list_live_records(folder, op.after), origin=origin)
        _delete(path, folder, op.folder, origin)
    except OSError as error:
        return from_os_error(error, folder, writing=False).to_reply()
    except DriveError as error:
        return error.to_reply()
    return drive_ops.Done()


def list_slots(path: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the names of the unverified folders, and the ids of the cleared slots."""
    try:
        names = sorted(filter(_FOLDER_NAME.fullmatch, os.listdir(os.path.join(path, UNVERIFIED))))
    except OSError:  # usually there is no such folder
        return (), ()
    kept = set(map(_parse_slot_id, names))
    return tuple(names), tuple(each for each in _read_cleared(path) if each not in kept)


def forget_cleared_slots(path: str) -> None:
    """A drive that is reset may come from a copy of the cluster, whose slots have the same ids."""
    if _read_cleared(path):
        folder_files.write_atomically(os.path.join(path, UNVERIFIED), _CLEARED_NAME, b"")


def move_durably(source: str, path: str, *names: str) -> str:
    """Renames `source` to the entry `names` of the drive, whose parents it creates. Returns the new path."""
    target = os.path.join(path, *names)
    os.makedirs(os.path.dirname(target), exist_ok=True)
    for depth in range(len(names) - 1):
        folder_files.sync_directory(os.path.join(path, *names[:depth]))
    os.rename(source, target)
    folder_files.sync_directory(os.path.dirname(target))
    folder_files.sync_directory(os.path.dirname(source))
    return target


def start_deleting_discarded_data(path: str) -> None:
    parent = os.path.join(path, DISCARDED)
    with contextlib.suppress(OSError):  # usually there is none
        for name in os.listdir(parent):
            _start_deleting(os.path.join(parent, name))


def has_discarded_data(path: str) -> bool:
    try:
        return bool(os.listdir(os.path.join(path, DISCARDED)))
    except OSError:  # usually there is no such folder
        return False


def _delete(path: str, folder: str, name: str, origin: SlotOrigin) -> None:
    if origin.peers:
        _record_cleared(path, _parse_slot_id(name))
    _start_deleting(move_durably(folder, path, DISCARDED, name))


def _start_deleting(folder: str) -> None:
    """Ignores errors, because the next start tries again."""
    threading.Thread(target=shutil.rmtree, args=(folder, True), name="discard", daemon=True).start()


def _parse_slot_id(name: str) -> str:
    return name.split("-")[1]


def _read_origin(folder: str) -> SlotOrigin:
    data = folder_files.read_small_file(folder, _ORIGIN_NAME)
    try:
        return msgspec.json.decode(data, type=SlotOrigin)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return SlotOrigin()


def _read_cleared(path: str) -> list[str]:
    try:
        data = folder_files.read_small_file(os.path.join(path, UNVERIFIED), _CLEARED_NAME)
    except DriveError:
        return []
    return data.decode(errors="replace").split()[-_MAX_CLEARED:]


def _record_cleared(path: str, slot_id: str) -> None:
    """Ignores errors: a full drive needs the deletion, and a missing entry only makes the slot's peers keep more."""
    parent = os.path.join(path, UNVERIFIED)
    with _recording, contextlib.suppress(DriveError, OSError):
        os.makedirs(parent, exist_ok=True)
        ids = dict.fromkeys([*_read_cleared(path), slot_id])
        folder_files.write_atomically(parent, _CLEARED_NAME, "\n".join(ids).encode())
