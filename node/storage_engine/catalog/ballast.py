"""Room that a drive's catalog can count on, whoever else fills the file system.

A catalog that finds no room cannot even be opened, so reads fail with it, and so do the deletes that would make room.
The reserve keeps this node's own data out of the last bytes, but nobody else's. So a file without content lies beside
the catalog. It is cut down where room runs out, a part at a time, since whoever has filled the drive may take that,
too; and it grows again when there is plenty. Nobody reads it: after a power-off any length of it is right.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TypeVar

from node.limits import MIB
from node.storage_engine.faults import DriveError
from node.storage_engine.layout import FreeSpace

DRIVE_BALLAST_BYTES = (
    64 * MIB
)  # beside the catalog, that it gets back when others have filled the drive
T = TypeVar("T")

NAME = "ballast"  # RocksDB passes over names that are none of its own
PARTS = 4
NO_SPACE = os.strerror(errno.ENOSPC)


class Ballast:
    def __init__(self, catalog: str, space: FreeSpace) -> None:
        """`catalog`: its directory. Takes half of the reserve at the most."""
        self._path = os.path.join(catalog, NAME)
        self._space = space

    @property
    def size_bytes(self) -> int:
        try:
            return os.stat(self._path).st_size
        except OSError:
            return 0

    @property
    def _whole(self) -> int:
        return min(DRIVE_BALLAST_BYTES, self._space.reserve_bytes // 2)

    def balance(self) -> None:
        """Gives room back where less than a part of it is free; takes it again where the reserve is whole without."""
        _, free = self._space.refresh()
        if free < self._whole // PARTS:
            self.give()
        elif free > self._space.reserve_bytes + self._whole and self.size_bytes < self._whole:
            self._take()

    def opened(self, open_catalog: Callable[[], T]) -> T:
        """The catalog, which gets as much room as it wants to be opened, if there is that much."""
        while True:
            try:
                return open_catalog()
            except DriveError as error:
                if NO_SPACE not in error.detail or not self.give():
                    raise

    def give(self) -> bool:
        """A part of it, for the catalog -> whether there was any left."""
        held = self.size_bytes
        if not held:
            return False
        left = held - max(self._whole // PARTS, MIB)  # the reserve may have been lowered since
        try:
            if left > 0:
                os.truncate(self._path, left)
            else:
                os.unlink(self._path)
        except OSError:
            return False
        return True

    def _take(self) -> None:
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.posix_fallocate(descriptor, 0, self._whole)
            finally:
                os.close(descriptor)
        except OSError:  # no room after all, or a file system that cannot: the reserve is left
            self.give()
