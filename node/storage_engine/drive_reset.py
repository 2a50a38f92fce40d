"""Removes a dropped slot, and empties a drive that has left the cluster so that it can serve again under a new id.

Nothing is deleted here: each slot goes to node.storage_engine.slot_guard. A reset replaces format.json last, so the
node keeps its identity on its only drive, and an interrupted reset is repeated.
"""

from __future__ import annotations

import contextlib
import os
import stat

import msgspec

from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.unverified_slots import SlotOrigin
from node.storage_engine import folder_files, slot_guard
from node.storage_engine.catalog import ballast
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.slot_list import SlotList, parse_origins, parse_slot_list
from node.storage_engine.slot_record import read_slot_record

# The catalog goes first: without it, the rest is never served. RETIRED may hold an only copy, and has its own expiry.
_DATA = (folder_files.CATALOG, folder_files.JOURNAL, folder_files.SHARDS, folder_files.SEGMENTS)
# Those of a diverged copy may have a higher version, which a start without a quorum would believe.
_IDENTITIES = (folder_files.IDENTITY_NAME, folder_files.IDENTITY_LOG)


class _Lineage(msgspec.Struct, frozen=True):
    starts: tuple[str, ...] = ()
    confirmed: str = ""
    unmet_peers: tuple[str, ...] = ()


class _Format(msgspec.Struct):
    drive_id: str
    cluster_id: str = ""
    node: str = ""
    replaces: str | None = None
    lineage: _Lineage = _Lineage()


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
    if new.replaces is None or new.cluster_id != old.cluster_id:
        raise DriveError(DriveFault.BAD_REQUEST, "the new format does not succeed the drive's")
    listed = parse_slot_list(wanted, old.drive_id)
    if listed is None or listed.serving:
        raise DriveError(DriveFault.BAD_REQUEST, "the drive still belongs to an erasure set")


def release_contents(path: str, old_id: bytes, wanted: bytes) -> None:
    """Durably removes all slots of a closed drive that is about to get the format `wanted`. Raises DriveError."""
    origins = read_slot_record(path, old_id).origins | parse_origins(_read_format(path))
    if _may_have_run_separately(_read_format(path), wanted):
        origins = {}  # the peers of its slots may have been other copies with the same ids
    slot_guard.forget_cleared_slots(path)
    for slot_id in (old_id, *folder_files.list_slot_folders(path)):
        origin = _check_origin(origins.get(slot_id), parse_slot_list(wanted))
        _release(path, old_id, slot_id, origin, (*_DATA, *_IDENTITIES))


def _may_have_run_separately(there: bytes, wanted: bytes) -> bool:
    old, new = (msgspec.json.decode(data, type=_Format) for data in (there, wanted))
    start, known = old.lineage.confirmed, new.lineage.starts
    has_unknown_start = start > min(known, default="") and start not in known
    return has_unknown_start or old.node in new.lineage.unmet_peers


def discard_slot(path: str, drive_id: bytes, slot_id: bytes) -> None:
    """Durably removes a closed slot's data, if there is any. Raises DriveError."""
    if slot_id == drive_id or slot_id in folder_files.list_slot_folders(path):
        listed = parse_slot_list(_read_format(path))
        is_being_created = listed is not None and slot_id in listed.serving
        origin = None if is_being_created else read_slot_record(path, drive_id).origins.get(slot_id)
        _release(path, drive_id, slot_id, _check_origin(origin, listed))


def release_quarantined(store_path: str, folder: str) -> None:
    """Removes the former contents of a drive from a quarantine. Raises DriveError or OSError."""
    path = store_path
    if folder_files.FORMAT_NAME not in os.listdir(path):  # a folder in SLOTS
        path = os.path.dirname(os.path.dirname(path))
        folder_files.parse_drive_id(_read_format(path))
    data, top_id = _read_format(folder), bytes(16)
    with contextlib.suppress(DriveError):  # it may have been retired for a damaged format.json
        top_id = folder_files.parse_drive_id(data)
    origins, listed = parse_origins(data), parse_slot_list(data)
    is_spent = folder_files.SPENT in os.listdir(folder)
    for slot_id in (*folder_files.list_slot_folders(folder), top_id):
        was_rebuilt = is_spent and not (listed and slot_id in listed.superseded)
        origin = msgspec.structs.replace(
            origins.get(slot_id, SlotOrigin()), was_rebuilt=was_rebuilt
        )
        source = folder_files.slot_path(folder, top_id, slot_id)
        _keep_only_copies(path, source, slot_id)
        slot_guard.release_slot(path, source, slot_id, origin)


def _read_format(folder: str) -> bytes:
    return folder_files.read_small_file(folder, folder_files.FORMAT_NAME)


def _check_origin(origin: SlotOrigin | None, listed: SlotList | None) -> SlotOrigin:
    """Forgets the origin if the layout has another history, in which the same ids name other slots."""
    if origin is None or listed is None:
        return SlotOrigin()
    revision, change = origin.change
    is_continued = revision <= listed.revision and listed.history.get(revision, change) == change
    return origin if is_continued or not change else SlotOrigin()


def _release(
    path: str,
    drive_id: bytes,
    slot_id: bytes,
    origin: SlotOrigin,
    top_names: tuple[str, ...] = _DATA,
) -> None:
    source = folder_files.slot_path(path, drive_id, slot_id)
    try:
        _keep_only_copies(path, source, slot_id)
        if slot_id == drive_id:
            source = _gather_top_slot(path, drive_id, top_names)
        slot_guard.release_slot(path, source, slot_id, origin)
    except OSError as error:
        raise from_os_error(error, "discarding a slot", writing=True) from error


def _keep_only_copies(path: str, source: str, slot_id: bytes) -> None:
    """Takes out of a slot's folder what its catalog does not describe. Only the operator deletes SALVAGED."""
    there, label = os.listdir(source), f"slot-{slot_id.hex()}-{os.urandom(4).hex()}"
    names = [] if source == path else [folder_files.SALVAGED]
    if folder_files.JOURNAL in there:
        names.append(folder_files.QUARANTINE)
    elif source != path and folder_files.QUARANTINE in there:
        with os.scandir(os.path.join(source, folder_files.QUARANTINE)) as entries:
            folders = [
                e.path for e in entries if stat.S_ISDIR(e.stat(follow_symlinks=False).st_mode)
            ]
        for folder in folders:
            release_quarantined(path, folder)
    for name in names:
        if name in there and os.listdir(kept := os.path.join(source, name)):
            slot_guard.move_durably(kept, path, folder_files.SALVAGED, label, name)


def _gather_top_slot(path: str, drive_id: bytes, names: tuple[str, ...]) -> str:
    """Moves the top slot to a folder, and returns that. Its name is fixed, so that a crash cannot split the slot."""
    parents = folder_files.UNVERIFIED, f"slot-{drive_id.hex()}-moving"
    os.makedirs(folder := os.path.join(path, *parents), exist_ok=True)
    for name in names:
        if name in os.listdir(path):
            # The attempt to open the drive after that crash has created some folders again.
            new = f"{name}-{os.urandom(4).hex()}" if name in os.listdir(folder) else name
            slot_guard.move_durably(os.path.join(path, name), path, *parents, new)
    for name in os.listdir(folder):
        _take_back_ballast(os.path.join(folder, name), path)
    return folder


def _take_back_ballast(catalog: str, path: str) -> None:
    """A full drive would not allocate a new one."""
    if os.path.exists(old := os.path.join(catalog, ballast.NAME)):
        os.makedirs(os.path.join(path, folder_files.CATALOG), exist_ok=True)
        os.rename(old, os.path.join(path, folder_files.CATALOG, ballast.NAME))
