"""Empties a drive that has left its erasure set, so that it can serve again under a new id.

The data is first renamed, which is quick, and then deleted in the background. format.json is replaced last and is never
missing, so the node keeps its identity on its only drive, and an interrupted reset is repeated.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import threading

import msgspec

from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import layout
from node.storage_engine.errors import DriveError, from_os_error

# The catalog goes first: without it, the rest is never served. RETIRED may hold an only copy, and has its own expiry.
_DATA = (layout.CATALOG, layout.JOURNAL, layout.SHARDS, layout.SEGMENTS)


class _Pool(msgspec.Struct):
    sets: tuple[tuple[str, ...], ...] = ()
    removed: bool = False


class _Format(msgspec.Struct):
    drive_id: str
    cluster_id: str = ""
    revision: int = 0
    replaces: str | None = None
    pools: tuple[_Pool, ...] = ()


def is_candidate(data: bytes) -> bool:
    """Returns whether format.json belongs to a drive that is being enrolled, and so has never held data."""
    with contextlib.suppress(msgspec.MsgspecError):
        return msgspec.json.decode(data, type=_Format).replaces is not None
    return False


def check_reset(there: bytes, old_id: bytes, wanted: bytes) -> bool:
    """Raises DriveError unless the layout in `wanted` has no use for the drive. Returns whether it was released."""
    if not there or layout.parse_drive_id(there) != old_id:
        raise DriveError(DriveFault.WRONG_DRIVE, "the drive is no longer at its path")
    old, new = (msgspec.json.decode(data, type=_Format) for data in (there, wanted))
    if new.replaces is None or new.cluster_id != old.cluster_id or new.revision < old.revision:
        raise DriveError(DriveFault.BAD_REQUEST, "the new format does not succeed the drive's")
    if any(old.drive_id in ids for pool in new.pools if not pool.removed for ids in pool.sets):
        raise DriveError(DriveFault.BAD_REQUEST, "the drive still belongs to an erasure set")
    return new.replaces == old.drive_id


def move_data_away(path: str, old_id: bytes, *, is_released: bool) -> None:
    """Only a released drive's data is known to be elsewhere. Other data is quarantined."""
    parent = os.path.join(path, layout.DISCARDED if is_released else layout.QUARANTINE)
    # An interrupted attempt may have left a folder, which is being deleted.
    folder = os.path.join(parent, f"drive-{old_id.hex()}-{os.urandom(4).hex()}")
    try:
        os.makedirs(folder, exist_ok=True)
        layout.sync_directory(parent)
        for name in _DATA:
            if name in os.listdir(path):
                os.rename(os.path.join(path, name), os.path.join(folder, name))
                layout.sync_directory(folder)
                layout.sync_directory(path)
    except OSError as error:
        raise from_os_error(error, "moving the old contents aside", writing=True) from error


def start_deleting_discarded_data(path: str) -> None:
    parent = os.path.join(path, layout.DISCARDED)
    with contextlib.suppress(OSError):  # usually there is none
        for name in os.listdir(parent):
            arguments = (os.path.join(parent, name), True)  # the next start retries after errors
            threading.Thread(
                target=shutil.rmtree, args=arguments, name="discard", daemon=True
            ).start()
