"""Derives a catalog's other rows from its registers, after they were merged from sources of different ages.

A reference count or segment index that is too old would let the drive delete live data, so none is kept. The usage
counters, the bucket index and the backlog are left out, because a drive counts them again when they are absent.
"""

from __future__ import annotations

import contextlib
import os
import time

from node.base.protocol import record as rec
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog, shard_file_ids
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.salvage.journaled_database import AFTER_ALL_ROWS
from node.storage_engine.salvage.recovered_rows import Progress, scan_kind
from node.storage_engine.segment_files import SegmentDirectory

_KEPT_ROWS = frozenset(
    {
        row_format.ROW_FLOOR,
        row_format.ROW_VIEW,
        row_format.ROW_PLACEMENT,
        row_format.ROW_SEALED,
        row_format.ROW_FORMAT,
        row_format.ROW_REBUILDING,
        row_format.ROW_INCOMPLETE,
    }
)


def reindex_catalog(
    engine: RocksDatabase, drive_path: str, drive_id: bytes, progress: Progress
) -> Catalog:
    for row, _ in engine.scan(b"", AFTER_ALL_ROWS):
        if row[:1] != row_format.REGISTER and row not in _KEPT_ROWS:
            engine.write({row: None}, {})
    owner, version = row_format.ROW_DRIVE, row_format.ROW_FORMAT
    oldest = row_format.encode_bucket_generation(version, row_format.BLOB_FORMAT)
    engine.write({owner: row_format.append_checksum(owner, drive_id)}, {})
    engine.write({version: engine.get(version) or oldest}, {})
    directory = SegmentDirectory(drive_path)
    catalog = Catalog(engine, drive_id, time.time, directory, fresh=False)
    for done, (row, value) in enumerate(scan_kind(engine, row_format.REGISTER), 1):
        _index_register(catalog, drive_path, row[1:], row_format.decode_register(row, value))
        catalog.write_pending_batch()
        progress("Indexing keys", done, 0)
    numbers = [*catalog.segments.table.list_numbers(), *directory.list_numbers()]
    if numbers or catalog.uses_segments:
        catalog.put_number(version, row_format.SEGMENT_FORMAT)
        catalog.put_with_checksum(row_format.ROW_CONVERSION, b"")  # blob shards may remain
        # Everything counts as acknowledged, so that the drive drops no entry for a broken shard.
        catalog.segments.write_mark((max(numbers, default=0) + 1, 0))
    catalog.write_pending_batch()
    return catalog


def _index_register(
    catalog: Catalog, drive_path: str, key: bytes, register: row_format.RegisterRow
) -> None:
    for entry in register.entries[1:]:  # committing an entry would have dropped the older ones
        row = row_format.make_in_doubt_row_key(key, entry.epoch)
        catalog.put(row, row_format.encode_timestamp(row, catalog.wall()))
    for entry in register.entries:
        record = rec.decode(entry.record)
        if record.kind == rec.RecordKind.TOMBSTONE:
            catalog.ensure_tombstone_indexed(key)
        if (location := row_format.decode_shard_location(entry.shard)) is not None:
            catalog.segments.table.add_shard(location, key, entry.epoch)
        for data_id in shard_file_ids(record):
            known, size = catalog.get_shard_file_row(data_id), 0
            with contextlib.suppress(FileNotFoundError):
                size = os.stat(folder_files.shard_file_path(drive_path, data_id)).st_size
            counted = row_format.ShardFileRow(size, known.references + 1 if known else 1)
            row = row_format.DATA + data_id
            catalog.put(row, row_format.encode(row, counted))
