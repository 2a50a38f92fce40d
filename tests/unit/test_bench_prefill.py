"""Tests that drives accept the catalog rows that the benchmarks write directly."""

from __future__ import annotations

from pathlib import Path

from bench.prefill import prefill_bucket
from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.protocol import record as rec
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.catalog.scans import ScanOps
from node.storage_engine.layout import FreeSpace
from node.storage_engine.segment_files import SegmentDirectory
from tests.contract.drive_harness import NO_RESERVE

DRIVE = bytes(range(16))


def opened(path: Path, *, fresh: bool = False) -> Catalog:
    return Catalog(
        RocksDatabase(str(path / "catalog")),
        DRIVE,
        lambda: 1.0,
        SegmentDirectory(str(path)),
        fresh=fresh,
    )


def test_prefilled_bucket_is_listed_and_counted(tmp_path: Path) -> None:
    catalog = opened(tmp_path, fresh=True)
    epoch = ep.make_epoch(1, ep.AttemptIdGenerator("test", 1).next_id())
    record = rec.Record(
        epoch=epoch, base=ep.ZERO, kind=rec.RecordKind.OBJECT, mtime_ns=7, owner="me"
    )
    name = rec.catalog_key("bucket", "k0")
    keys = KeyOps(catalog, FreeSpace(str(tmp_path), NO_RESERVE))
    keys.commit(drive_ops.Commit(name, rec.encode(record)))
    keys.mark_committed(drive_ops.MarkCommitted(name, epoch))
    catalog.write_pending_batch()
    catalog.engine.close()

    prefill_bucket(tmp_path, "bucket", "k0", [f"k{n}" for n in range(1, 4)])

    catalog = opened(tmp_path)
    page, _ = ScanOps(catalog).list_objects(drive_ops.Scan("bucket"))
    assert isinstance(page, drive_ops.ListingPage)
    assert [(one.key, one.decided, one.owner) for one in page.entries] == [
        (b"k%d" % n, True, "me") for n in range(4)
    ]
    assert len({one.epoch for one in page.entries}) == 4
    assert catalog.usage.read_usage(drive_ops.ReadUsage(("bucket",)))[0] == drive_ops.BucketUsages(
        (drive_ops.UsageCounts(4),)
    )
    counted, _ = catalog.usage.recount(drive_ops.Recount(100))
    assert counted == drive_ops.RecountProgress(True, 4)
    catalog.engine.close()
