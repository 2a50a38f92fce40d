"""A thin wrapper around RocksDB, which converts the errors of rocksdict to DriveError.

rocksdict holds the GIL in everything except `flush_wal`, `flush` and `compact_range`. For that reason each drive has
its own process, and writes are unsynced and flushed later by a thread (node.storage_engine.catalog.wal_flusher).
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
from collections.abc import Callable, Iterator, Mapping
from operator import itemgetter
from pathlib import Path
from typing import cast

import rocksdict

from node.base import limits
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog.compaction_plan import BlobFile, CatalogSizes, TableFile
from node.storage_engine.catalog.log_watch import LogWatch
from node.storage_engine.catalog.synced_sequence import SyncedSequence
from node.storage_engine.errors import DriveError

# Opening a table file reads its whole index and filter, so all files of a 256 GiB catalog stay open.
MAX_OPEN_FILES = 4096
SHARDS = "shards"
DEFAULT_SIZES = CatalogSizes()

# Lines of the property "rocksdb.sstables", the only source that tells the files of the column families apart.
_TABLE_LINE = re.compile(r"^ (\d+):\d+\[", re.MULTILINE)
_BLOB_LINE = re.compile(
    r"total_blob_count: (\d+) total_blob_bytes: (\d+) .* garbage_blob_bytes: (\d+)"
)


class CatalogLockedError(DriveError):
    """Another process, perhaps a hung predecessor, still has the catalog open."""


class TooManyDeletedRows(Exception):
    """An iterator met more obsolete entries between two rows than its `max_deleted_run`, and has no position."""


class RocksDatabase:
    """An open RocksDB database. Thread-safe. A failed write or flush deliberately leaves it unusable."""

    def __init__(
        self,
        path: str,
        cache: rocksdict.Cache | None = None,
        sizes: CatalogSizes = DEFAULT_SIZES,
    ) -> None:
        """Opens or creates the database. Raises DriveError (CORRUPT or IO) or CatalogLockedError."""
        self.damage = ""  # set when part of the database is unreadable and unknown rows are lost
        self.deleted_shards = 0  # since it was opened
        self.is_resting = False
        self._is_cancelled = False
        cache = cache or rocksdict.Cache(limits.DRIVE_CACHE_BYTES)
        try:
            self._db = rocksdict.Rdict(
                path,
                rocksdb_options(cache, sizes, blobs=False),
                {SHARDS: rocksdb_options(cache, sizes, blobs=True)},
            )
            self._shards = self._db.get_column_family(SHARDS)
            self._shards_handle = self._db.get_column_family_handle(SHARDS)
            self.row_files = ColumnFamilyFiles(self._db.get_column_family("default"))
            self.shard_files = ColumnFamilyFiles(self._db.get_column_family(SHARDS))
        except Exception as error:
            raise _classify_open_error(_to_drive_error(error, "open")) from error
        self._synced = SyncedSequence(path)
        self._watch = LogWatch(path, self)
        _lower_compaction_priority()

    @staticmethod
    def exists(path: str) -> bool:
        return os.path.exists(os.path.join(path, "CURRENT"))

    def get(self, row: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(row)
        except Exception as error:
            raise self._record_corruption(_to_drive_error(error, "get")) from error
        return value

    def get_inline_shard(self, row: bytes) -> bytes | None:
        try:
            value: bytes | None = self._shards.get(row)
        except Exception as error:
            # Not catalog damage: a lost shard can be repaired.
            raise _to_drive_error(error, "get") from error
        return value

    def write(
        self, rows: Mapping[bytes, bytes | None], shards: Mapping[bytes, bytes | None]
    ) -> None:
        """Writes one atomic batch without a sync. None deletes a row."""
        batch = rocksdict.WriteBatch(raw_mode=True)
        try:
            for row, value in rows.items():
                if value is None:  # the operators cost half as much as the methods
                    del batch[row]
                else:
                    batch[row] = value
            for row, value in shards.items():
                if value is None:
                    batch.delete(row, self._shards_handle)
                    self.deleted_shards += 1
                else:
                    batch.put(row, value, self._shards_handle)
            self._db.write(batch)
        except Exception as error:
            raise _to_drive_error(error, "write", writing=True) from error

    def sync_wal(self) -> None:
        """Syncs the write-ahead log, making all earlier writes durable. Releases the GIL."""
        self._confirm_sync(self.sync_log())

    def _confirm_sync(self, sequence: int) -> None:
        self._watch.check_logs(sequence)
        self._synced.advance(sequence)

    def sync_log(self) -> int:
        """Like `sync_wal`, but returns the synced sequence number instead of confirming it."""
        try:
            sequence: int = self._db.latest_sequence_number()
            self._db.flush_wal(True)
        except Exception as error:
            raise _to_drive_error(error, "log sync", writing=True) from error
        return sequence

    def check_open_files(self) -> list[str]:
        """Repairs and describes damage to the files in use, and persists the synced sequence number."""
        messages = self._watch.check_all()
        if self._synced.restore():
            messages.append("catalog/synced was deleted, replaced or truncated; wrote it again")
        self._synced.sync()
        return messages

    def find_first_needed_log(self) -> int:
        return int(self._db.property_int_value("rocksdb.min-log-number-to-keep") or 0)

    def flush_memtables(self) -> None:
        for files in (self.row_files, self.shard_files):
            if any(files.count_memtable_entries()):  # while closing, even an empty flush fails
                files.flush()

    def latest_sequence_number(self) -> int:
        """Returns the sequence number of the latest write, which continues across reopening."""
        return self._db.latest_sequence_number()

    def scan(
        self, start: bytes, end: bytes, *, max_deleted_run: int = 0
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields rows from `start` (inclusive) to `end` (exclusive), at half the cost of a cursor.

        With `max_deleted_run`, it may raise TooManyDeletedRows.
        """
        options = self._bounded_read_options(end, max_deleted_run)
        rows = cast(
            "Iterator[tuple[bytes, bytes]]", self._db.items(from_key=start, read_opt=options)
        )
        last = None
        for last in rows:
            yield last
        # This iterator also stops silently at an unreadable block. A cursor detects that case.
        cursor = self.open_cursor(end, max_deleted_run=max_deleted_run)
        cursor.seek(start if last is None else last[0] + b"\0")
        while (item := cursor.current_row()) is not None:
            yield item
            cursor.next()

    def scan_values(self, start: bytes, end: bytes, *, max_deleted_run: int) -> Iterator[bytes]:
        """Like `scan` without the keys, but it ends silently on any error. The caller must know the last row."""
        options = self._bounded_read_options(end, max_deleted_run)
        yield from self._db.values(from_key=start, read_opt=options)

    def open_cursor(self, end: bytes, *, max_deleted_run: int = 0) -> Cursor:
        options = self._bounded_read_options(end, max_deleted_run)
        return Cursor(self._db.iter(options), options, self._record_corruption)

    def _bounded_read_options(self, end: bytes, max_deleted_run: int) -> rocksdict.ReadOptions:
        """Returns options with an upper bound. The caller must keep them alive, because RocksDB holds a raw pointer."""
        options = rocksdict.ReadOptions()
        options.set_iterate_upper_bound(end)
        options.set_max_skippable_internal_keys(max_deleted_run)  # 0 means no limit
        if self.is_resting:
            # Automatic readahead asks the kernel even for blocks that RocksDB has cached, which wakes the disk.
            options.set_readahead_size(16 * limits.KIB)
        return options

    def _record_corruption(self, error: DriveError) -> DriveError:
        if error.fault is DriveFault.CORRUPT:
            self.damage = error.detail
        return error

    def estimate_inline_shard_bytes(self) -> int:
        """Returns the size of the inline shards in their own rows. Recently deleted ones may be included."""
        return self.shard_files.size_bytes() - self.shard_files.blob_garbage_bytes()

    def estimate_key_count(self) -> int:
        return int(self._db.property_int_value("rocksdb.estimate-num-keys") or 0)

    def resize(self, sizes: CatalogSizes) -> None:
        """Changes the sizes of the memtables, level 0 and the base level."""
        for files, blobs in ((self.row_files, False), (self.shard_files, True)):
            files.set_options(
                write_buffer_size=_memtable_bytes(sizes, blobs=blobs),
                level0_file_num_compaction_trigger=sizes.new_files,
                level0_slowdown_writes_trigger=4 * sizes.new_files,
                level0_stop_writes_trigger=6 * sizes.new_files,
                max_bytes_for_level_base=sizes.base_level_bytes,
            )

    def cancel_compactions(self) -> None:
        """Ends all flushes and compactions for good, so that closing need not wait for them."""
        self._is_cancelled = True
        self._db.cancel_all_background(False)

    def close(self) -> None:
        """Closes the database, once all iterators are dropped. Safe to call twice."""
        self._watch.close()
        self._synced.close()
        self.row_files.release()
        self.shard_files.release()
        with contextlib.suppress(rocksdict.DbClosedError, AttributeError):
            del self._shards_handle  # it also keeps the database open
            try:
                self._close_handle(self._shards)
            finally:
                self._close_handle(self._db)

    def _close_handle(self, handle: rocksdict.Rdict) -> None:
        try:
            handle.close()
        except Exception as error:
            # The handle is closed, but its memtable was not flushed. The write-ahead log has those rows.
            if not (self._is_cancelled and "Shutdown in progress" in str(error)):
                raise


class ColumnFamilyFiles:
    """Measures and compacts the files of one column family. Every method may raise DriveError."""

    def __init__(self, family: rocksdict.Rdict) -> None:
        self._family: rocksdict.Rdict | None = family

    def release(self) -> None:
        self._family = None

    @contextlib.contextmanager
    def _use(self, action: str) -> Iterator[rocksdict.Rdict]:
        if self._family is None:
            raise DriveError(DriveFault.IO, f"catalog {action}: the catalog is closed")
        try:
            yield self._family
        except Exception as error:
            raise _to_drive_error(error, action) from error

    def _read_number(self, name: str) -> int:
        with self._use("property") as family:
            return int(family.property_int_value(f"rocksdb.{name}") or 0)

    def _describe_files(self) -> str:
        with self._use("property") as family:
            return family.property_value("rocksdb.sstables") or ""

    def has_background_work(self) -> bool:
        """Returns whether a flush or a compaction is running, or a compaction is due."""
        jobs = ("num-running-flushes", "compaction-pending", "num-running-compactions")
        return any(map(self._read_number, jobs))

    def size_bytes(self) -> int:
        """Returns the size of all files. The memtables stand for their part of the write-ahead log."""
        files = self._read_number("live-sst-files-size") + self._read_number("live-blob-file-size")
        return files + self.memtable_bytes()

    def memtable_bytes(self) -> int:
        return self._read_number("cur-size-all-mem-tables")

    def blob_garbage_bytes(self) -> int:
        return self._read_number("live-blob-file-garbage-size")

    def count_memtable_entries(self) -> tuple[int, int]:
        """Returns the unflushed (puts, deletes)."""
        entries, deletes = (
            self._read_number(f"num-{kind}-active-mem-table")
            + self._read_number(f"num-{kind}-imm-mem-tables")
            for kind in ("entries", "deletes")
        )
        return max(0, entries - deletes), deletes

    def list_tables(self) -> list[TableFile]:
        names = {f"/{int(number):06}.sst" for number in _TABLE_LINE.findall(self._describe_files())}
        with self._use("list files") as family:
            files = family.live_files() if names else []
        fields = itemgetter("name", "level", "size", "start_key", "end_key", "num_deletions")
        return [TableFile(*fields(file)) for file in files if file["name"] in names]

    def list_blob_files(self) -> list[BlobFile]:
        """Returns the blob files, oldest first."""
        found = _BLOB_LINE.findall(self._describe_files())
        return [BlobFile(int(size), int(blobs), int(garbage)) for blobs, size, garbage in found]

    def set_options(self, **options: float) -> None:
        with self._use("set options") as family:
            family.set_options({name: str(value) for name, value in options.items()})

    def flush(self) -> None:
        with self._use("flush") as family:
            family.flush(True)

    def compact(self, first: bytes | None, last: bytes | None, *, exclusive: bool = False) -> None:
        """Merges the rows from `first` to `last` (inclusive) into the lowest level. None rewrites all tables.

        If it is `exclusive`, RocksDB's own compactions wait.
        """
        options = rocksdict.CompactOptions()
        options.set_exclusive_manual_compaction(exclusive)
        before, errors_before = self.list_tables(), self._read_number("background-errors")
        if first is None or last is None:
            # `force_optimized` would end at the first step that has only new files.
            options.set_bottommost_level_compaction(rocksdict.BottommostLevelCompaction.force())
        else:
            lowest = max((table.level for table in before), default=0) or None
            before = [t for t in before if t.level != lowest and t.overlaps(first, last)]
        with self._use("compaction") as family:
            family.compact_range(first, last, options)
        # rocksdict discards the status. A failure below the first level leaves none of the original files, and shows
        # only in the error count, which RocksDB keeps in the default column family.
        left = {(t.name, t.level) for t in before} & {(t.name, t.level) for t in self.list_tables()}
        if left or self._read_number("background-errors") > errors_before:
            raise DriveError(DriveFault.IO, "catalog compaction: RocksDB did not finish it")

    def rewrite_oldest_blob_files(self, count: int, total: int) -> None:
        """Copies the live blobs of the `count` oldest of `total` files to new ones, in key order."""
        self.set_options(blob_garbage_collection_age_cutoff=min(1.0, (count + 0.5) / total))
        try:
            self.compact(None, None)
        finally:
            self.set_options(blob_garbage_collection_age_cutoff=0)


class Cursor:
    """A seekable iterator over a snapshot of the rows."""

    def __init__(
        self,
        cursor: rocksdict.RdictIter,
        options: rocksdict.ReadOptions,
        noted: Callable[[DriveError], DriveError],
    ) -> None:
        self._cursor = cursor
        self._noted = noted
        self._options = options
        self.next = cursor.next

    def seek(self, row: bytes) -> None:
        self._cursor.seek(row)

    def find_row(self, start: bytes) -> bytes:
        """Seeks, and returns the row without its value, or nothing at the end. Raises like `current_row`."""
        self._cursor.seek(start)
        row: bytes | None = self._cursor.key()
        if row is None:
            self.current_row()
        return row or b""

    def step_to_row(self, start: bytes, max_steps: int) -> bytes:
        """Moves forward to the first row from `start` on. Returns nothing if it finds none within `max_steps`."""
        step, read_row = self.next, self._cursor.key
        for _ in range(max_steps):
            step()
            row: bytes | None = read_row()
            if row is None or row >= start:
                return row or b""
        return b""

    def current_row(self) -> tuple[bytes, bytes] | None:
        """Returns the current (row, value), or None at the end. Raises DriveError on a read error."""
        cursor = self._cursor
        row = cursor.key()  # None if the cursor is invalid
        if row is not None:
            return row, cursor.value()
        try:
            cursor.status()
        except Exception as error:
            if "too many internal keys skipped" in str(error).lower():
                raise TooManyDeletedRows from error
            raise self._noted(_to_drive_error(error, "scan")) from error
        return None


def preview_recovery(path: str, *, with_logs: bool) -> tuple[int, int]:
    """Returns the last sequence number that opening would find, and the lowest number of a log that it would read.

    It changes none of RocksDB's files. Raises DriveError.
    """
    database = _open_read_only(path, with_logs=with_logs)
    first_log = database.property_int_value("rocksdb.min-log-number-to-keep")
    return int(database.latest_sequence_number()), int(first_log or 0)


def open_for_reading(path: str) -> Callable[[bytes], Cursor]:
    """Returns the `open_cursor` of a catalog that is not in use. Dropping it closes the catalog. Raises DriveError."""
    if not RocksDatabase.exists(path):
        raise DriveError(DriveFault.CORRUPT, "the catalog is missing")
    database = _open_read_only(path, with_logs=True)

    def open_cursor(end: bytes) -> Cursor:
        options = rocksdict.ReadOptions()
        options.set_iterate_upper_bound(end)
        return Cursor(database.iter(options), options, lambda error: error)

    return open_cursor


def _open_read_only(path: str, *, with_logs: bool) -> rocksdict.Rdict:
    cache = rocksdict.Cache(limits.MIB)
    options = rocksdb_options(cache, blobs=False)
    options.create_if_missing(False)
    if not with_logs:
        options.set_wal_dir(os.path.dirname(__file__))  # any folder without logs
    families = {SHARDS: rocksdb_options(cache, blobs=True)}
    try:
        return rocksdict.Rdict(path, options, families, rocksdict.AccessType.read_only(False))
    except Exception as error:
        raise _classify_open_error(_to_drive_error(error, "open")) from error


def _lower_compaction_priority() -> None:
    nice = os.getpriority(os.PRIO_PROCESS, 0) + limits.COMPACTION_NICE
    for task in Path("/proc/self/task").glob("*"):
        with contextlib.suppress(OSError):  # a thread that has ended
            if task.joinpath("comm").read_text().strip() == "rocksdb:low":
                os.setpriority(os.PRIO_PROCESS, int(task.name), nice)


def _classify_open_error(error: DriveError) -> DriveError:
    """Classifies an error at opening, when a missing file means corruption rather than a removed device."""
    gone = "no such file or directory" in error.detail.lower()
    return DriveError(DriveFault.CORRUPT, error.detail) if gone else error


def _compute_open_file_budget(catalogs: int) -> int:
    """Returns how many files the catalog keeps open. Segments and connections need the rest of the limit."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    share = limit // (4 * catalogs)
    return MAX_OPEN_FILES if limit == resource.RLIM_INFINITY else min(MAX_OPEN_FILES, share)


def _memtable_bytes(sizes: CatalogSizes, *, blobs: bool) -> int:
    """Returns the size of one memtable. A column family has at most three."""
    return sizes.memtable_bytes * (2 if blobs else 1)


def rocksdb_options(
    cache: rocksdict.Cache, sizes: CatalogSizes = DEFAULT_SIZES, *, blobs: bool
) -> rocksdict.Options:
    """Returns the options for catalog rows or, with `blobs`, for inline shards in their own rows."""
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    # A power failure leaves a torn log tail; everything synced precedes it.
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    options.set_write_buffer_size(_memtable_bytes(sizes, blobs=blobs))
    options.set_max_bytes_for_level_base(sizes.base_level_bytes)
    options.set_target_file_size_base(sizes.file_bytes)
    options.set_max_compaction_bytes(sizes.compaction_bytes)
    options.set_max_write_buffer_number(3)
    options.set_arena_block_size(32 * limits.KIB)  # a memtable's size is reported in whole blocks
    if not blobs:  # most written keys are new, so a Bloom filter pays off
        options.set_memtable_prefix_bloom_ratio(0.02)
        options.set_memtable_whole_key_filtering(True)
    options.set_max_total_wal_size(sizes.wal_bytes)
    options.set_max_background_jobs(2)
    # Level 0 files span all keys, so compacting them rewrites the whole catalog and should be rare. Each file costs
    # a read only one filter lookup.
    options.set_level_zero_file_num_compaction_trigger(sizes.new_files)
    options.set_level_zero_slowdown_writes_trigger(4 * sizes.new_files)
    options.set_level_zero_stop_writes_trigger(6 * sizes.new_files)
    options.set_max_open_files(_compute_open_file_budget(sizes.catalogs))
    options.set_manifest_preallocation_size(64 * limits.KIB)  # instead of 4 MiB for each slot
    # With the default of 64 shards, a few busy files in one shard would evict each other on every read.
    options.set_table_cache_num_shard_bits(0)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(min(limits.MIB, sizes.file_bytes))
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_bytes_per_sync(limits.MIB)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_bloom_filter(10, False)
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    # Partition the index. As one block, a large file's index does not fit in a cache shard, and every read would
    # fetch a megabyte or more.
    table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_pin_top_level_index_and_filter(True)
    table.set_format_version(5)
    options.set_block_based_table_factory(table)
    options.set_compression_type(
        rocksdict.DBCompressionType.none() if blobs else rocksdict.DBCompressionType.lz4()
    )
    if blobs:
        options.set_enable_blob_files(True)
        options.set_min_blob_size(limits.DRIVE_EMBEDDED_SHARD_BYTES)
        options.set_blob_file_size(sizes.blob_file_bytes)
        options.set_enable_blob_gc(True)
        # By default every compaction copies the oldest quarter of the blobs, whether or not any were deleted and
        # whether or not they fit. The reclaimer raises the cutoff for its own compactions.
        options.set_blob_gc_age_cutoff(0.0)
    return options


def _to_drive_error(error: Exception, action: str, *, writing: bool = False) -> DriveError:
    text = f"catalog {action}: {error}"
    lowered = text.lower()
    if "corruption" in lowered or "sst file is ahead" in lowered or "invalid argument" in lowered:
        return DriveError(DriveFault.CORRUPT, text, condemns=writing)
    if "lock hold" in lowered or "/lock:" in lowered:
        return CatalogLockedError(DriveFault.IO, text)
    # Running out of space leaves RocksDB read-only until it is reopened, so that also condemns the drive.
    return DriveError(DriveFault.IO, text, condemns=writing)
