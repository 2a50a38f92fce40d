"""Fills a catalog with objects, tombstones and undecided writes, and lists it."""

from __future__ import annotations

from pathlib import Path

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.catalog.scans import ScanOps
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.segment_files import SegmentDirectory
from tests.contract.drive_harness import NO_RESERVE

OBJECT, TOMBSTONE, UNDECIDED = "object", "tombstone", "undecided"


class Listing:
    """A catalog shared by all examples. Each example gets its own bucket between two neighbours."""

    def __init__(self, root: Path) -> None:
        self.engine = RocksDatabase(str(root / "catalog"))
        self.catalog = Catalog(
            self.engine, bytes(range(16)), lambda: 0.0, SegmentDirectory(str(root))
        )
        self.keys = KeyOps(self.catalog, FreeSpace(str(root), NO_RESERVE))
        self.scans = ScanOps(self.catalog)
        self.attempts = ep.AttemptIdGenerator("test", 1)
        self.number = 0

    def bucket(self, keys: dict[str, str]) -> str:
        self.number += 1
        name = f"bucket{self.number:05d}"
        for neighbour in (name + "!", name[:-1]):
            self.put(neighbour, "a/b", OBJECT)
        for key, kind in keys.items():
            self.put(name, key, kind)
        return name

    def put(self, bucket: str, key: str, kind: str) -> None:
        epoch = ep.make_epoch(1, self.attempts.next_id())
        if kind == TOMBSTONE:
            record = rec.new_tombstone(epoch, ep.ZERO, 7, 0)
        else:
            record = rec.Record(
                epoch=epoch,
                base=ep.ZERO,
                kind=rec.RecordKind.OBJECT,
                mtime_ns=7,
                size=len(key),
                etag=key,
            )
        name = rec.catalog_key(bucket, key)
        self.keys.commit(drive_ops.Commit(name, rec.encode(record)))
        if kind != UNDECIDED:
            self.keys.mark_committed(drive_ops.MarkCommitted(name, epoch))

    def pages(self, op: drive_ops.Scan) -> list[drive_ops.ListingEntry]:
        """Returns the entries of all pages."""
        found: list[drive_ops.ListingEntry] = []
        after = op.after
        while True:
            page, _ = self.scans.list_objects(
                drive_ops.Scan(op.bucket, op.prefix, after, op.delimiter, op.limit, op.records)
            )
            assert isinstance(page, drive_ops.ListingPage)
            assert len(page.entries) <= op.limit + 1
            found.extend(page.entries)
            if not page.more:
                return found
            assert page.entries, "a page with `more` must make progress"
            after = page.entries[-1].key
