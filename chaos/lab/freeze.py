"""Freezes and thaws a file system, as fsfreeze(8) does, but only if it is on the expected device."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
from pathlib import Path

from .linux_helpers import LabError

FIFREEZE, FITHAW = 0xC0045877, 0xC0045878


def _call_ioctl(device: str, mount_point: Path, request: int) -> None:
    descriptor = os.open(mount_point, os.O_RDONLY | os.O_DIRECTORY)
    try:
        # Without this check, a missing mount would freeze the file system that holds the mount point.
        if os.fstat(descriptor).st_dev != os.stat(device).st_rdev:
            raise LabError(f"{device} is not mounted at {mount_point}")
        fcntl.ioctl(descriptor, request, 0)
    finally:
        os.close(descriptor)


def freeze_file_system(device: str, mount_point: Path) -> None:
    """Syncs the file system and then blocks all changes to it. Blocked processes cannot be killed."""
    _call_ioctl(device, mount_point, FIFREEZE)


def thaw_file_system(device: str, mount_point: Path) -> None:
    """Thaws the file system. Does nothing if it is not frozen or not mounted."""
    try:
        with contextlib.suppress(LabError, FileNotFoundError):
            _call_ioctl(device, mount_point, FITHAW)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
