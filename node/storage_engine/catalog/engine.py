"""RocksDB behind one narrow class: the only module that imports rocksdict, the seam where its errors end.

rocksdict holds the GIL in everything but `flush_wal`; that is why a drive has a process of its own,
and why writes go without sync and the flush follows in a thread (node.storage_engine.catalog.syncer).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import cast

import rocksdict

from node import limits
from node.protocol.drive_ops import DriveFault
from node.storage_engine.faults import DriveError

DRIVE_MEMTABLE_BYTES = 4 * limits.MIB  # of the catalog's rows; three at the most
DRIVE_SHARD_MEMTABLE_BYTES = 8 * limits.MIB  # of inline shards that have rows of their own
DRIVE_BLOCK_CACHE_BYTES = 4 * limits.MIB
DRIVE_NEW_FILES = 10  # written-out memtables of a catalog before they are joined with the rest
DRIVE_CATALOG_FILES = 128  # files the catalog keeps open
SHARDS = "shards"


class LockedError(DriveError):
    """Another process still has the catalog open (a hung predecessor, perhaps)."""


class Engine:
    """An open catalog. Thread-safe; a failed write or flush leaves it unusable, on purpose."""

    def __init__(self, path: str) -> None:
        """Opens or creates the database. DriveError: CORRUPT, IO, or LockedError."""
        self.damage = (
            ""  # a part of the database that could not be read: rows are lost, nobody knows which
        )
        cache = rocksdict.Cache(DRIVE_BLOCK_CACHE_BYTES)
        try:
            self._db = rocksdict.Rdict(
                path, options_of(cache, blobs=False), {SHARDS: options_of(cache, blobs=True)}
            )
            self._shards = self._db.get_column_family(SHARDS)
            self._shards_handle = self._db.get_column_family_handle(SHARDS)
        except Exception as error:
            raise _unopened(_mapped(error, "open")) from error
        _yield_to_clients()

    @staticmethod
    def there(path: str) -> bool:
        """Whether a database was ever made here."""
        return os.path.exists(os.path.join(path, "CURRENT"))

    def get(self, row: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(row)
        except Exception as error:
            raise self._noted(_mapped(error, "get")) from error
        return value

    def get_shard(self, row: bytes) -> bytes | None:
        try:
            value: bytes | None = self._shards.get(row)
        except Exception as error:
            raise _mapped(error, "get") from error  # a shard that is lost is repaired by itself
        return value

    def write(
        self, rows: Mapping[bytes, bytes | None], shards: Mapping[bytes, bytes | None]
    ) -> None:
        """One atomic batch, not synced; None deletes."""
        batch = rocksdict.WriteBatch(raw_mode=True)
        try:
            for row, value in rows.items():
                if value is None:
                    batch.delete(row)
                else:
                    batch.put(row, value)
            for row, value in shards.items():
                if value is None:
                    batch.delete(row, self._shards_handle)
                else:
                    batch.put(row, value, self._shards_handle)
            self._db.write(batch)
        except Exception as error:
            raise _mapped(error, "write", writing=True) from error

    def flush(self) -> None:
        """Syncs the log: everything written before the call is durable when it returns. Frees the GIL."""
        try:
            self._db.flush_wal(True)
        except Exception as error:
            raise _mapped(error, "log sync", writing=True) from error

    def sequence(self) -> int:
        """Number of the newest write. It goes on from there when the catalog is opened again."""
        return int(self._db.latest_sequence_number())

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Rows from `start` (inclusive) up to `end` (exclusive), for half the price of a cursor."""
        options = _up_to(end)
        walk = cast(
            "Iterator[tuple[bytes, bytes]]", self._db.items(from_key=start, read_opt=options)
        )
        last = None
        for last in walk:
            yield last
        # This kind of walk ends in the same way where a block cannot be read. A cursor tells one from the other.
        cursor = self.cursor(end)
        cursor.seek(start if last is None else last[0] + b"\0")
        while (item := cursor.item()) is not None:
            yield item
            cursor.next()

    def cursor(self, end: bytes) -> Cursor:
        options = _up_to(end)
        return Cursor(self._db.iter(options), options, self._noted)

    def _noted(self, error: DriveError) -> DriveError:
        if error.fault is DriveFault.CORRUPT:
            self.damage = error.detail
        return error

    def keys_estimate(self) -> int:
        return int(self._db.property_int_value("rocksdb.estimate-num-keys") or 0)

    def close(self) -> None:
        """Again is harmless. Walks that are still held keep the database open until they go."""
        try:
            self._shards.close()
            del self._shards_handle  # it holds the database open, too
            self._db.close()
        except (rocksdict.DbClosedError, AttributeError):
            return


class Cursor:
    """A seekable walk over rows; it does not see what is written after it was made."""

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

    def item(self) -> tuple[bytes, bytes] | None:
        """(row, value) under the cursor, None at the end; DriveError when the walk broke off."""
        cursor = self._cursor
        row = cursor.key()  # None where it is not valid
        if row is not None:
            return row, cursor.value()
        try:
            cursor.status()
        except Exception as error:
            raise self._noted(_mapped(error, "scan")) from error
        return None


def _up_to(end: bytes) -> rocksdict.ReadOptions:
    """Whoever walks must hold on to them: the bound lies in there, and RocksDB only points at it."""
    options = rocksdict.ReadOptions()
    options.set_iterate_upper_bound(end)
    return options


def _yield_to_clients() -> None:
    """Threads that join files of the catalog get a core when nobody else wants it, or a small share."""
    nice = os.getpriority(os.PRIO_PROCESS, 0) + limits.COMPACTION_NICE
    for task in Path("/proc/self/task").glob("*"):
        with contextlib.suppress(OSError):  # a thread that has ended
            if task.joinpath("comm").read_text().strip() == "rocksdb:low":
                os.setpriority(os.PRIO_PROCESS, int(task.name), nice)


def _unopened(error: DriveError) -> DriveError:
    """One of its files that is gone is damage here; later it means that the device was taken away."""
    gone = "no such file or directory" in error.detail.lower()
    if error.fault is not DriveFault.CORRUPT and not gone:
        return error
    detail = f"{error.detail}; to take the drive as a new one: `holdfast drive rebuild`"
    return DriveError(DriveFault.CORRUPT, detail)


def options_of(cache: rocksdict.Cache, *, blobs: bool) -> rocksdict.Options:
    """Of the catalog's rows, or with `blobs` of inline shards that have rows of their own."""
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    # A torn tail is what a power-off leaves; what was synced lies before it.
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.point_in_time())
    options.set_write_buffer_size(DRIVE_SHARD_MEMTABLE_BYTES if blobs else DRIVE_MEMTABLE_BYTES)
    options.set_max_write_buffer_number(3)
    if not blobs:  # a filter: most keys that are written are not in it
        options.set_memtable_prefix_bloom_ratio(0.02)
        options.set_memtable_whole_key_filtering(True)
    options.set_max_total_wal_size(4 * DRIVE_SHARD_MEMTABLE_BYTES)
    options.set_max_background_jobs(2)
    # Files of new rows lie across all keys, so joining them writes the whole catalog again: rather seldom. What they
    # cost a read is a look at a filter each.
    options.set_level_zero_file_num_compaction_trigger(DRIVE_NEW_FILES)
    options.set_level_zero_slowdown_writes_trigger(4 * DRIVE_NEW_FILES)
    options.set_level_zero_stop_writes_trigger(6 * DRIVE_NEW_FILES)
    options.set_max_open_files(DRIVE_CATALOG_FILES)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(limits.MIB)
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_bytes_per_sync(limits.MIB)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_bloom_filter(10, False)
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    # In parts: as one block, the index of a large file fits into no shard of a small cache, and every single
    # read fetches the whole of it, a megabyte and more.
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
        options.set_blob_file_size(64 * limits.MIB)
        options.set_enable_blob_gc(True)
    return options


def _mapped(error: Exception, doing: str, *, writing: bool = False) -> DriveError:
    text = f"catalog {doing}: {error}"
    lowered = text.lower()
    if "corruption" in lowered or "sst file is ahead" in lowered or "invalid argument" in lowered:
        return DriveError(DriveFault.CORRUPT, text, condemns=writing)
    if "lock hold" in lowered or "/lock:" in lowered:
        return LockedError(DriveFault.IO, text)
    # Out of space inside RocksDB leaves it read-only: only reopening helps, so it condemns as well.
    return DriveError(DriveFault.IO, text, condemns=writing)
