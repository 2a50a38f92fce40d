"""A ballast file that reserves disk space for the catalog in case other programs fill the file system.

A catalog without free space cannot be opened, so reads fail, and so do the deletes that would free space. The drive
reserve restrains only this node. When space runs out the ballast shrinks in steps, since the other program may take
the freed space too, and it grows back when space is plentiful. It is never read, so any length is valid.
Where preallocation reserves nothing, as on ZFS, it grows in steps of random bytes, which cannot be compressed.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable

from node.base.limits import MIB
from node.storage_engine.errors import NO_SPACE_ERRORS, DriveError
from node.storage_engine.folder_files import FreeSpace

DRIVE_BALLAST_BYTES = 64 * MIB

NAME = "ballast"  # RocksDB ignores files that it does not know
PARTS = 4
WRITE_STEP_BYTES = 4 * MIB  # a health check waits for it


class BallastFile:
    def __init__(self, catalog: str, space: FreeSpace) -> None:
        """`catalog` is the catalog's directory. The file takes at most half of the drive reserve."""
        self._path = os.path.join(catalog, NAME)
        self._space = space
        self._can_preallocate = True
        # An older release may have left one that reserves nothing.
        with contextlib.suppress(OSError):
            if (status := os.stat(self._path)).st_blocks * 512 < status.st_size // 2:
                os.unlink(self._path)

    @property
    def size_bytes(self) -> int:
        try:
            return os.stat(self._path).st_size
        except OSError:
            return 0

    @property
    def _target_bytes(self) -> int:
        return min(DRIVE_BALLAST_BYTES, self._space.reserve_bytes // 2)

    def adjust_size(self) -> None:
        """Shrinks the ballast if less than one step is free, and restores it when there is enough space."""
        _, free = self._space.refresh()
        if free < self._target_bytes // PARTS:
            self.shrink()
        elif (
            free > self._space.reserve_bytes + self._target_bytes
            and self.size_bytes < self._target_bytes
        ):
            self._allocate()

    def shrink_until_done[T](self, work: Callable[[], T]) -> T:
        while True:
            try:
                return work()
            except DriveError as error:
                self._space.was_refused |= error.lacks_space
                if not error.lacks_space or not self.shrink():
                    raise

    def shrink(self) -> bool:
        """Shrinks the ballast by one step. Returns False if there was nothing to free."""
        held = self.size_bytes
        if not held:
            return False
        # The reserve may have been lowered since.
        left = held - max(self._target_bytes // PARTS, MIB)
        try:
            if left > 0:
                os.truncate(self._path, left)
            else:
                os.unlink(self._path)
        except OSError:
            return False
        return True

    def _allocate(self) -> None:
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                held = os.fstat(descriptor).st_size
                self._can_preallocate = self._can_preallocate and self._preallocate(descriptor)
                if not self._can_preallocate:
                    os.ftruncate(descriptor, held)
                    step = min(WRITE_STEP_BYTES, max(0, self._target_bytes - held))
                    os.pwrite(descriptor, os.urandom(step), held)
            finally:
                os.close(descriptor)
        except OSError as error:
            self._space.was_refused = error.errno in NO_SPACE_ERRORS
            self.shrink()

    def _preallocate(self, descriptor: int) -> bool:
        """Returns whether the file system has really allocated the blocks."""
        try:
            os.posix_fallocate(descriptor, 0, self._target_bytes)
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL):
                raise
        return os.fstat(descriptor).st_blocks * 512 >= self._target_bytes
