"""A drive without parity in this process, with a dictionary of what it has acknowledged."""

from __future__ import annotations

import json
import mmap
import os
import queue
import random
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.bucket_labels import CATALOG_PREFIX
from node.storage_engine import drive_opening, folder_files
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.salvage.journal_upkeep import VERIFY_EVERY_S, JournalUpkeep
from node.storage_engine.server import HEAD, DriveServer
from tests.contract.drive_harness import (
    DRIVE,
    LONG_S,
    NO_RESERVE,
    new_epoch,
    object_record,
    tombstone,
)

Version = tuple[bytes, bytes]  # the record and the data
_days = count(1)


def make_format(*others: str, state: str = "formed") -> bytes:
    pools = [{"sets": [[DRIVE.hex(), *others]]}]
    return json.dumps({"drive_id": DRIVE.hex(), "state": state, "pools": pools}).encode()


def finish_upkeep(upkeep: JournalUpkeep) -> None:
    """Does all the work of some idle days."""
    for _ in range(3):
        now_s = next(_days) * VERIFY_EVERY_S
        assert any(not upkeep.step(now_s) for _ in range(5000))


def read_tree(folder: Path) -> dict[str, bytes]:
    return {str(f.relative_to(folder)): f.read_bytes() for f in folder.rglob("*") if f.is_file()}


def flip_bit(file: Path, share: float = 0.5) -> None:
    data = bytearray(file.read_bytes() or b"\0")
    data[int(len(data) * share)] ^= 4
    file.write_bytes(data)


DAMAGES: dict[str, Callable[[Path], None]] = {
    "flipped": flip_bit,
    "shortened": lambda file: os.truncate(file, max(0, file.stat().st_size - 3)),
    "halved": lambda file: os.truncate(file, file.stat().st_size // 2),
    "deleted": Path.unlink,
}


class SingleDrive:
    def __init__(self, path: Path, seed: int = 0) -> None:
        self.path = path
        self.random = random.Random(seed)
        self.expected: dict[bytes, Version] = {}
        self.history: dict[bytes, list[Version]] = defaultdict(list)
        self._replies: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._arena = mmap.mmap(-1, 4096)

    @contextmanager
    def running(self, *, segments: bool = True, relaxed: bool = False) -> Iterator[Any]:
        """Yields the catalog's database, or None if the drive does not open."""
        is_new = not self.path.exists()
        self.path.mkdir(exist_ok=True)
        options = DriveOptions(
            path=str(self.path), relaxed=relaxed, reserve=NO_RESERVE, unlink_after_s=0.0
        )
        socket: Any = SimpleNamespace(sendall=self._replies.put)
        self.server = DriveServer(options, socket, self._arena)
        self.server.try_open_drive()
        try:
            if is_new:
                self.ask(drive_ops.FormatWrite(make_format(state="forming")))
                self.ask(drive_ops.FormatWrite(make_format()))
                self.put(CATALOG_PREFIX + b"bucket", 10)
            if self.server.store is not None:
                self.ask(drive_ops.StoreWatermarks(pass_rollback_check=True))
                if segments:
                    self.ask(drive_ops.EnableSegments())
            yield self.server.store and self.server.store.catalog.engine
        finally:
            self.server.close()

    @contextmanager
    def running_without_journal(self, *, segments: bool = True) -> Iterator[Any]:
        """Leaves the drive as older releases do."""
        plain = mock.patch.object(
            drive_opening, "prepare_journaled_database", lambda *_, **__: RocksDatabase
        )
        with plain, self.running(segments=segments) as engine:
            yield engine
        (self.path / "catalog/synced").unlink()
        (self.path / folder_files.CHECK_NAME).write_bytes(self.random.randbytes(16) * 256)

    def ask(self, op: drive_ops.DriveOp) -> Any:
        self.server.handle_batch([(1, memoryview(DRIVE + drive_ops.encode(op)))])
        reply = drive_ops.decode_reply(self._replies.get(timeout=LONG_S)[HEAD.size :])
        assert not isinstance(reply, drive_ops.Failed), reply
        return reply

    def put(self, key: bytes, size: int, parts: int = 0) -> None:
        data, ids = self.random.randbytes(size), [self.random.randbytes(16) for _ in range(parts)]
        for data_id in ids:
            self._arena[:size] = data
            self.ask(drive_ops.StageOpen(data_id, b""))
            self.ask(drive_ops.StageWrite(data_id, 0, 0, size))
            self.ask(drive_ops.StageSync(data_id, size))
        record = object_record(*self._choose_epochs(key), data=tuple(ids), size=size)
        self._commit(key, record, b"" if parts else data)
        self.expected[key] = record, data * max(1, parts)
        self.history[key].append(self.expected[key])

    def delete(self, key: bytes, *, purge: bool = True) -> None:
        epoch, base = self._choose_epochs(key)
        self._commit(key, tombstone(epoch, base), b"")
        self.expected.pop(key, None)
        if purge:
            self.ask(drive_ops.PurgeTombstones(((key, epoch),)))

    def _choose_epochs(self, key: bytes) -> tuple[bytes, bytes]:
        base = self.ask(drive_ops.Read(key)).highest
        return new_epoch(ep.epoch_number(base) + 1), base

    def _commit(self, key: bytes, record: bytes, shard: bytes) -> None:
        assert self.ask(drive_ops.Commit(key, record, shard)).accepted
        self.ask(drive_ops.MarkCommitted(key, rec.decode(record).epoch))

    def change(self, times: int, keys: int = 40) -> None:
        """Deletes keys, and writes objects that are stored in the catalog, in segments and in several files."""
        for _ in range(times):
            key = b"bucket\0%04d" % self.random.randrange(keys)
            if self.random.random() < 0.25:
                self.delete(key, purge=self.random.random() < 0.5)
            else:
                self.put(key, *self.random.choice([(300, 0), (5000, 0)] * 3 + [(100, 2)]))

    def read_all(self) -> dict[bytes, Version]:
        found = {}
        for key in self.history:
            entries = self.ask(drive_ops.Read(key, inline=True)).entries
            if entries and not rec.is_tombstone(record := entries[-1].record):
                files = filter(Path.exists, self.list_shard_files(record))
                found[key] = record, b"".join([entries[-1].shard, *map(Path.read_bytes, files)])
        return found

    def list_shard_files(self, record: bytes) -> list[Path]:
        ids = [part.data_id for part in rec.decode(record).parts if part.data_id]
        return [Path(folder_files.shard_file_path(str(self.path), data_id)) for data_id in ids]
