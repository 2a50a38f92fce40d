"""Fills a bucket with many empty objects by writing directly into the catalogs of a stopped cluster.

The rows match those of a committed empty object. They are the same on all drives, so one SST file is built and
ingested into each catalog.
"""

from __future__ import annotations

import itertools
import os
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import rocksdict

from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.drive_ops import UsageCounts
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import RocksDatabase, rocksdb_options


def prefill_bucket(folder: Path, bucket: str, like: str, keys: Iterable[str]) -> None:
    """Copies the empty object `like` to all `keys`, on every drive below `folder`."""
    catalogs = [path.parent for path in sorted(folder.glob("**/catalog/CURRENT"))]
    original = _record(catalogs[0], bucket, like)
    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        sorted_rows = os.path.join(scratch, "rows.sst")
        writer = rocksdict.SstFileWriter(rocksdb_options(rocksdict.Cache(0), blobs=False))
        writer.open(sorted_rows)
        count = 0
        for row, value in _rows(bucket, original, keys):
            writer[row] = value
            count += 1
        writer.finish()
        for catalog in catalogs:
            _ingest(catalog, bucket, sorted_rows, count)


def _record(catalog: Path, bucket: str, key: str) -> records.Record:
    engine = RocksDatabase(str(catalog))
    row = row_format.REGISTER + records.catalog_key(bucket, key)
    value = engine.get(row)
    engine.close()
    assert value is not None, f"{catalog} has no {key}"
    found = records.decode(row_format.decode_register(row, value).entries[-1].record)
    assert found.size == 0
    return found


def _rows(
    bucket: str, original: records.Record, keys: Iterable[str]
) -> Iterator[tuple[bytes, bytes]]:
    fill_id = os.urandom(ep.ATTEMPT_BYTES - 6)
    numbers = itertools.count(1)
    for name in sorted(records.catalog_key(bucket, key) for key in keys):
        epoch = ep.make_epoch(1, fill_id + next(numbers).to_bytes(6, "big"))
        record = records.encode(records.replace(original, epoch=epoch))
        row = row_format.REGISTER + name
        entry = row_format.EntryRow(epoch, original.base, record, row_format.SHARD_NONE)
        yield row, row_format.encode(row, row_format.RegisterRow(epoch, (entry,)))


def _ingest(catalog: Path, bucket: str, sorted_rows: str, count: int) -> None:
    engine = RocksDatabase(str(catalog))
    engine._db.ingest_external_file([sorted_rows])
    usage_key = row_format.USAGE + bucket.encode()
    known = engine.get(usage_key)
    before = UsageCounts() if known is None else row_format.decode_usage(usage_key, known)
    after = records.replace(before, objects=before.objects + count)
    engine.write({usage_key: row_format.encode(usage_key, after)}, {})
    engine.sync_wal()
    engine.close()
