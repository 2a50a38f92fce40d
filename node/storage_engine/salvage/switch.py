"""Replaces the damaged catalog with a finished new one, in steps that can be repeated after a power failure.

The new catalog is built in salvaged/unfinished, which holds only copies. That folder gets a number when it is
durable. The damaged catalog moves into it first and the new one out of it last, so no node opens the drive in between.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

from node.base import file_lookup
from node.storage_engine import folder_files

NEW_CATALOG = "new-catalog"
UNNAMED = "unnamed"  # data that no recovered record refers to
UNNAMED_LIST = "unnamed.txt"  # the files that move there, relative to the drive
_UNFINISHED = "unfinished"
_ORIGINALS = (folder_files.CATALOG, folder_files.JOURNAL)


def find_latest_folder(drive: Path) -> Path | None:
    folders = [
        each
        for each in file_lookup.glob(drive, f"{folder_files.SALVAGED}/*")
        if each.name.isdecimal()
    ]
    return max(folders, key=lambda each: int(each.name), default=None)


def find_latest_journal(drive: Path) -> Path | None:
    """Returns the folder of the last salvage that set a journal aside."""
    folders = {
        file.parents[1]
        for file in file_lookup.glob(drive, f"{folder_files.SALVAGED}/*/{folder_files.JOURNAL}/0*")
    }
    numbered = (each for each in folders if each.name.isdecimal())
    return max(numbered, key=lambda each: int(each.name), default=None)


def find_interrupted_switch(drive: Path) -> Path | None:
    """Returns the folder of a switch that has begun. One that has not is undone, as the drive may have changed."""
    folder = find_latest_folder(drive)
    if folder is None or not file_lookup.exists(folder / NEW_CATALOG):
        return None
    if any(file_lookup.exists(folder / name) for name in _ORIGINALS):
        return folder
    _move(folder, folder.with_name(_UNFINISHED))
    return None


def create_work_folder(drive: Path) -> Path:
    remove_work_folder(drive)
    (drive / folder_files.SALVAGED).mkdir(0o700, exist_ok=True)
    work = drive / folder_files.SALVAGED / _UNFINISHED
    work.mkdir(0o700)
    return work


def remove_work_folder(drive: Path) -> None:
    shutil.rmtree(drive / folder_files.SALVAGED / _UNFINISHED, ignore_errors=True)
    if folder_files.is_empty_folder(str(drive / folder_files.SALVAGED)):
        (drive / folder_files.SALVAGED).rmdir()


def seal_work_folder(drive: Path, work: Path) -> Path:
    """Makes the folder durable and gives it to the drive's owner. Returns its new path."""
    owner = Path(folder_files.find_drive_path(str(drive)), folder_files.FORMAT_NAME).stat()
    for path in (*file_lookup.walk(work), work, work.parent):
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
        try:
            if os.geteuid() == 0 and os.fstat(descriptor).st_uid != owner.st_uid:
                os.fchown(descriptor, owner.st_uid, owner.st_gid)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    folder_files.sync_directory(str(drive))
    latest = find_latest_folder(drive)
    folder = work.with_name(str(int(latest.name) + 1 if latest else 1))
    _move(work, folder)
    return folder


def switch_to_new_catalog(drive: Path, folder: Path) -> None:
    for name in _ORIGINALS:
        if os.path.lexists(drive / name):
            # A node that was started after an interruption may have created the entry again.
            is_taken = os.path.lexists(folder / name)
            _move(drive / name, Path(tempfile.mkdtemp(dir=folder) if is_taken else folder, name))
    if file_lookup.exists(folder / UNNAMED_LIST):
        (folder / folder_files.CATALOG).mkdir(exist_ok=True)  # shows that the switch has begun
        folder_files.sync_directory(str(folder))
        _move_unnamed_files(drive, folder)
    _move(folder / NEW_CATALOG, drive / folder_files.CATALOG)


def _move_unnamed_files(drive: Path, folder: Path) -> None:
    sources = set()
    with (folder / UNNAMED_LIST).open("rb") as lines:
        for line in lines:
            name = os.fsdecode(line.removesuffix(b"\n"))
            if file_lookup.exists(drive / name):
                (drive / name).rename(folder / UNNAMED / name.replace("/", "-"))
                sources.add((drive / name).parent)
    for changed in (folder / UNNAMED, *sources):
        folder_files.sync_directory(str(changed))


def _move(source: Path, target: Path) -> None:
    source.rename(target)
    folder_files.sync_directory(str(target.parent))
    folder_files.sync_directory(str(source.parent))
