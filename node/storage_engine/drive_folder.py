"""Keeps an open drive from creating entries in a folder that has taken its place.

After a lazy unmount or a swap, the path leads to the system disk or to the new drive, and the process runs on until its
next health check. Anything that it created there would make that folder count as foreign.
"""

from __future__ import annotations

import errno
import os

from node.storage_engine import folder_files


class DriveFolder:
    """The folder of a drive or a slot that is at `path` now."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._format = os.path.join(folder_files.find_drive_path(path), folder_files.FORMAT_NAME)
        self._opened = self._identify()

    def require_in_place(self) -> None:
        """Raises OSError if the folder was replaced or emptied."""
        if self._identify() != self._opened:
            raise OSError(errno.ENODEV, "the drive is no longer at its path")

    def _identify(self) -> tuple[int, int] | None:
        try:
            os.stat(self._format)
            status = os.stat(self._path)
        except OSError:
            return None
        return status.st_dev, status.st_ino
