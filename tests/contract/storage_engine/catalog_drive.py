"""A drive whose real catalog the tests fill, empty and measure."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from pathlib import Path

from node.base.config.drive_reserve import DEFAULT_RESERVE
from node.base.protocol import drive_ops
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.reclaimer import CatalogReclaimer, choose_sizes_for_full_drive
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.folder_files import FreeSpace
from tests.contract.drive_harness import DRIVE, new_epoch, object_record, tombstone
from tests.fakes.memory_segments import MemorySegments


class Drive:
    """A catalog and its reclaimer in virtual time. Nothing runs unless a test calls it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.now = 0.0
        self.shards: dict[bytes, bytes] = {}
        self.epochs: dict[bytes, bytes] = {}
        self.rng = random.Random(1)
        self.errors: list[str] = []
        self.space = FreeSpace(str(path), DEFAULT_RESERVE)
        self.open()

    def open(self) -> None:
        sizes = choose_sizes_for_full_drive(self.space)
        self.engine = RocksDatabase(str(self.path / "catalog"), sizes=sizes)
        self.catalog = Catalog(self.engine, DRIVE, lambda: 1.0, MemorySegments())  # type: ignore[arg-type]
        self.keys = KeyOps(self.catalog, self.space)
        self.reclaimer = CatalogReclaimer(
            self.catalog, self.space, self.errors.append, lambda: self.now
        )

    def restart(self) -> None:
        self.catalog.close(clean=False)
        self.open()

    def put(self, count: int, shard_bytes: int) -> None:
        for _ in range(count):
            key, shard = (
                b"b\0" + self.rng.randbytes(8).hex().encode(),
                self.rng.randbytes(shard_bytes),
            )
            epoch = self.epochs[key] = new_epoch()
            vote, _ = self.keys.commit(drive_ops.Commit(key, object_record(epoch), shard))
            assert isinstance(vote, drive_ops.CommitVote) and vote.accepted
            self.keys.mark_committed(drive_ops.MarkCommitted(key, epoch))
            self.catalog.write_pending_batch()
            self.shards[key] = shard

    def delete(self, keys: Iterable[bytes]) -> int:
        """Returns the size of the deleted shards."""
        deleted_bytes = 0
        for key in list(keys):
            epoch = new_epoch(2)
            self.keys.commit(drive_ops.Commit(key, tombstone(epoch, self.epochs[key])))
            self.keys.mark_committed(drive_ops.MarkCommitted(key, epoch))
            self.catalog.write_pending_batch()
            deleted_bytes += len(self.shards.pop(key))
        return deleted_bytes

    def sample(self, share: float) -> list[bytes]:
        return self.rng.sample(list(self.shards), int(len(self.shards) * share))

    def idle(self, seconds: int = 30) -> None:
        for _ in range(0, seconds, 3):
            self.now += 3
            self.wait_for_compactions()
            self.reclaimer.run_once()
        self.wait_for_compactions()
        assert not self.errors

    def wait_for_compactions(self) -> None:
        """Lets RocksDB's own jobs finish. They run in real time, and hold their data twice while they run."""
        families, deadline = (self.engine.row_files, self.engine.shard_files), time.monotonic() + 60
        while any(files.has_background_work() for files in families):
            assert time.monotonic() < deadline
            time.sleep(0.002)

    def flush(self) -> None:
        """Empties the write-ahead log."""
        for files in (self.engine.row_files, self.engine.shard_files):
            files.flush()
        self.wait_for_compactions()
        self.space.refresh()

    def settle(self) -> None:
        """Moves everything to the lowest level, so that the next measurement sees only the reclaimer's work."""
        for files in (self.engine.row_files, self.engine.shard_files):
            files.flush()
            files.compact(None, None)

    def list_files(self) -> dict[str, int]:
        files = (self.path / "catalog").iterdir()
        return {f.name: f.stat().st_size for f in files if f.suffix in (".sst", ".blob", ".log")}

    def count_bytes(self) -> int:
        return sum(self.list_files().values())

    def check_shards(self) -> None:
        for key, shard in self.shards.items():
            state, _ = self.keys.read(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.KeyState) and state.entries[0].shard == shard
