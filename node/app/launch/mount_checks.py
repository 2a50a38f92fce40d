"""Checks the mounts under a node's folders.

With no drive mounted, an existing node looks like a new one. Only something outside the drives can tell them apart:
/etc/fstab, or the record that an earlier start left in the user's state directory. A container has neither.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote, unquote

from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.folders import Folder, read_drive_format
from node.base import file_lookup
from node.base.config.sources import get_os_environ
from node.runtime.system.file_systems import describe_power_loss_risk, read_table

FSTAB = "/etc/fstab"


def describe_missing_mount(folder: Folder) -> str:
    """Returns the cause and the remedy if the folder should be on a file system that is not mounted, or ""."""
    if folder.mount is None:
        return ""
    listed = {Path(row[1]) for row in read_table(FSTAB) if row[1:] and not row[0].startswith("#")}
    real = Path(os.path.realpath(folder.path))
    for point in (real, *real.parents):
        if str(point) == folder.mount.point:
            break
        if point in listed:
            return f"{point} is not mounted: mount it, or remove it from {FSTAB} to create a new, empty store there"
        if os.path.exists(record := _record_path(str(point))):
            return f"{point} is no longer mounted: mount it, or delete {record} to create a new, empty store there"
    return ""


def remember_mounts(drives: Sequence[Folder], other_drives: Sequence[str] = ()) -> None:
    """Records the drives' mount points, if this user has a writable state directory elsewhere."""
    points = sorted({drive.mount.point for drive in drives if drive.mount} - {"/"})
    excluded = [*points, *(drive.path for drive in drives), *other_drives]

    def remember(point: str) -> None:
        record = Path(os.path.realpath(_record_path(point)))
        with contextlib.suppress(OSError):
            if not any(map(record.is_relative_to, excluded)) and not file_lookup.exists(record):
                record.parent.mkdir(parents=True, exist_ok=True)
                record.touch()

    run_on_each_folder(points, remember)


def remember_added_drives(listed: Sequence[str], added: Sequence[str]) -> None:
    """Records the drives that only the listed ones name, for the day when those fail."""

    def remember(path: str) -> None:
        with contextlib.suppress(OSError):
            for drive in set(added) - set(listed):
                record = _record_path(path, "added") / quote(os.fsencode(drive), safe="")
                record.parent.mkdir(parents=True, exist_ok=True)
                record.touch()

    run_on_each_folder(listed, remember)


def describe_added_drives(path: str) -> str:
    """Returns the remedy if the store that was in this folder still exists on added drives, or ""."""
    record = _record_path(path, "added")
    try:
        added = sorted(unquote(name, errors="surrogateescape") for name in os.listdir(record))
    except OSError:
        return ""
    formats = run_on_each_folder(added, read_drive_format)
    if not (drives := list(filter(formats.get, added))):
        return ""
    return (
        f"{path} holds no drive, but its store has others: start the node with `holdfast serve "
        f"{shlex.join(drives)}`, or delete {record} to create a new, empty store or to join a cluster"
    )


def _record_path(point: str, kind: str = "mounts") -> Path:
    state = get_os_environ().get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path("/", state, "holdfast", kind, quote(os.fsencode(point), safe=""))


def list_file_system_warnings(folders: Sequence[Folder]) -> list[str]:
    risks = (describe_power_loss_risk(each.mount) for each in folders if each.mount)
    return list(dict.fromkeys(filter(None, risks)))
