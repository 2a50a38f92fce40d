"""Tests the recheck after a failed sync, which rereads the device, quarantines damage and detects lost writes."""

from __future__ import annotations

import errno
import json
import mmap
import os
import shutil
import socket
import threading
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files, sync_failure_recovery
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import wal_truncation
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.errors import DriveError
from node.storage_engine.server import HEAD, DriveServer
from tests.contract.drive_harness import (
    DRIVE,
    LONG_S,
    NO_RESERVE,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
)
from tests.contract.storage_engine.shard_files import DATA, KEY, quarantined, shard_file
from tests.open_files import read_open_files

OTHER = b"bucket\0other"


class ServerRun:
    """One run of a drive server on a thread. Successive runs share an acknowledgement record."""

    def __init__(self, path: Path, arena: mmap.mmap, acks: AckRecord) -> None:
        self.path = path.resolve()
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(LONG_S)
        options = DriveOptions(path=str(path), reserve=NO_RESERVE)
        self.server = DriveServer(options, theirs, arena, acks)
        self.thread = threading.Thread(target=self.server.run, daemon=True)
        self.thread.start()

    def ask(self, op: drive_ops.DriveOp) -> drive_ops.Reply:
        frame = DRIVE + drive_ops.encode(op)
        self.socket.sendall(HEAD.pack(len(frame) + 4, 1) + frame)
        head = self.socket.recv(HEAD.size, socket.MSG_WAITALL)
        length, _ = HEAD.unpack(head)
        return drive_ops.decode_reply(self.socket.recv(length - 4, socket.MSG_WAITALL))

    def end(self) -> None:
        """Stops the server as SIGKILL would: it writes nothing further and releases its files."""
        self.socket.close()
        self.thread.join(LONG_S)
        store = self.server.store
        if store is not None and self.server.condemned is not None:
            store.catalog.engine.close()
            for descriptor, target in read_open_files().items():
                if Path(target) == self.path:  # the store's directory lock
                    folder_files.os.close(descriptor)


class SyncFault:
    """Makes syncs of the catalog's log fail while `failing` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.failing = False
        flush = RocksDatabase.sync_wal

        def flushed(engine: RocksDatabase) -> None:
            if self.failing:
                raise DriveError(DriveFault.IO, "log sync: Input/output error", condemns=True)
            flush(engine)

        monkeypatch.setattr(RocksDatabase, "sync_wal", flushed)


@pytest.fixture
def arena() -> mmap.mmap:
    return mmap.mmap(-1, 1 << 20)


def stage(run: ServerRun, arena: mmap.mmap, content: bytes, data_id: bytes = DATA) -> None:
    arena[: len(content)] = content
    for op in (
        drive_ops.StageOpen(data_id, b""),
        drive_ops.StageWrite(data_id, 0, 0, len(content)),
        drive_ops.StageSync(data_id, len(content)),
    ):
        assert run.ask(op) == drive_ops.Done()


@pytest.mark.parametrize(
    ("damaged", "data_id"), [(False, DATA), (True, DATA), (True, DATA + b"move")]
)
def test_drive_is_rechecked_after_a_failed_sync(
    tmp_path: Path, arena: mmap.mmap, monkeypatch: pytest.MonkeyPatch, damaged: bool, data_id: bytes
) -> None:
    (tmp_path / folder_files.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    acks, sync_fault, content = AckRecord(), SyncFault(monkeypatch), shard_file()
    run = ServerRun(tmp_path, arena, acks)
    stage(run, arena, content, data_id)
    epoch = new_epoch(1)
    assert run.ask(
        drive_ops.Commit(KEY, object_record(epoch, data=(data_id,)))
    ) == drive_ops.CommitVote(True, epoch)
    sync_fault.failing = True
    reply = run.ask(drive_ops.Commit(OTHER, object_record(new_epoch(1)), b"x"))
    assert isinstance(reply, drive_ops.Failed), "nothing is acknowledged after a failed sync"
    assert fault_code(run.ask(drive_ops.Read(KEY))) == DriveFault.CONDEMNED
    run.end()

    file = tmp_path / "shards" / data_id.hex()[:2] / data_id.hex()
    if damaged:
        corrupt = bytearray(content)
        corrupt[-1] ^= 1
        file.write_bytes(bytes(corrupt))
    run = ServerRun(tmp_path, arena, acks)
    assert isinstance(run.ask(drive_ops.Read(KEY)), drive_ops.Failed), "it cannot be opened yet"
    assert acks.has_sync_failure
    run.end()

    sync_fault.failing = False
    run = ServerRun(tmp_path, arena, acks)
    state = run.ask(drive_ops.Read(KEY))
    assert isinstance(state, drive_ops.KeyState) and state.entries[0].epoch == epoch
    assert not acks.has_sync_failure
    check = run.ask(drive_ops.ShardCheck(data_id, len(content)))
    if damaged:
        assert fault_code(check) == DriveFault.NOT_FOUND, "the redundancy scan will find it missing"
        assert quarantined(tmp_path) == [bytes(corrupt)]
    else:
        assert check == drive_ops.ByteCount(len(content))
    usage = run.ask(drive_ops.HealthCheck())
    assert isinstance(usage, drive_ops.DriveHealthReport) and usage.scrub.started_s > 0, (
        "a scrub checks the remaining files"
    )
    run.end()


def test_a_device_that_still_fails_is_not_opened(
    tmp_path: Path, arena: mmap.mmap, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / folder_files.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    acks = AckRecord()
    run = ServerRun(tmp_path, arena, acks)
    assert isinstance(run.ask(drive_ops.Read(KEY)), drive_ops.KeyState)
    run.end()
    acks.record_sync_failure()

    def broken(*_: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "posix_fadvise", broken)
    run = ServerRun(tmp_path, arena, acks)
    reply = run.ask(drive_ops.Read(KEY))
    assert isinstance(reply, drive_ops.Failed) and "Input/output" in reply.detail
    run.end()
    monkeypatch.undo()
    run = ServerRun(tmp_path, arena, acks)
    assert isinstance(run.ask(drive_ops.Read(KEY)), drive_ops.KeyState)
    run.end()


async def test_a_device_that_lost_synced_writes_never_votes_again(tmp_path: Path) -> None:
    """The catalog is replaced by an earlier copy, which is intact but misses an acknowledged write."""
    catalog, older = tmp_path / "drive" / "catalog", tmp_path / "older"
    async with running_drive(tmp_path / "drive") as world:
        await world.ask(drive_ops.Commit(KEY, object_record(new_epoch())))
        await world.wait_exited()
        shutil.copytree(catalog, older)
        world.drive.start()
        await world.ask(drive_ops.Commit(OTHER, object_record(new_epoch())))
        await world.crash()
        assert isinstance(await world.ask(drive_ops.Read(OTHER)), drive_ops.KeyState), (
            "a crash loses nothing"
        )
        await world.wait_exited()
        shutil.rmtree(catalog)
        shutil.copytree(older, catalog)
        world.drive.start()
        reply = await world.ask(drive_ops.Read(KEY))
        assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.ROLLED_BACK
        assert "lost acknowledged writes" in reply.detail and "rebuilt" in reply.detail
    async with running_drive(tmp_path / "drive", formatted=False) as world:
        reply = await world.ask(drive_ops.Read(KEY))
        assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.ROLLED_BACK, (
            "also after a restart"
        )


def test_failed_recheck_is_retried(
    tmp_path: Path, arena: mmap.mmap, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The same process must retry, because a failed read causes no restart."""
    (tmp_path / folder_files.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    acks = AckRecord()
    run = ServerRun(tmp_path, arena, acks)
    stage(run, arena, shard_file())
    epoch = new_epoch(1)
    run.ask(drive_ops.Commit(KEY, object_record(epoch, data=(DATA,))))
    run.end()
    acks.record_sync_failure()

    get, failures = (
        RocksDatabase.get,
        [DriveError(DriveFault.IO, "catalog get: Input/output error")],
    )

    def once(engine: RocksDatabase, row: bytes) -> bytes | None:
        if row.startswith(b"d") and failures:
            raise failures.pop()
        return get(engine, row)

    monkeypatch.setattr(RocksDatabase, "get", once)
    run = ServerRun(tmp_path, arena, acks)
    assert isinstance(run.ask(drive_ops.Read(KEY)), drive_ops.Failed) and not failures
    assert isinstance(run.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)
    assert (
        isinstance(run.ask(drive_ops.Read(KEY)), drive_ops.KeyState) and not acks.has_sync_failure
    )
    run.end()


@pytest.mark.parametrize("name", ["000013.log", "MANIFEST-000010"])
@pytest.mark.parametrize("on_the_device", [False, True])
def test_unreadable_log_tail_is_truncated_only_if_unallocated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, on_the_device: bool
) -> None:
    synced, tail = b"s" * 8192, b"t" * 5000
    (tmp_path / name).write_bytes(synced + tail)
    pread = os.pread

    def failing(descriptor: int, count: int, offset: int) -> bytes:
        if offset >= len(synced):
            raise OSError(errno.EIO, "Input/output error")
        return pread(descriptor, min(count, len(synced) - offset), offset)

    monkeypatch.setattr(os, "pread", failing)
    if not on_the_device:
        monkeypatch.setattr(
            wal_truncation, "is_unallocated", lambda _, offset: offset >= len(synced)
        )
    sync_failure_recovery.evict_page_cache(str(tmp_path))
    assert (tmp_path / name).read_bytes() == (synced + tail if on_the_device else synced)
