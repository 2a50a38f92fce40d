"""The file on each of Holdfast's drives that records how far the takeover is, and detects that MinIO has run.

MinIO takes no lock. But it replaces its temporary folder when it starts, and every write and delete passes through
that folder or its trash, so their times change whenever anything else does.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from node.base.config.minio_names import BESIDE_MINIO, MINIO_SYSTEM, TAKEOVER_NAME
from node.base.errors import TargetFailed
from node.migration.job import MigrationJob
from node.migration.minio_drives.installation import MinioDrive

_WATCHED = (f"{MINIO_SYSTEM}/tmp", f"{MINIO_SYSTEM}/tmp/.trash")


class TakeoverState(msgspec.Struct, frozen=True, kw_only=True):
    """`stamps` are by the id of MinIO's drive. `buckets` were imported with the identities, and are None until then.

    `needs_import` holds at first, and again after MinIO has run. `has_ended` means that no migration reads the drives.
    `live_target` is the running MinIO from which the migrations continue. `notes` name what was not taken over.
    """

    revision: int = 0
    deployment_id: str = ""
    stamps: dict[str, tuple[int, ...]] = {}
    buckets: tuple[str, ...] | None = None
    needs_import: bool = True
    deletes_originals: bool = False
    has_ended: bool = False
    live_target: str = ""
    notes: tuple[str, ...] = ()

    def continues_live(self, job: MigrationJob) -> bool:
        is_taken_over = job.bucket == job.source and job.bucket in (self.buckets or ())
        return is_taken_over and job.target == self.live_target and not job.recheck

    def find_changed_drive(self, drives: Iterable[MinioDrive]) -> str:
        """Returns the folder of a drive that MinIO has used since the stamps were taken, or ""."""
        for drive in drives:
            known = self.stamps.get(drive.format.xl.this)
            if known is not None and read_stamp(drive.folder) not in (known, None):
                return drive.folder
        return ""


def read_stamp(folder: str) -> tuple[int, ...] | None:
    """Returns None if the drive cannot be read."""
    times = []
    for name in _WATCHED:
        try:
            times.append(os.stat(f"{folder}/{name}").st_mtime_ns)
        except OSError as error:
            if not (isinstance(error, FileNotFoundError) and has_minio_data(folder)):
                return None
            times.append(0)
    return tuple(times)


def take_stamps(drives: Iterable[MinioDrive]) -> dict[str, tuple[int, ...]]:
    stamps = {}
    for drive in drives:
        for name in _WATCHED:  # otherwise a power loss could set a time back
            with contextlib.suppress(OSError):
                _sync_folder(f"{drive.folder}/{name}")
        if (stamp := read_stamp(drive.folder)) is not None:
            stamps[drive.format.xl.this] = stamp
    return stamps


def has_minio_data(folder: str) -> bool:
    return os.path.isdir(f"{folder}/{MINIO_SYSTEM}")


def read_state(folders: Iterable[str]) -> TakeoverState | None:
    """Returns the newest intact copy."""
    found = []
    for folder in folders:
        with contextlib.suppress(OSError, ValueError):
            data = Path(to_drive_path(folder), TAKEOVER_NAME).read_bytes()
            found.append(msgspec.json.decode(data, type=TakeoverState))
    return max(found, key=lambda state: state.revision, default=None)


def write_state(folders: Sequence[str], state: TakeoverState) -> TakeoverState:
    """Returns the state as it was stored. Raises TargetFailed unless half of the drives have it."""
    state = msgspec.structs.replace(state, revision=state.revision + 1)
    written, problem = 0, "no drive is usable"
    for folder in folders:
        if not (has_minio_data(folder) or os.path.exists(f"{to_drive_path(folder)}/format.json")):
            continue  # its disk may not be mounted
        try:
            _replace_file(to_drive_path(folder), msgspec.json.encode(state))
            written += 1
        except OSError as error:
            problem = f"{to_drive_path(folder)}: {error.strerror}"
    if not written or 2 * written < len(folders):
        raise TargetFailed(f"the state of the takeover cannot be stored ({problem})")
    return state


def _replace_file(drive: str, data: bytes) -> None:
    with open(f"{drive}/{TAKEOVER_NAME}.new", "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, f"{drive}/{TAKEOVER_NAME}")
    _sync_folder(drive)


def _sync_folder(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def to_drive_path(folder: str) -> str:
    return os.path.join(folder, BESIDE_MINIO)
