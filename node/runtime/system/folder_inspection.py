"""Examines a folder that is to be added as a drive, without writing to it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from node.base import file_lookup
from node.base.errors import ClientError
from node.runtime.system.drive_locations import DriveLocation, locate_drives
from node.runtime.system.file_systems import describe_power_loss_risk, find_mount, group_by_disk
from node.runtime.system.service_sandbox import explain_sandbox
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveInspection:
    path: str
    total_bytes: int
    free_bytes: int
    warnings: tuple[str, ...] = ()
    format: bytes = b""  # its format.json, if it has been a drive
    real_path: str = ""  # without symbolic links
    location: DriveLocation = field(default_factory=DriveLocation)


def inspect_folder(path: str, drives: Sequence[str]) -> DriveInspection:
    """Raises ClientError if the folder cannot be a drive beside `drives`. May block on a hung mount."""
    try:
        if not os.path.isdir(path):
            raise ClientError(
                f"{path} is not a folder: mount the drive there, or create the folder"
                + explain_sandbox(path, is_read_only=False)
            )
        real = Path(os.path.realpath(path))
        for other in drives:
            require_separate(path, other, real, Path(os.path.realpath(other)))
        for parent in real.parents:
            if file_lookup.is_file(parent / folder_files.FORMAT_NAME) and file_lookup.is_dir(
                parent / folder_files.CATALOG
            ):
                raise ClientError(f"{path} is inside the drive {parent}: name a separate folder")
        space = os.statvfs(path)
        if space.f_flag & os.ST_RDONLY:
            raise ClientError(
                f"{path} is on a read-only file system: mount it read-write"
                + explain_sandbox(path, is_read_only=True)
            )
        if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
            raise ClientError(f"{path} is not writable by user {os.getuid()}: change its owner")
        return DriveInspection(
            path=path,
            total_bytes=space.f_blocks * space.f_frsize,
            free_bytes=space.f_bavail * space.f_frsize,
            warnings=_list_warnings(path, drives),
            format=folder_files.read_format(path),
            real_path=str(real),
            location=locate_drives([*drives, path]).get(path, DriveLocation()),
        )
    except DriveError as error:
        raise ClientError(
            f"{path} cannot be used ({error.detail}): name an empty folder"
        ) from error
    except OSError as error:
        raise ClientError(f"{path} cannot be read: {error.strerror}") from error


def require_separate(path: str, drive: str, resolved: Path, resolved_drive: Path) -> None:
    if resolved == resolved_drive:
        raise ClientError(f"{path} is already this node's drive {drive}")
    if resolved.is_relative_to(resolved_drive) or resolved_drive.is_relative_to(resolved):
        raise ClientError(f"{path} and the drive {drive} are nested: name a separate folder")


def _list_warnings(path: str, drives: Sequence[str]) -> tuple[str, ...]:
    found = []
    for group in group_by_disk([path, *drives]):
        if path in group and (others := [each for each in group if each != path]):
            found.append(f"{path} is on the same disk as {', '.join(others)}, and fails with it")
    mount = find_mount(path)
    if mount is not None and mount.point != os.path.realpath(path):
        found.append(f"{path} is not a mount point: it uses the file system at {mount.point}")
    if mount is not None and (risk := describe_power_loss_risk(mount)):
        found.append(risk)
    return tuple(found)
