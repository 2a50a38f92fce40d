"""Returns to a rebuilt drive the shards that only its predecessor has, which is retired/ or the replaced disk.

A rebuild reuses only the shard files in retired/. Inline shards must be found through the old catalog, which may be
damaged, so a running drive does not open it.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import SHARDS, RocksDatabase
from node.storage_engine.errors import DriveError
from node.storage_engine.salvage.catalog_remains import is_valid_row, open_view, scan_blob_files
from node.storage_engine.salvage.inventory import read_segment_shard
from node.storage_engine.salvage.recovered_rows import Progress, scan_kind
from node.storage_engine.shards.verify import verify_all_blocks


def restore_retired_shards(
    drive: Path, retired: Path, work: Path, progress: Progress
) -> tuple[int, int]:
    """Returns how many lost shards were restored, and how many were not. The drive's catalog must be intact."""
    with _open_catalog(drive / folder_files.CATALOG) as engine:
        lost: dict[bytes, bytes] = {}  # register rows by shard name, which is the key and epoch
        for done, (row, value) in enumerate(scan_kind(engine, row_format.REGISTER), 1):
            progress("Checking keys", done, 0)
            if row_format.is_inline_shard_lost(row, value):
                lost[row[1:] + row_format.decode_newest_epoch(row, value)] = row
        wanted = len(lost)
        for name, shard in _find_shards(retired, work, lost, progress):
            if name in lost and is_valid_row(name, shard):
                _store(engine, lost.pop(name), name, shard)
        copied = Counter(_copy_missing_files(engine, drive, retired, work, progress))
        if not (lost or copied[False]):
            engine.write({row_format.ROW_INCOMPLETE: None}, {})
        engine.sync_wal()
    return wanted - len(lost) + copied[True], len(lost) + copied[False]


def _copy_missing_files(
    engine: RocksDatabase, drive: Path, retired: Path, work: Path, progress: Progress
) -> Iterator[bool]:
    """Yields, for each shard file that the rebuild could not write, whether it was restored."""
    for done, (row, value) in enumerate(scan_kind(engine, row_format.DATA), 1):
        progress("Checking shard files", done, 0)
        known, data_id = row_format.decode_data(row, value), row[1:]
        if known.size:
            continue
        source, target = (
            Path(folder_files.shard_file_path(str(at), data_id)) for at in (retired, drive)
        )
        if not _is_intact_file(source, data_id):
            yield False
            continue
        copy = shutil.copyfile(source, work / target.name)
        give_to_owner_of(target.parent, copy)
        with copy.open("rb") as file:
            os.fsync(file.fileno())
        copy.rename(target)
        folder_files.sync_directory(str(target.parent))
        value = row_format.encode(row, replace(known, size=target.stat().st_size))
        engine.write({row: value, row_format.ROW_FILE_BYTES: None}, {})  # the total is recounted
        yield True


def _is_intact_file(path: Path, data_id: bytes) -> bool:
    try:
        with path.open("rb") as file:
            verify_all_blocks(file.fileno(), data_id)
    except OSError, DriveError:
        return False
    return True


def give_to_owner_of(folder: Path, file: Path) -> None:
    if os.geteuid() == 0:
        owner = folder.stat()
        os.lchown(file, owner.st_uid, owner.st_gid)


@contextlib.contextmanager
def _open_catalog(catalog: Path) -> Iterator[RocksDatabase]:
    try:
        with contextlib.closing(RocksDatabase(str(catalog))) as engine:
            yield engine
    finally:
        for file in catalog.iterdir():
            give_to_owner_of(catalog, file)


def _find_shards(
    retired: Path, work: Path, lost: dict[bytes, bytes], progress: Progress
) -> Iterator[tuple[bytes, bytes]]:
    """Yields names and shards with their checksums, which may be wrong. It stops once the caller has emptied `lost`."""
    catalog = retired / folder_files.CATALOG
    for repair in (False, True):
        if not lost:
            return
        with open_view(catalog, work / "retired", repair=repair) as view:
            if view is None:
                continue
            for done, (row, value) in enumerate(view.scan(), 1):
                progress("Reading rows of the retired catalog", done, 0)
                if row[:1] != row_format.REGISTER:
                    continue
                for entry in row_format.decode_register(row, value).entries:
                    if (name := row[1:] + entry.epoch) in lost:
                        yield name, read_shard(retired, name, entry.shard)
            yield from view.scan(SHARDS)
    yield from scan_blob_files(catalog)


def read_shard(retired: Path, name: bytes, field: bytes) -> bytes:
    if (location := row_format.decode_shard_location(field)) is not None:
        return read_segment_shard(retired, location)
    embedded = row_format.decode_inline_shard_field(field)
    return row_format.append_checksum(name, embedded) if embedded else b""


def _store(engine: RocksDatabase, row: bytes, name: bytes, shard: bytes) -> None:
    """Stores the shard as format 1 does, in one atomic batch. The running drive moves it to a segment."""
    register = row_format.decode_register(row, engine.get(row) or b"")
    *older, newest = register.entries
    register = replace(register, entries=(*older, replace(newest, shard=row_format.SHARD_APART)))
    rows: dict[bytes, bytes | None] = {row: row_format.encode(row, register)}
    version, conversion = row_format.ROW_FORMAT, row_format.ROW_CONVERSION
    if engine.get(version) == row_format.encode_bucket_generation(
        version, row_format.SEGMENT_FORMAT
    ):
        rows[conversion] = row_format.append_checksum(conversion, b"")
    engine.write(rows, {name: shard})
