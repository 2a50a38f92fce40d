"""Reads what is left of a catalog without changing it: RocksDB only sees a folder of links and copies."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path

import rocksdict

from node.base import file_lookup
from node.base.limits import INLINE_SHARD_BYTES, KIB
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import SHARDS, rocksdb_options
from node.storage_engine.salvage.journaled_database import AFTER_ALL_ROWS

# RocksDB's blob file format: a header, then for each blob the lengths of its key and value, and both.
_BLOB_FILE_HEADER_BYTES = 30
_BLOB_HEAD = struct.Struct("<QQ16x")
_SEARCH_EXTRA_BYTES = 128
_CACHE_BYTES = 512 * KIB  # views are read in order, and `holdfast recover` opens one for each slot


def is_valid_row(row: bytes, value: bytes) -> bool:
    return row_format.compute_checksum(row, value[:-8]) == value[-8:]


def list_catalog_files(catalog: Path) -> list[Path]:
    patterns = ("*.sst", "*.blob", "*.log", "MANIFEST-*", "CURRENT")
    return sorted(
        file
        for each in patterns
        for file in file_lookup.glob(catalog, each)
        if file_lookup.is_file(file)
    )


class CatalogView:
    """A read-only view of a catalog that may be damaged."""

    def __init__(self, database: rocksdict.Rdict) -> None:
        self._database = database
        self.sequence = int(database.latest_sequence_number())
        self.is_damaged = False  # a scan has skipped something

    def has_all_tables(self, catalog: Path) -> bool:
        listed = {file["name"].lstrip("/") for file in self._database.live_files()}
        return all(table.name in listed for table in file_lookup.glob(catalog, "*.sst"))

    def lacks(self, row: bytes) -> bool:
        """Returns whether the row is certainly absent."""
        try:
            return self._database.get(row) is None
        except Exception:  # rocksdict has no exception types
            return False

    def get(self, row: bytes, family: str = "default") -> bytes | None:
        """Returns a row's value with its checksum, or None if it is absent or damaged."""
        try:
            value: bytes | None = self._database.get_column_family(family).get(row)
        except Exception:  # rocksdict has no exception types
            return None
        return value if value and is_valid_row(row, value) else None

    def scan(self, family: str = "default", start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the intact rows from `start` on, and skips unreadable blocks."""
        rows = self._database.get_column_family(family)
        last = start
        cursor = _seek(rows, last)
        while True:
            while cursor is not None and cursor.valid():
                last, value = cursor.key(), cursor.value()
                if is_valid_row(last, value):
                    yield last, value
                else:
                    self.is_damaged = True
                cursor.next()
            if cursor is not None and not _has_failed(cursor):
                return
            self.is_damaged = True
            last = _find_readable_key(rows, last)
            if last >= AFTER_ALL_ROWS:
                return
            cursor = _seek(rows, last)


def _has_failed(cursor: rocksdict.RdictIter) -> bool:
    try:
        cursor.status()
    except Exception:  # rocksdict has no exception types
        return True
    return False


def _seek(rows: rocksdict.Rdict, key: bytes) -> rocksdict.RdictIter | None:
    cursor = rows.iter()
    cursor.seek(key)
    return None if _has_failed(cursor) else cursor


def _find_readable_key(rows: rocksdict.Rdict, after: bytes) -> bytes:
    """Returns where the unreadable range that follows `after` ends, by a binary search over keys as numbers."""
    width = len(after) + _SEARCH_EXTRA_BYTES
    bad, end = (int.from_bytes(key.ljust(width, b"\0"), "big") for key in (after, AFTER_ALL_ROWS))
    step = 1
    while (good := min(bad + step, end)) < end and _seek(rows, good.to_bytes(width, "big")) is None:
        bad, step = good, 2 * step
    while good - bad > 1:
        middle = (good + bad) // 2
        if _seek(rows, middle.to_bytes(width, "big")) is None:
            bad = middle
        else:
            good = middle
    return good.to_bytes(width, "big")


@contextlib.contextmanager
def open_view(
    catalog: Path, scratch: Path, *, is_strict: bool = False, repair: bool = False
) -> Iterator[CatalogView | None]:
    """Yields a view, or None if RocksDB cannot open one. `scratch` is a folder that exists only meanwhile.

    A strict view ends at the first damage in the log, as a drive's does. `repair` replaces the manifest by one that
    lists the intact tables, so the view may show rows that a lost table had replaced.
    """
    scratch.mkdir(0o700)
    database = None
    try:
        files = list_catalog_files(catalog)
        database = _open_read_only(files, scratch, is_strict=is_strict, repair=repair)
    except Exception as error:
        # These say nothing about the catalog, so they must not make it count as lost.
        for number in (errno.ENOSPC, errno.EMFILE, errno.EACCES, errno.ENOMEM):
            if os.strerror(number) in str(error):
                raise OSError(number, os.strerror(number), str(catalog)) from error
    try:
        yield None if database is None else CatalogView(database)
    finally:
        if database is not None:
            with contextlib.suppress(Exception):  # it tries to flush
                database.close()
        shutil.rmtree(scratch)


def _open_read_only(
    files: list[Path], scratch: Path, *, is_strict: bool, repair: bool
) -> rocksdict.Rdict:
    cache = rocksdict.Cache(_CACHE_BYTES)
    options = rocksdb_options(cache, blobs=False)
    families = {SHARDS: rocksdb_options(cache, blobs=True)}
    options.set_disable_auto_compactions(True)
    if not is_strict:
        options.set_paranoid_checks(False)
        options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.skip_any_corrupted_record())
    if repair:
        tables = [file for file in files if file.suffix == ".sst" and not _has_shards(file)]
        for file in tables:
            _provide(file, scratch / file.name)
        if tables:
            rocksdict.Rdict.repair(str(scratch), options)
        # The logs come last, because a batch is dropped unless both column families exist.
        rocksdict.Rdict(str(scratch), options, families).close()
        for file in files:
            if file.suffix == ".log":
                _provide(file, scratch / f"1{file.stem:0>12}.log")  # newer than the new manifest
    else:
        for file in files:
            _provide(file, scratch / file.name)
    options.create_if_missing(False)
    return rocksdict.Rdict(str(scratch), options, families, rocksdict.AccessType.read_only(False))


def _provide(file: Path, link: Path) -> None:
    """RocksDB never writes to a file that it finds, so a link protects the original."""
    try:
        link.symlink_to(file.absolute())
    except OSError:  # the file system has no links
        shutil.copyfile(file, link)


def _has_shards(table: Path) -> bool:
    """Returns whether a table's properties name the column family with blobs, which RocksDB cannot repair."""
    with contextlib.suppress(OSError), table.open("rb") as file:
        file.seek(max(0, table.stat().st_size - 4 * KIB))
        tail = file.read()
        return tail.rfind(b"name" + SHARDS.encode()) > tail.rfind(b"namedefault")
    return False


def scan_blob_files(catalog: Path) -> Iterator[tuple[bytes, bytes]]:
    """Yields the intact shards in the blob files of a catalog of format 1, including deleted ones."""
    for path in sorted(file_lookup.glob(catalog, "*.blob")):
        with contextlib.suppress(OSError), path.open("rb") as file:
            file.seek(_BLOB_FILE_HEADER_BYTES)
            while len(head := file.read(_BLOB_HEAD.size)) == _BLOB_HEAD.size:
                key_bytes, value_bytes = _BLOB_HEAD.unpack(head)
                if key_bytes + value_bytes > 2 * INLINE_SHARD_BYTES:
                    break  # the footer, or damage
                row, value = file.read(key_bytes), file.read(value_bytes)
                if is_valid_row(row, value):
                    yield row, value
