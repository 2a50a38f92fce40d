"""Reads the catalog of one slot, or of a copy of it."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import tempfile
from collections.abc import Callable, Iterator
from itertools import islice, takewhile
from pathlib import Path

import msgspec

from node.app.recovery.folders import Folder
from node.app.recovery.watch import Watch
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.watermarks import ROW_INCARNATIONS
from node.storage_engine.folder_files import CATALOG, JOURNAL
from node.storage_engine.salvage.catalog_remains import CatalogView
from node.storage_engine.salvage.offline_catalog import open_offline_catalog

_PAGE_ROWS = 32


class Slot:
    """`is_current` and `is_snapshot` are set by the store, which compares the slots."""

    def __init__(
        self, folder: Folder, view: CatalogView, source: str, watch: Watch, *, is_exact: bool
    ) -> None:
        self.folder = folder
        self._view, self._source, self._watch, self._is_exact = view, source, watch, is_exact
        self.id = (self.get(row_format.ROW_DRIVE) or _guess_id(folder)).hex() or folder.path
        self.floor = self.get(row_format.ROW_FLOOR) or b""
        self.in_doubt = {row[1:] for row, _, _ in self.scan(row_format.IN_DOUBT)}  # key and epoch
        flags = (row_format.ROW_REBUILDING, row_format.ROW_ROLLED_BACK)
        self._lacks_writes = any(self.get(row) is not None for row in flags)
        history = self.get(ROW_INCARNATIONS)
        self._ends: dict[int, int] = dict(msgspec.msgpack.decode(history)) if history else {}
        self._incarnation = next(reversed(self._ends), 0)
        if self._ends:
            self._ends[self._incarnation] = view.sequence
        self.is_current = self.is_snapshot = False

    @property
    def is_damaged(self) -> bool:
        return self._view.is_damaged or not self._is_exact

    def note_damage(self) -> None:
        self._is_exact = False

    @property
    def can_vote(self) -> bool:
        """Whether the absence of a write shows that this slot never accepted it."""
        return self.is_current and not (self._lacks_writes or self.is_damaged)

    def continues(self, other: Slot) -> bool:
        """Returns whether this slot is, or once was, in the state of `other`."""
        reached = self._ends.get(other._incarnation, -1)
        return self.id == other.id and reached >= other._view.sequence

    def get(self, row: bytes, family: str = "default") -> bytes | None:
        """Returns a verified value without its checksum."""
        with self._watch(self._source):
            value = self._view.get(row, family)
        return None if value is None else value[:-8]

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes, Slot]]:
        """Yields the intact rows that begin with `prefix`, with values like those of `get`."""
        rows = takewhile(lambda item: item[0].startswith(prefix), self._view.scan(start=prefix))
        while True:
            with self._watch(self._source):
                page = [(row, value[:-8], self) for row, value in islice(rows, _PAGE_ROWS)]
            if not page:
                return
            yield from page


def _guess_id(folder: Folder) -> bytes:
    if re.fullmatch("[0-9a-f]{32}", name := os.path.basename(folder.path)):
        return bytes.fromhex(name)
    return bytes.fromhex(folder.layout.drive_id) if folder.layout else b""


def open_slot(
    folder: Folder,
    scratch: Path,
    watch: Watch,
    stack: contextlib.ExitStack,
    warn: Callable[[str], None],
) -> Slot | None:
    """Returns None if neither the catalog nor the journal can be read. Raises OSError if `scratch` is full."""
    for name in sorted(folder.names & {CATALOG, JOURNAL}):
        source, work = f"{folder.path}/{name}", Path(tempfile.mkdtemp(dir=scratch))
        opening = open_offline_catalog(
            Path(folder.path),
            _guess_id(folder),
            work,
            watch.note_progress,
            only_journal=name == JOURNAL,
        )
        try:
            with watch(source):
                os.listdir(source)  # RocksDB would take a forbidden folder for an empty one
                view, is_exact = stack.enter_context(opening)
            if view is not None:
                return Slot(folder, view, source, watch, is_exact=is_exact)
        except Exception as error:  # rocksdict has no exception types
            for number in (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENOMEM):
                if os.strerror(number) in str(error):  # these say nothing about the drive
                    raise OSError(number, os.strerror(number)) from error
            warn(f"{source} cannot be read: {getattr(error, 'strerror', error)}")
    warn(f"{folder.path} has no readable catalog, so only its shard files are used")
    return None
