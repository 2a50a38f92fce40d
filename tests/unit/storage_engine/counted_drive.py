"""A catalog whose usage counters can be compared with its rows."""

from __future__ import annotations

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import UsageCounts
from node.base.protocol.record import SYSTEM_BUCKET, VERSION_PREFIX
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from tests.fakes.memory_drive import MemoryDisk

BUCKETS = ("one", "two", "empty")
DRIVE = bytes(16)


class Drive:
    """A catalog with its key operations. `held` computes the expected counters from the registers."""

    def __init__(self, disk: MemoryDisk | None = None) -> None:
        self.disk = disk or MemoryDisk(DRIVE)
        self.number = 0
        self.open()

    def open(self) -> None:
        self.catalog = Catalog(self.disk.engine, DRIVE, lambda: 7.0, self.disk.segments)  # type: ignore[arg-type]
        self.keys = KeyOps(self.catalog, self.disk)  # type: ignore[arg-type]

    def epoch(self) -> bytes:
        self.number += 1
        return ep.make_epoch(self.number, bytes(ep.ATTEMPT_BYTES))

    def record(self, kind: rec.RecordKind, size: int, base: bytes = ep.ZERO) -> rec.Record:
        return rec.Record(epoch=self.epoch(), base=base, kind=kind, mtime_ns=7, size=size)

    def put(self, bucket: str, key: str, size: int) -> None:
        name = rec.catalog_key(bucket, key)
        record = self.record(rec.RecordKind.OBJECT, size)
        self.keys.commit(drive_ops.Commit(name, rec.encode(record)))
        self.keys.mark_committed(drive_ops.MarkCommitted(name, record.epoch))

    def tallies(self) -> dict[str, UsageCounts]:
        answer, _ = self.catalog.usage.read_usage(drive_ops.ReadUsage(BUCKETS))
        assert isinstance(answer, drive_ops.BucketUsages)
        return dict(zip(BUCKETS, answer.tallies, strict=False))

    def recount(self, keys: int = 1000) -> drive_ops.RecountProgress:
        answer, _ = self.catalog.usage.recount(drive_ops.Recount(keys))
        assert isinstance(answer, drive_ops.RecountProgress)
        return answer

    def held(self) -> dict[str, UsageCounts]:
        self.catalog.write_pending_batch()
        found = dict.fromkeys(BUCKETS, (0, 0, 0, 0))
        for row, _ in self.disk.engine.scan(
            row_format.REGISTER, row_format.prefix_upper_bound(row_format.REGISTER)
        ):
            register = self.catalog.load_key_state(row[1:])
            bucket, key = rec.split_catalog_key(row[1:])
            older = bucket == SYSTEM_BUCKET
            if older:
                bucket = key.removeprefix(VERSION_PREFIX).partition("/")[0]
            for entry in register.entries:
                record = rec.decode(entry.payload.record)
                if entry.decided and record.kind == rec.RecordKind.OBJECT:
                    objects, size, olders, older_size = found[bucket]
                    if older:
                        found[bucket] = (objects, size, olders + 1, older_size + record.size)
                    else:
                        found[bucket] = (objects + 1, size + record.size, olders, older_size)
        return {bucket: UsageCounts(*numbers) for bucket, numbers in found.items()}
