"""The catalog's database on a drive without parity, where every synced write also reaches the journal."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from functools import partial

import rocksdict

from node.base.limits import MIB
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.compaction_plan import CatalogSizes
from node.storage_engine.catalog.integrity import verify_catalog
from node.storage_engine.catalog.rocksdb import Cursor, RocksDatabase
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.salvage.journal import PAGE_BYTES, Batch, Journal
from node.storage_engine.salvage.journal_files import IN_ROWS, IN_SHARDS, JournalDirectory
from node.storage_engine.salvage.journal_upkeep import JournalUpkeep

AFTER_ALL_ROWS = b"\xff"  # no kind of row begins with this byte
MAX_FILE_BYTES = 8 * MIB  # a file is read in one piece


def prepare_journaled_database(
    drive_path: str,
    drive_id: bytes,
    space: FreeSpace,
    log: Callable[[str], None],
    *,
    relaxed: bool = False,
) -> Callable[[str, rocksdict.Cache, CatalogSizes], RocksDatabase]:
    """Returns the database's constructor. Call it before a health check erases the trace of an older release."""
    directory = JournalDirectory(drive_path, drive_id, relaxed=relaxed)
    try:
        if directory.was_ignored():
            directory.mark_stale()
    except OSError as error:
        raise from_os_error(error, "opening the journal", writing=True) from error
    return partial(JournaledDatabase, directory=directory, space=space, log=log)


def get_journal_upkeep(engine: RocksDatabase) -> JournalUpkeep | None:
    return engine.upkeep if isinstance(engine, JournaledDatabase) else None


class JournaledDatabase(RocksDatabase):
    """Construction raises DriveError if the journal has writes that the catalog lacks."""

    def __init__(
        self,
        path: str,
        cache: rocksdict.Cache,
        sizes: CatalogSizes,
        *,
        directory: JournalDirectory,
        space: FreeSpace,
        log: Callable[[str], None],
    ) -> None:
        # After a power failure the journal knows of later syncs than the catalog's own record does.
        with contextlib.suppress(OSError):  # `_open_journal` reports it
            found = directory.find_last_frame()
            if found is not None and found[1].sequence > read_synced_sequence(path):
                verify_catalog(path, found[1].sequence)
        super().__init__(path, cache, sizes)
        file_bytes = min(MAX_FILE_BYTES, max(PAGE_BYTES, space.reserve_bytes // 32))
        self.journal = Journal(self, directory, file_bytes, log)
        self.upkeep = JournalUpkeep(self.journal, self, directory, space, log)
        try:
            try:
                self._open_journal(directory)
            except OSError as error:
                self.journal.suspend(f"it cannot be read ({error.strerror})")
        except DriveError:
            self.close()
            raise
        self.upkeep.start()

    def _open_journal(self, directory: JournalDirectory) -> None:
        sequence = self.latest_sequence_number()
        if (found := directory.find_last_frame()) is None:
            directory.mark_stale()
            directory.create_folder()  # for the copy of format.json
            if not sequence:  # a new drive is protected from its first write
                self.journal.start_chain()
                self.journal.sync(copy_page=True)
            return
        number, last = found
        owner = row_format.append_checksum(row_format.ROW_DRIVE, directory.drive_id)
        if sequence < last.sequence or (last.sequence and self.get(row_format.ROW_DRIVE) != owner):
            raise DriveError(DriveFault.CORRUPT, "its catalog lacks writes that its journal has")
        if not (directory.is_current() and self.journal.resume(number, last)):
            self.journal.suspend("it lacks recent writes")

    def write(self, rows: Batch, shards: Batch) -> None:
        self.journal.write(rows, shards)

    def sync_wal(self) -> None:
        journal = self.journal
        sequence = journal.sync()
        # A complete journal both reveals and restores what a damaged log loses, so this can wait for a health check.
        if not (journal.is_active and journal.last.position.passes):
            self._confirm_sync(sequence)

    def check_open_files(self) -> list[str]:
        self._synced.advance(self.journal.last.sequence)
        return super().check_open_files()

    def close(self) -> None:
        self.upkeep.stop()
        self._synced.advance(self.journal.last.sequence)
        self.journal.mark_end()
        self.journal.close()
        super().close()

    # ---- for the journal ----
    write_catalog = RocksDatabase.write

    def measure_size(self) -> int:
        return self.row_files.size_bytes() + self.estimate_inline_shard_bytes()

    def scan_everything(self, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields (cursor, value) for the rows of both column families, from `cursor` on. Raises at a corrupt one."""
        if self.damage:
            raise DriveError(DriveFault.CORRUPT, self.damage)
        if cursor < IN_SHARDS:
            for row, value in self.scan(cursor[1:], AFTER_ALL_ROWS):
                row_format.verify_checksum(row, value)
                yield IN_ROWS + row, value
        options = rocksdict.ReadOptions()
        shards = Cursor(self._shards.iter(options), options, lambda error: error)
        shards.seek(max(cursor, IN_SHARDS)[1:])
        while (item := shards.current_row()) is not None:
            row_format.verify_checksum(*item)
            yield IN_SHARDS + item[0], item[1]
            shards.next()
