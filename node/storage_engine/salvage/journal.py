"""Appends the catalog's changes, and pages of all its rows, to the journal.

Every row in a frame has the value that it had in the catalog at that moment. Replaying a chain therefore gives the
exact catalog, from any frame that at least one full pass over the rows has followed.

A frame is written after the sync of the catalog's log, so only a damaged catalog is behind the journal. A crash can
leave the catalog ahead. Each batch therefore notes its keys in a catalog row, which is reused once the batch is in the
journal, and the next process copies those rows. If the notes do not explain the difference, a new chain begins.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from operator import countOf
from typing import Protocol

import msgspec

from node.base.limits import KIB
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.salvage.journal_files import (
    IN_ROWS,
    Changes,
    Frame,
    JournalDirectory,
    JournalFile,
    Position,
)

PAGE_BYTES = 256 * KIB
# With relaxed durability nothing waits for a sync, so these limit the changes in memory.
_MAX_UNSYNCED_BATCHES, _MAX_UNSYNCED_ROWS, _MAX_UNSYNCED_SHARDS = 2048, 16_384, 128
_FILE_OVERHEAD_BYTES = 4 * KIB
# The garbage that a deleted row, and a deleted blob shard, are assumed to leave in older files.
_ROW_BYTES, _BLOB_BYTES = 256, 32 * KIB

Batch = Mapping[bytes, bytes | None]
_encode_note = msgspec.msgpack.Encoder().encode
_decode_note = msgspec.msgpack.Decoder(tuple[int, list[bytes], list[bytes]]).decode


class JournalSource(Protocol):
    """The catalog's database, as the journal uses it."""

    def get(self, row: bytes) -> bytes | None: ...
    def get_inline_shard(self, row: bytes) -> bytes | None: ...
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]: ...
    def scan_everything(self, cursor: bytes) -> Iterator[tuple[bytes, bytes]]: ...
    def latest_sequence_number(self) -> int: ...
    def measure_size(self) -> int: ...
    def write_catalog(self, rows: Batch, shards: Batch) -> None: ...
    def sync_log(self) -> int: ...


class Journal:
    """Thread-safe. While it is not `is_active`, writes and syncs only reach the catalog. Raises DriveError."""

    def __init__(
        self,
        source: JournalSource,
        directory: JournalDirectory,
        file_bytes: int,
        log: Callable[[str], None],
    ) -> None:
        self._source = source
        self._directory = directory
        self._file_bytes = file_bytes
        self._log = log
        self._syncing = threading.RLock()  # guards the file and `last`; taken before `_writing`
        self._writing = threading.Lock()  # keeps the changes in the catalog's order
        self._file: JournalFile | None = None
        self._failure: DriveError | None = None
        self._rows: Changes = {}
        self._shards: Changes = {}
        self._notes: list[bytes] = []  # the rows that hold the notes of unsynced batches
        self._free_notes: list[bytes] = []
        self._note_numbers = count()
        self.is_active = False
        self.has_grown = threading.Event()  # by a file
        self.last = Frame(0)  # the latest durable frame, without its rows

    # ---- starting and stopping ----
    def resume(self, number: int, last: Frame) -> bool:
        """Continues after `last` in file `number`, before any write. Returns False if changes since are unknown."""
        source, notes = self._source, {}
        end = row_format.prefix_upper_bound(row_format.JOURNAL_NOTE)
        for row, value in source.scan(row_format.JOURNAL_NOTE, end):
            before, rows, shards = _decode_note(row_format.verify_checksum(row, value))
            notes[before] = rows, shards
        sequence = last.sequence
        while sequence in notes:
            rows, shards = notes[sequence]
            self._rows.update((row, source.get(row)) for row in rows)
            self._shards.update((row, source.get_inline_shard(row)) for row in shards)
            sequence += len(rows) + len(shards) + 1  # RocksDB numbers each row, and the note is one
        if sequence != source.latest_sequence_number():
            return False
        self.last = msgspec.structs.replace(last, rows={}, shards={})
        try:
            for torn in self._directory.list_numbers():
                if torn > number:
                    self._directory.unlink(torn)
            self._start_file(number + 1)
        except OSError:
            return False
        self.is_active = True
        self.sync()
        return True

    def start_chain(self) -> None:
        """Begins a chain, which is complete after its first pass. The files of older chains stay until then."""
        with self._syncing:
            with self._writing:
                self._rows, self._shards, self.is_active = {}, {}, True
                sequence = self._source.latest_sequence_number()
            self._source.sync_log()
            try:
                number = max(self.last.chain, 0, *self._directory.list_numbers()) + 1
                self.last = Frame(number, index=-1, sequence=sequence)
                self._start_file(number)
                self._directory.mark_current()
            except OSError as error:
                self.suspend(f"it cannot be written ({error.strerror})")

    def suspend(self, reason: str) -> None:
        """Lets the drive continue without the journal, after recording durably that it is stale."""
        with self._syncing:
            try:
                self._directory.mark_stale()
            except OSError as error:
                self._failure = DriveError(DriveFault.IO, f"journal: {error}", condemns=True)
                raise self._failure from error
            self.close()
        self._log(f"the catalog has no second copy until its journal is rewritten: {reason}")

    def mark_end(self) -> None:
        """Records that the journal has every write, if that is so. No write may follow."""
        with self._syncing, contextlib.suppress(OSError):
            if self._file is not None and self._failure is None and not self._notes:
                self._file.mark_end()

    def close(self) -> None:
        with self._syncing, self._writing:
            self._rows, self._shards, self.is_active = {}, {}, False
            if self._file is not None:
                self._file.close()
                self._file = None

    def is_in_place(self) -> bool:
        with self._syncing:
            return self._file is not None and self._file.is_in_place()

    # ---- writing ----
    def write(self, rows: Batch, shards: Batch) -> None:
        """Writes a batch to the catalog, and keeps it for the next frame."""
        source = self._source
        with self._writing:
            if not self.is_active:
                source.write_catalog(rows, shards)
                return
            if self._free_notes:
                row = self._free_notes.pop()
            else:
                row = row_format.JOURNAL_NOTE + next(self._note_numbers).to_bytes(4, "big")
            note = _encode_note((source.latest_sequence_number(), [*rows], [*shards]))
            source.write_catalog({**rows, row: row_format.append_checksum(row, note)}, shards)
            self._notes.append(row)
            self._rows.update(rows)
            self._shards.update(shards)
        if (
            len(self._notes) > _MAX_UNSYNCED_BATCHES
            or len(self._rows) > _MAX_UNSYNCED_ROWS
            or len(self._shards) > _MAX_UNSYNCED_SHARDS
        ):
            self.sync()

    @property
    def has_unsynced_changes(self) -> bool:
        return bool(self._notes)

    def sync(self, *, copy_page: bool = False) -> int:
        """Makes all writes durable in the catalog and then here, and returns their last sequence number.

        `copy_page` also continues or begins a pass.
        """
        with self._syncing:
            if self._failure is not None:
                raise self._failure
            with self._writing:
                position, copied = self._read_page() if copy_page else (self.last.position, 0)
                rows, shards, notes = self._rows, self._shards, self._notes
                self._rows, self._shards, self._notes = {}, {}, []
                sequence = self._source.latest_sequence_number()
            try:
                self._source.sync_log()
                if self.is_active and (sequence != self.last.sequence or copy_page):
                    self._append(sequence, position, copied, rows, shards)
            except DriveError as error:
                self._failure = error  # a later frame would hide that these changes are missing
                raise
            except OSError as error:
                if from_os_error(error, "", writing=True).condemns:
                    self._failure = from_os_error(error, "syncing the journal", writing=True)
                    raise self._failure from error
                self.suspend(f"it cannot be written ({error.strerror})")
            self._free_notes += notes
        return sequence

    def _read_page(self) -> tuple[Position, int]:
        """Adds the next rows to the pending frame. Returns the position after them, and their size."""
        passes, start = self.last.position
        size = 0
        for cursor, value in self._source.scan_everything(start):
            if size >= PAGE_BYTES:
                return Position(passes, cursor), size
            if not cursor.startswith(IN_ROWS + row_format.JOURNAL_NOTE):
                (self._rows if cursor[:1] == IN_ROWS else self._shards)[cursor[1:]] = value
                size += len(cursor) + len(value) + 4  # with MessagePack's headers
        return Position(passes + 1), size

    def _append(
        self, sequence: int, position: Position, copied: int, rows: Changes, shards: Changes
    ) -> None:
        assert self._file is not None
        begins_pass = position != self.last.position and not self.last.position.cursor
        if begins_pass or self._file.size >= self._file_bytes:
            self._start_file(self._file.number + 1)
            if not copied:
                self.has_grown.set()
        last = self.last
        total, logged = (0, 0) if begins_pass else (last.copied_bytes, last.logged_bytes)
        logged += _ROW_BYTES * countOf(rows.values(), None)
        if shards:
            logged += _BLOB_BYTES * countOf(shards.values(), None)
        frame = Frame(
            last.chain, last.index + 1, sequence, position, total + copied, logged, rows, shards
        )
        frame.logged_bytes += self._file.append(frame) - copied
        frame.rows, frame.shards = {}, {}
        self.last = frame

    def _start_file(self, number: int) -> None:
        (self._file or self._directory).remove_end_mark()
        previous, self._file = self._file, self._directory.create(number)
        if previous is not None:
            previous.close()
        logged = self.last.logged_bytes + _FILE_OVERHEAD_BYTES
        first = msgspec.structs.replace(self.last, index=self.last.index + 1, logged_bytes=logged)
        self._file.append(first)
        self._directory.sync()
        self.last = first
