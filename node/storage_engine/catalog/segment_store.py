"""Appends shards to segments, reads them back, and records up to where they are durable (the synced mark).

A shard is written before any row changes, so a full file system refuses only that operation. `sync` runs before
every sync of the write-ahead log that acknowledges a write. The log can still reach the disk first, so the mark tells
the next process which shards may never have arrived (node.storage_engine.segments.recovery).

Segments with even numbers take the shards of commits and repairs. Those with odd numbers take the copies that
compaction and conversion make, which are synced before any row refers to them, so the mark does not apply to them.
"""

from __future__ import annotations

import contextlib
import errno
import math
import struct
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from node.base.limits import INLINE_SHARD_BYTES, MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.catalog.row_format import ShardLocation
from node.storage_engine.catalog.segment_table import SegmentTable
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.segment_files import SegmentDirectory, SegmentFile

MIN_SEGMENT_BYTES = 4 * MIB
MAX_SEGMENT_BYTES = 256 * MIB
# A segment is at most a tenth of the default reserve, on all but tiny drives.
SEGMENTS_PER_DRIVE = 1024
OPEN_SEGMENTS = 128  # descriptors kept for reads

Position = tuple[int, int]  # segment, offset
_POSITION = struct.Struct(">II")
_NUMBER = struct.Struct(">I")


def choose_segment_size(drive_bytes: int) -> int:
    return min(MAX_SEGMENT_BYTES, max(MIN_SEGMENT_BYTES, drive_bytes // SEGMENTS_PER_DRIVE))


def holds_copies(number: int) -> bool:
    return number % 2 == 1


def sync_error(error: OSError) -> DriveError:
    """Returns the error for a failed sync, which condemns the drive even if the cause is a lack of space."""
    return DriveError(DriveFault.IO, f"syncing a segment: {error.strerror or error}", condemns=True)


@dataclass(slots=True, eq=False)
class _WrittenSegment:
    """A segment that takes appends, or whose last ones are not synced yet."""

    number: int
    file: SegmentFile
    size: int = 0
    synced: int = 0
    is_sealed: bool = False


class SegmentStore:
    """The shards in a drive's segments. Callers hold the serving lock, except for `sync` and the check."""

    def __init__(self, catalog: CatalogRows, directory: SegmentDirectory) -> None:
        self._catalog = catalog
        self.directory = directory
        self.table = SegmentTable(catalog)
        self.segment_bytes = MIN_SEGMENT_BYTES
        self.next_number = 0
        # Where the lost part of a segment begins: 0 if its file is gone, or the size of a truncated file.
        self.missing: dict[int, int] = {}
        self.needs_file_check = False  # an open file was damaged, so others may be too
        self.truncated: set[int] = set()  # while they were open
        self._messages: list[str] = []
        self.audit_from: int | None = None  # the next segment whose counter is to be audited
        self.position: Position = (0, 0)  # the end of the last append
        self.marked = self.position
        self.appended_bytes = 0
        self.synced_bytes = 0
        self.was_changed = False  # by an operation; maintenance resets it
        self._active: _WrittenSegment | None = None
        self._written: list[_WrittenSegment] = []
        self._appending = threading.RLock()  # lets a sync seal the active segment
        self._syncing = threading.Lock()
        self._sync_failure: DriveError | None = None
        self._readers: dict[int, SegmentFile] = {}  # least recently used first

    # ---- lost files ----
    def is_missing(self, location: ShardLocation) -> bool:
        return location.offset + location.length > self.missing.get(location.segment, math.inf)

    def measure_file(self, number: int) -> int:
        with contextlib.closing(self.directory.open(number)) as file:
            return file.measure_size()

    def find_truncated(self, numbers: Iterable[int]) -> dict[int, int]:
        """Returns the size of each file that ends before one of its shards. None of them may be growing."""
        found = {}
        for number in numbers:
            with contextlib.suppress(OSError):  # reads and the scrub report an unreadable file
                if (size := self.measure_file(number)) < self.table.get(number).size:
                    last = self.table.scan_shards(number, max(0, size - 2 * INLINE_SHARD_BYTES))
                    if any(each.location.offset + each.location.length > size for each in last):
                        found[number] = size
        return found

    # ---- writing ----
    def append(self, key: bytes, epoch: bytes, shard: drive_ops.Shard) -> ShardLocation:
        """Stores a shard. If it raises DriveError (NO_SPACE or IO), no shard or counter has changed."""
        checksum = row_format.compute_checksum(key + epoch, shard)
        with self._appending:
            try:
                if (active := self._active) and active.file.measure_size() < active.size:
                    self.seal(active.number)  # another append would hide the truncation
                active = self._active or self._start_segment()
                active.file.write(active.size, [memoryview(shard), memoryview(checksum)])
            except OSError as error:
                raise from_os_error(error, "appending to a segment", writing=True) from error
            location = ShardLocation(active.number, active.size, len(shard) + len(checksum))
            active.size += location.length
        self.position = (active.number, active.size)
        self.appended_bytes += location.length
        self.was_changed = True
        self.table.add_shard(location, key, epoch)
        if active.size >= self.segment_bytes:
            self.seal(active.number)
        return location

    def release(self, location: ShardLocation) -> None:
        self.was_changed = True
        self.table.release_shard(location)

    def _start_segment(self) -> _WrittenSegment:
        number = self.allocate_number(for_copies=False)
        self._active = _WrittenSegment(number, self.directory.create(number))
        self._written.append(self._active)
        return self._active

    def allocate_number(self, *, for_copies: bool) -> int:
        """Returns a number that no segment has had."""
        number = self.next_number + (holds_copies(self.next_number) != for_copies)
        self.next_number = number + 1
        row = row_format.ROW_NEXT_SEGMENT
        self._catalog.put(row, row_format.append_checksum(row, _NUMBER.pack(self.next_number)))
        return number

    def load_next_number(self) -> int:
        payload = self._load_row(row_format.ROW_NEXT_SEGMENT)
        return _NUMBER.unpack(payload)[0] if payload else 0

    @property
    def active_number(self) -> int | None:
        return None if self._active is None else self._active.number

    def seal(self, number: int) -> None:
        """Ends the appends to a segment. The next `sync` closes it."""
        with self._appending:
            if self._active is not None and self._active.number == number:
                self._active.is_sealed = True
                self._active = None

    # ---- durability ----
    def sync(self) -> None:
        """Syncs all appends, then writes the mark. It is durable with the next sync of the log. Thread-safe."""
        # The kernel reports a failure to only one sync, so syncs must not overlap, and none may follow a failure.
        with self._syncing:
            position, appended = self.position, self.appended_bytes
            self._apply_to_written(self._sync_segment)
            if position != self.marked:
                self.write_mark(position)
            self.synced_bytes = appended

    def check_open_files(self) -> list[str]:
        """Checks the files as a sync does, and describes the damage found since the last call. Thread-safe."""
        if not self._syncing.acquire(blocking=bool(self._messages)):
            return []  # the running sync checks them
        try:
            self._apply_to_written(self._check_file)
            messages, self._messages = self._messages, []
        finally:
            self._syncing.release()
        return messages

    def _apply_to_written(self, action: Callable[[_WrittenSegment], object]) -> None:
        if self._sync_failure is not None:
            raise self._sync_failure
        try:
            for segment in tuple(self._written):
                action(segment)
        except OSError as error:
            self._sync_failure = sync_error(error)
            raise self._sync_failure from error

    def _check_file(self, segment: _WrittenSegment) -> bool:
        """Returns whether the file is intact, and otherwise saves what it can and closes it. Raises OSError."""
        number, size = segment.number, segment.size
        found = self.directory.measure_in_place(number, segment.file)
        if found is not None and found >= size:
            return True
        self.seal(number)
        name = f"segments/{number:010d}"
        if found is None:
            self.directory.restore(number, segment.file, segment.synced)
            self._messages.append(f"{name} was deleted or replaced while in use; restored it")
        if found is not None or segment.file.measure_size() < segment.size:
            if segment.size > segment.synced:  # the next process drops these writes
                raise OSError(errno.EIO, f"{name} was truncated during a write")
            self.truncated = self.truncated | {number}  # the audit may be reading the set
            self._messages.append(f"{name} was truncated while in use")
        self.needs_file_check = True
        self._written.remove(segment)
        segment.file.close()
        return False

    def _sync_segment(self, segment: _WrittenSegment) -> None:
        is_sealed = segment.is_sealed  # read first: the size is final once it is set
        size = segment.size
        if size > segment.synced:
            segment.file.sync()
            if not segment.synced:
                self.directory.sync()
        if not self._check_file(segment):
            return
        segment.synced = size
        if is_sealed:
            self._written.remove(segment)
            segment.file.close()

    def write_mark(self, position: Position) -> None:
        row = row_format.ROW_SYNCED_MARK
        mark = row_format.append_checksum(row, _POSITION.pack(*position))
        self._catalog.engine.write({row: mark}, {})
        self.marked = position

    def load_mark(self) -> Position | None:
        """Returns the stored mark, or None if its row is corrupt."""
        payload = self._load_row(row_format.ROW_SYNCED_MARK)
        if payload is None:
            return None
        number, offset = _POSITION.unpack(payload) if payload else (0, 0)
        return number, offset

    def _load_row(self, row: bytes) -> bytes | None:
        """Returns a row's payload: empty if there is no row, and None if it is corrupt."""
        value = self._catalog.get(row)
        try:
            return b"" if value is None else row_format.verify_checksum(row, value)
        except DriveError:
            return None

    # ---- reading ----
    def read(
        self, location: ShardLocation, key: bytes, epoch: bytes, *, evict: bool = False
    ) -> drive_ops.Shard | None:
        """Returns a shard, b"" if it is lost or corrupt, or None after a read error. `evict` uncaches it."""
        number, offset, length = location
        try:
            file = self._readers.pop(number, None) or self._open_reader(number)
            self._readers[number] = file
            data = file.read(offset, length)
            if evict:
                file.evict(offset, length)
            return row_format.verify_checksum(key + epoch, memoryview(data))
        except FileNotFoundError, DriveError:
            return b""  # the reader uses another drive and reports this one
        except OSError:
            return None

    def read_range(self, number: int, offset: int, length: int) -> bytes:
        """Returns unverified bytes without keeping them in the page cache, or b"" if they are unreadable."""
        try:
            file = self._readers.pop(number, None) or self._open_reader(number)
            self._readers[number] = file
            data = file.read(offset, length)
        except OSError:
            return b""
        file.evict(offset, length)
        return data

    def _open_reader(self, number: int) -> SegmentFile:
        file = self.directory.open(number)
        file.disable_readahead()
        if len(self._readers) >= OPEN_SEGMENTS:
            self.close_reader(next(iter(self._readers)))
        return file

    def close_reader(self, number: int) -> None:
        """Closes a segment's descriptor, which would keep a deleted file's space in use."""
        if (file := self._readers.pop(number, None)) is not None:
            file.close()

    def close(self) -> None:
        for number in tuple(self._readers):
            self.close_reader(number)
        with self._syncing:
            for segment in self._written:
                segment.file.close()
            self._written.clear()
            self._active = None
