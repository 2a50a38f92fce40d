"""Extends the ballast file to the shortages that free bytes do not show.

Inodes: a catalog must create files to open, so empty files beside the ballast keep some inodes from other programs.

Hidden limits, such as a user's quota or the metadata space of btrfs, show only when a write is refused. The drive then
counts as full, and gives up some ballast, until the whole ballast and a margin fit again.
"""

from __future__ import annotations

import contextlib
import os

from node.storage_engine.catalog.ballast import WRITE_STEP_BYTES, BallastFile
from node.storage_engine.errors import NO_SPACE_ERRORS
from node.storage_engine.folder_files import FreeSpace

_STEP_FILES = 8
PROBE_EVERY_CHECKS = 8  # for a moment, a probe takes the room that the catalog needs


class DriveBallast(BallastFile):
    def __init__(self, catalog: str, space: FreeSpace) -> None:
        super().__init__(catalog, space)
        self._checks = 0

    def adjust_size(self) -> None:
        space = self._space
        _, free_bytes = space.refresh()
        if space.free_inodes == 0 and self._can_create_file():
            space.ignore_inode_count()
        was_refused, space.was_refused = space.was_refused, False
        self._checks += 1
        if (
            space.lacks_inodes
            or free_bytes <= space.reserve_bytes + 2 * self._target_bytes + WRITE_STEP_BYTES
        ):
            space.is_at_hidden_limit = False  # the counts explain any refusal
        elif was_refused or space.is_at_hidden_limit:
            if not space.is_at_hidden_limit or not self._checks % PROBE_EVERY_CHECKS:
                space.is_at_hidden_limit = not self._probe()
            return
        if space.free_inodes < _STEP_FILES:
            self._keep_files(self._count_files() - _STEP_FILES)
            return
        super().adjust_size()
        if self._target_bytes and free_bytes > space.reserve_bytes and not space.was_refused:
            self._restore_files()

    def shrink(self) -> bool:
        """Frees both bytes and inodes, because an error does not say which are lacking."""
        has_freed_files = self._keep_files(self._count_files() - _STEP_FILES)
        return super().shrink() or has_freed_files

    def _restore_files(self) -> None:
        space, wanted = self._space, self._space.catalog_inodes
        if space.free_inodes > space.reserve_inodes + wanted and not os.path.exists(
            self._name(wanted - 1)
        ):
            try:
                self._create_files(wanted)
            except OSError as error:
                space.was_refused = error.errno in NO_SPACE_ERRORS
                self._keep_files(self._count_files() - _STEP_FILES)

    def _probe(self) -> bool:
        """Returns whether the whole ballast and a margin fit. If not, it leaves room for the catalog."""
        wanted = self._space.catalog_inodes
        super().adjust_size()  # shrinks if it is refused
        if self._space.was_refused:
            return False
        try:
            try:
                self._create_files(wanted + _STEP_FILES)
                with open(self._name(wanted), "wb") as file:
                    file.write(os.urandom(WRITE_STEP_BYTES))
            finally:
                self._keep_files(wanted)
        except OSError as error:
            self.shrink()
            return error.errno not in NO_SPACE_ERRORS
        return True

    def _can_create_file(self) -> bool:
        held = self._count_files()
        with contextlib.suppress(OSError):
            self._create_files(held + 1)
        return self._keep_files(held)

    def _name(self, number: int) -> str:
        return f"{self._path}.{number}"

    def _count_files(self) -> int:
        count = 0
        while os.path.exists(self._name(count)):
            count += 1
        return count

    def _create_files(self, count: int) -> None:
        for number in range(self._count_files(), count):
            os.close(os.open(self._name(number), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))

    def _keep_files(self, count: int) -> bool:
        """Deletes the files beyond `count`, and returns whether it deleted any."""
        held = self._count_files()
        with contextlib.suppress(OSError):
            for number in reversed(range(max(count, 0), held)):
                os.unlink(self._name(number))
        return self._count_files() < held
