"""A catalog on RocksDB that runs drive operations without a drive process."""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.handlers import build_catalog_handlers
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.segment_files import SegmentDirectory
from tests.contract.drive_harness import NO_RESERVE

DRIVE = bytes(range(16))
KEYS = [b"bucket\0a", b"bucket\0a\0", b"bucket\0b"]
SMALL = b"s" * 100


def epoch(number: int, writer: int) -> bytes:
    return ep.make_epoch(number, bytes((writer,)) * ep.ATTEMPT_BYTES)


def record(of: bytes, base: bytes, *, tombstone: bool, shard: bytes) -> bytes:
    if tombstone:
        return rec.encode(rec.new_tombstone(of, base, 1, 0))
    part = rec.Part(1, len(shard), b"", 1)
    return rec.encode(
        rec.Record(
            epoch=of,
            base=base,
            kind=rec.RecordKind.OBJECT,
            mtime_ns=1,
            inline=True,
            size=len(shard),
            parts=(part,),
        )
    )


class Drive:
    """A catalog in a directory, with a simulated power-off."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.open()

    def open(self) -> None:
        self.engine = RocksDatabase(str(self.path / "catalog"))
        self.catalog = Catalog(self.engine, DRIVE, lambda: 1000.0, SegmentDirectory(str(self.path)))
        self.space = FreeSpace(str(self.path), NO_RESERVE)
        self.handlers = build_catalog_handlers(self.catalog, self.space, time.monotonic)
        self.purge = self.handlers[drive_ops.Commit].__self__.purge_tombstones
        self.synced = self.log_sizes()

    def run(self, op: drive_ops.DriveOp) -> tuple[drive_ops.Reply, bool]:
        return self.handlers[type(op)](op)

    def log_sizes(self) -> dict[str, int]:
        return {file.name: file.stat().st_size for file in (self.path / "catalog").glob("*.log")}

    def flush(self) -> None:
        written = self.catalog.written
        self.engine.sync_wal()
        self.catalog.durable = written
        self.synced = self.log_sizes()

    def power_off(self, torn: float) -> None:
        """Truncates the log to its synced part plus the fraction `torn` of the rest."""
        copy = self.path.with_name(self.path.name + "-after")
        shutil.copytree(self.path, copy)
        self.engine.close()
        shutil.rmtree(self.path)
        os.rename(copy, self.path)
        for file in (self.path / "catalog").glob("*.log"):
            kept = self.synced.get(file.name, 0)
            os.truncate(file, kept + int((file.stat().st_size - kept) * torn))
        self.open()


@contextmanager
def drive() -> Iterator[Drive]:
    root = Path(tempfile.mkdtemp(dir="/dev/shm" if os.path.isdir("/dev/shm") else None))
    one = Drive(root / "drive")
    try:
        yield one
    finally:
        one.engine.close()
        shutil.rmtree(root)
