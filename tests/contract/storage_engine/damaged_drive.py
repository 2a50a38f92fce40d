"""A real drive in the test's process, a reference of what it has acknowledged, and ways to damage its files."""

from __future__ import annotations

import contextlib
import json
import mmap
import queue
import random
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from erasure import frame
from erasure.stripe import StripeLayout
from node.base.limits import KIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.message_reader import HEAD
from node.storage_engine.server import DriveServer
from tests.contract.drive_harness import (
    DRIVE,
    LONG_S,
    NO_RESERVE,
    new_epoch,
    object_record,
    tombstone,
)

DAMAGES = ("flipped bit", "short truncation", "long truncation", "deletion")
DELETED, EMBEDDED, INLINE, IN_FILE = 0, 300, 5 * KIB, 16 * KIB  # the sizes of shards


def damage_file(file: Path, damage: str, rng: random.Random) -> None:
    data = bytearray(file.read_bytes())
    used = len(data.rstrip(b"\0")) or len(data)  # without preallocated space
    if damage == "deletion":
        file.unlink()
    elif damage == "flipped bit" and data:
        data[rng.randrange(used)] ^= 1 << rng.randrange(8)
        file.write_bytes(data)
    elif damage == "short truncation":
        file.write_bytes(data[: max(0, used - rng.randint(1, 8))])
    else:
        file.write_bytes(data[: rng.choice((0, used // 10, used // 2))])


def build_format(drives: int) -> bytes:
    ids = [DRIVE.hex(), *(f"{number:032x}" for number in range(1, drives))]
    fields = {"drive_id": DRIVE.hex(), "state": "formed", "pools": [{"sets": [ids]}]}
    return json.dumps(fields).encode()


def build_shard_file(data_id: bytes, payload: bytes) -> bytes:
    layout = StripeLayout(len(payload), 1, len(payload))
    block = bytearray(bytes(frame.CHECKSUM_BYTES) + payload)
    frame.write_checksum(memoryview(block), data_id=data_id, shard=0, block=0)
    return frame.ShardHeader.from_layout(layout, data_id=data_id, shard=0, n=1).encode() + block


@dataclass(frozen=True)
class Version:
    epoch: bytes = ep.ZERO
    shard: bytes = field(default=b"", repr=False)  # empty for a deletion
    data_id: bytes = b""


class WriteRefused(Exception):
    """The drive returned an error for a commit."""


class LocalDrive:
    """Use it as a context manager. `acknowledged` has the newest version of each key that it wrote."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.path = path
        self.acknowledged: dict[bytes, Version] = {}
        self._replies: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._arena = mmap.mmap(-1, 64 * KIB)
        chosen = DriveOptions(path=str(path), **{"reserve": NO_RESERVE, **options})
        self.server = DriveServer(chosen, self, self._arena)

    def __enter__(self) -> LocalDrive:
        self.server.try_open_drive()
        self.opening = self.ask(drive_ops.StoreWatermarks(pass_rollback_check=True))
        return self

    def __exit__(self, *_: object) -> None:
        self.server.close()

    def sendall(self, data: bytes) -> None:
        self._replies.put(data[HEAD.size :])

    def ask(self, op: drive_ops.DriveOp) -> Any:
        self.server.handle_batch([(1, memoryview(DRIVE + drive_ops.encode(op)))])
        return drive_ops.decode_reply(self._replies.get(timeout=LONG_S))

    def format(self, drives: int) -> None:
        self.path.mkdir(exist_ok=True)
        for state in (b"forming", b"formed"):
            data = build_format(drives).replace(b"formed", state)
            assert self.ask(drive_ops.FormatWrite(data)) == drive_ops.Done()

    def write(self, key: bytes, size: int, rng: random.Random) -> None:
        base = self.acknowledged.get(key, Version()).epoch
        epoch, shard, data_id = new_epoch(ep.epoch_number(base) + 1), rng.randbytes(size), b""
        if size == IN_FILE:
            shard = build_shard_file(data_id := rng.randbytes(16), shard)
            self._arena[: len(shard)] = shard
            self.ask(drive_ops.StageOpen(data_id, b""))
            self.ask(drive_ops.StageWrite(data_id, 0, 0, len(shard)))
            self.ask(drive_ops.StageSync(data_id, len(shard)))
            op = drive_ops.Commit(key, object_record(epoch, base, data=(data_id,), size=size))
        else:
            record = object_record(epoch, base, size=size) if size else tombstone(epoch, base)
            op = drive_ops.Commit(key, record, shard)
        if isinstance(reply := self.ask(op), drive_ops.Failed):
            raise WriteRefused(reply)
        assert reply.accepted
        self.ask(drive_ops.MarkCommitted(key, epoch))
        self.acknowledged[key] = Version(epoch, shard, data_id)

    def write_randomly(self, count: int, rng: random.Random) -> None:
        for _ in range(count):
            size = rng.choice((DELETED, EMBEDDED, INLINE, IN_FILE))
            self.write(b"bucket\0%d" % rng.randrange(40), size, rng)

    def copy_as_if_killed(self, target: Path) -> None:
        self.server.store.catalog.engine.sync_wal()  # so that no background sync changes the files
        copy_drive(self.path, target)

    def find_unreadable(self, acknowledged: dict[bytes, Version]) -> set[bytes]:
        """Returns the keys that give an error. Fails if one is served in any state but the acknowledged one."""
        unreadable = set()
        for key, version in acknowledged.items():
            state = self.ask(drive_ops.Read(key, True))
            if isinstance(state, drive_ops.Failed):
                unreadable.add(key)
                continue
            assert state.entries, f"{key!r} has vanished"
            newest = max(state.entries, key=lambda entry: entry.epoch)
            assert newest.epoch == version.epoch, f"{key!r} is outdated"
            if version.data_id:
                check = drive_ops.ShardCheck(version.data_id, len(version.shard), deep=True)
                if isinstance(self.ask(check), drive_ops.Failed):
                    unreadable.add(key)
            elif bytes(newest.shard) != version.shard:
                assert not newest.shard, f"{key!r} has wrong bytes"
                unreadable.add(key)
        return unreadable


def read_files(drive: Path) -> dict[str, bytes]:
    found = {}
    for file in sorted(filter(Path.is_file, drive.rglob("*"))):
        with contextlib.suppress(FileNotFoundError):  # RocksDB deletes a log after its flush
            found[str(file.relative_to(drive))] = file.read_bytes()
    return found


def copy_drive(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    for name, data in read_files(source).items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (target / name).write_bytes(data)
