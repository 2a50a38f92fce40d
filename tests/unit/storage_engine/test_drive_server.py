"""Tests the drive server with controlled log flushes: which responses wait for a flush, and how failures are
handled.
"""

from __future__ import annotations

import asyncio
import errno
import json
import mmap
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from node.base import limits
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files
from node.storage_engine.catalog import wal_flusher
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.errors import DriveError
from node.storage_engine.server import HEAD, DriveServer
from node.storage_engine.shards import files, orphan_sweep
from tests.contract.drive_harness import NO_RESERVE
from tests.fakes.repair_entries import read_repair_queue
from tests.fakes.retained_items import count_retained

DRIVE = bytes(range(1, 17))
KEY, OTHER = b"bucket\0key", b"bucket\0other"
LONG_S = 20.0


def epoch(number: int) -> bytes:
    return ep.make_epoch(number, bytes(ep.ATTEMPT_BYTES))


def commit(
    key: bytes, number: int, kind: rec.RecordKind = rec.RecordKind.OBJECT
) -> drive_ops.Commit:
    base = epoch(number - 1) if number > 1 else ep.ZERO
    record = rec.Record(
        epoch=epoch(number), base=base, kind=kind, mtime_ns=1, inline=kind is rec.RecordKind.OBJECT
    )
    return drive_ops.Commit(key, rec.encode(record))


class ServerThread:
    """A drive server on a thread. Flushes block while `gate` is clear."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        (path / folder_files.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
        self.gate = threading.Event()
        self.gate.set()
        self.began = threading.Event()
        self.broken: DriveError | None = None
        flush = RocksDatabase.sync_wal

        def held(engine: RocksDatabase) -> None:
            self.began.set()
            assert self.gate.wait(LONG_S)
            if self.broken is not None:
                raise self.broken
            flush(engine)

        monkeypatch.setattr(RocksDatabase, "sync_wal", held)
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(LONG_S)
        options = DriveOptions(path=str(path), reserve=NO_RESERVE, unlink_after_s=0.0)
        self.server = DriveServer(options, theirs, mmap.mmap(-1, 4096))
        self.thread = threading.Thread(target=self.server.run, daemon=True)
        self.thread.start()
        self.answers: dict[int, drive_ops.Reply] = {}
        self.calls = 0
        self.rest = b""
        self.ask(drive_ops.StoreWatermarks(pass_rollback_check=True))

    def send(self, *wanted: drive_ops.DriveOp) -> list[int]:
        """Sends the operations in one write, so that they form one batch."""
        data = b""
        calls = []
        for op in wanted:
            self.calls += 1
            frame = DRIVE + drive_ops.encode(op)
            data += HEAD.pack(len(frame) + 4, self.calls) + frame
            calls.append(self.calls)
        self.socket.sendall(data)
        return calls

    def answer(self, call: int) -> drive_ops.Reply:
        while call not in self.answers:
            received = self.socket.recv(65536)
            assert received, "the server has gone"
            self.rest += received
            while len(self.rest) >= 8:
                length, number = HEAD.unpack_from(self.rest)
                if len(self.rest) < 4 + length:
                    break
                self.answers[number] = drive_ops.decode_reply(self.rest[8 : 4 + length])
                self.rest = self.rest[4 + length :]
        return self.answers[call]

    def ask(self, op: drive_ops.DriveOp) -> drive_ops.Reply:
        return self.answer(self.send(op)[0])

    def unanswered(self, *calls: int) -> bool:
        """Returns whether all of `calls` are still pending after a later request has completed."""
        self.ask(drive_ops.Read(b"bucket\0unheard of"))
        return not any(call in self.answers for call in calls)

    def close(self) -> None:
        self.gate.set()
        self.socket.close()
        self.thread.join(LONG_S)


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServerThread]:
    """Returns a server that treats its device as slow, so that the serving thread never flushes inline."""
    monkeypatch.setattr(limits, "DRIVE_INLINE_SYNC_MAX_S", 0.0)
    one = ServerThread(tmp_path, monkeypatch)
    one.ask(drive_ops.Read(KEY))
    yield one
    one.close()


def test_only_responses_about_unsynced_state_wait_for_the_flush(
    served: ServerThread,
) -> None:
    served.ask(commit(OTHER, 1))
    served.gate.clear()
    waiting = served.send(commit(KEY, 1))
    waiting += served.send(drive_ops.Read(KEY), commit(KEY, 1), drive_ops.Scan("bucket"))
    waiting += served.send(drive_ops.Fence(KEY, epoch(1)), commit(KEY, 3))
    other = served.ask(drive_ops.Read(OTHER))
    assert isinstance(other, drive_ops.KeyState) and len(other.entries) == 1
    assert served.ask(drive_ops.MarkCommitted(OTHER, epoch(1))) == drive_ops.Done()
    assert served.unanswered(*waiting)
    served.gate.set()
    assert served.answer(waiting[0]) == drive_ops.CommitVote(True, epoch(1))
    read = served.answer(waiting[1])
    assert isinstance(read, drive_ops.KeyState) and read.highest == epoch(1)
    page = served.answer(waiting[3])
    assert isinstance(page, drive_ops.ListingPage) and [e.key for e in page.entries] == [
        b"key",
        b"other",
    ]
    assert served.answer(waiting[5]) == drive_ops.CommitVote(True, epoch(3))
    served.gate.clear()
    assert isinstance(served.ask(drive_ops.Read(KEY)), drive_ops.KeyState), (
        "synced now: answered at once"
    )


def test_commit_notification_is_flushed_lazily(served: ServerThread) -> None:
    """It must be durable within DRIVE_LAZY_SYNC_S, so that a later power-off leaves no in-doubt write."""
    served.ask(commit(KEY, 1))
    assert served.server.store is not None
    catalog = served.server.store.catalog
    served.gate.clear()
    assert served.ask(drive_ops.MarkCommitted(KEY, epoch(1))) == drive_ops.Done()
    decided = catalog.written
    assert catalog.durable < decided
    served.gate.set()
    until = time.monotonic() + LONG_S
    while catalog.durable < decided:
        assert time.monotonic() < until, "it was never flushed"
        time.sleep(0.01)


def test_flush_that_began_before_a_write_does_not_acknowledge_it(served: ServerThread) -> None:
    served.gate.clear()
    served.began.clear()
    (first,) = served.send(commit(KEY, 1))
    assert served.began.wait(LONG_S)
    (second,) = served.send(commit(OTHER, 1))
    assert served.unanswered(first, second)
    served.began.clear()
    served.gate.set()
    served.answer(first)
    served.answer(second)
    assert served.began.is_set(), "two flushes: the second write came after the first had begun"


def test_raised_floor_waits_for_the_flush(served: ServerThread) -> None:
    served.ask(commit(KEY, 1, rec.RecordKind.TOMBSTONE))
    served.ask(drive_ops.MarkCommitted(KEY, epoch(1)))
    served.gate.clear()
    waiting = served.send(drive_ops.PurgeTombstones(((KEY, epoch(1)),)), drive_ops.Read(OTHER))
    assert isinstance(served.ask(drive_ops.MarkCommitted(OTHER, epoch(9))), drive_ops.Done)
    assert not any(call in served.answers for call in waiting)
    served.gate.set()
    floor = ep.round_up_floor(epoch(1))
    assert served.answer(waiting[1]) == drive_ops.KeyState(floor, floor)


def test_a_failed_flush_condemns_the_drive_and_acknowledges_nothing(served: ServerThread) -> None:
    served.broken = DriveError(DriveFault.IO, "log sync: Input/output error", condemns=True)
    reply = served.ask(commit(KEY, 1))
    assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.IO
    served.broken = None
    for op in (
        drive_ops.Read(KEY),
        commit(OTHER, 1),
        drive_ops.HealthCheck(),
        drive_ops.StageDrop(b"d" * 16),
    ):
        after = served.ask(op)
        assert isinstance(after, drive_ops.Failed) and after.fault == DriveFault.CONDEMNED
        assert "Input/output" in after.detail


@pytest.mark.parametrize(
    ("number", "fault", "condemned"),
    [
        (errno.EIO, DriveFault.IO, True),
        (errno.EROFS, DriveFault.IO, True),
        (errno.ENOSPC, DriveFault.NO_SPACE, False),
    ],
)
def test_shard_write_errno_maps_to_a_fault(
    served: ServerThread,
    monkeypatch: pytest.MonkeyPatch,
    number: int,
    fault: DriveFault,
    condemned: bool,
) -> None:
    def failing(*_: object) -> int:
        raise OSError(number, os.strerror(number))

    served.ask(drive_ops.StageOpen(b"d" * 16, b"header"))
    monkeypatch.setattr(os, "pwritev", failing)
    write = served.ask(drive_ops.StageWrite(b"d" * 16, 6, 0, 10))
    assert isinstance(write, drive_ops.Failed) and write.fault == fault
    monkeypatch.undo()
    sync = served.ask(drive_ops.StageSync(b"d" * 16, 6))
    assert isinstance(sync, drive_ops.Failed), "a file that missed a write is incomplete"
    state = served.ask(drive_ops.Read(KEY))
    assert isinstance(state, drive_ops.Failed) is condemned


def test_an_unreadable_shard_file_condemns_nothing(
    served: ServerThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    def failing(*_: object) -> int:
        raise OSError(errno.EIO, "Input/output error")

    served.ask(drive_ops.StageOpen(b"d" * 16, b"header"))
    served.ask(drive_ops.StageSync(b"d" * 16, 6))
    monkeypatch.setattr(os, "preadv", failing)
    read = served.ask(drive_ops.ShardRead(b"d" * 16, 0, 6, 0))
    assert isinstance(read, drive_ops.Failed) and read.fault == DriveFault.IO
    assert isinstance(served.ask(drive_ops.Read(KEY)), drive_ops.KeyState)


def test_frames_may_arrive_in_fragments(served: ServerThread) -> None:
    frame = DRIVE + drive_ops.encode(commit(KEY, 1))
    data = HEAD.pack(len(frame) + 4, 7777) + frame
    for cut in range(0, len(data), 7):
        served.socket.sendall(data[cut : cut + 7])
    assert served.answer(7777) == drive_ops.CommitVote(True, epoch(1))


def test_a_pin_restarts_the_retention_of_a_staged_file(served: ServerThread) -> None:
    pinned, other = b"p" * 16, b"o" * 16
    for data_id in (pinned, other):
        served.ask(drive_ops.StageOpen(data_id, b"header"))
        served.ask(drive_ops.StageSync(data_id, 6))
    assert served.ask(drive_ops.ShardPin((pinned,))) == drive_ops.Done()
    assert served.server.store is not None
    staged = served.server.store.catalog.staged
    assert staged[pinned].since_s > staged[other].since_s and staged[pinned].size == 6


def test_abandoned_files_expire(
    served: ServerThread, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unfinished, unnamed = b"u" * 16, b"n" * 16
    old, young = (
        tmp_path / folder_files.QUARANTINE / "old",
        tmp_path / folder_files.QUARANTINE / "young",
    )
    for file in (old, young):
        file.write_bytes(b"?")
    os.utime(old, (1, 1))
    monkeypatch.setattr(limits, "DRIVE_HOUSEKEEPING_S", 0.0)
    served.ask(drive_ops.StageOpen(unfinished, b"header"))
    served.ask(drive_ops.StageOpen(unnamed, b"header"))
    served.ask(drive_ops.StageSync(unnamed, 6))
    store = served.server.store
    assert store is not None
    paths = [Path(store.files.file_path(data_id)) for data_id in (unfinished, unnamed)]
    served.ask(drive_ops.HealthCheck())
    assert all(path.exists() for path in (*paths, old))
    os.utime(young, (time.time() + 3600,) * 2)
    monkeypatch.setattr(orphan_sweep, "DRIVE_QUARANTINE_KEEP_S", 0.0)
    monkeypatch.setattr(limits, "DRIVE_STAGE_IDLE_S", -1.0)
    monkeypatch.setattr(limits, "DRIVE_STAGED_KEEP_S", -1.0)
    served.ask(drive_ops.HealthCheck())
    finished = time.monotonic() + LONG_S
    while any(path.exists() for path in (*paths, old)) and time.monotonic() < finished:
        served.ask(drive_ops.HealthCheck())
    assert not any(path.exists() for path in (*paths, old)) and young.exists()
    lost = rec.Record(
        epoch=epoch(1),
        base=ep.ZERO,
        kind=rec.RecordKind.OBJECT,
        mtime_ns=1,
        parts=(rec.Part(1, 6, unnamed, 1),),
    )
    reply = served.ask(drive_ops.Commit(KEY, rec.encode(lost)))
    assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.NOT_FOUND


def test_completing_ten_thousand_parts_is_one_commit(served: ServerThread) -> None:
    store = served.server.store
    assert store is not None
    ids = [number.to_bytes(16, "big") for number in range(1, 10_001)]
    for data_id in ids:
        store.catalog.add_staged_file(data_id, 6)
    record = rec.Record(
        epoch=epoch(1),
        base=ep.ZERO,
        kind=rec.RecordKind.OBJECT,
        mtime_ns=1,
        parts=tuple(rec.Part(i + 1, 6, data_id, 1) for i, data_id in enumerate(ids)),
    )
    reply = served.ask(drive_ops.Commit(KEY, rec.encode(record)))
    assert reply == drive_ops.CommitVote(True, epoch(1))
    assert not store.catalog.staged
    page = served.ask(drive_ops.ListEntries())
    assert isinstance(page, drive_ops.CatalogPage) and len(page.entries[0].data) == 10_000


def edit_catalog(change: Callable[[RocksDatabase], None], path: Path) -> None:
    engine = RocksDatabase(str(path / folder_files.CATALOG))
    change(engine)
    engine.sync_wal()
    engine.close()


def test_corrupt_row_is_reported_and_rebuilt_by_repair(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = ServerThread(tmp_path, monkeypatch)
    first.ask(commit(KEY, 1))
    first.close()

    def flip(engine: RocksDatabase) -> None:
        value = bytearray(engine.get(b"r" + KEY) or b"")
        value[5] ^= 1
        engine.write({b"r" + KEY: bytes(value)}, {})

    edit_catalog(flip, tmp_path)
    served = ServerThread(tmp_path, monkeypatch)
    for op in (
        drive_ops.Read(KEY),
        commit(KEY, 2),
        drive_ops.Scan("bucket"),
        drive_ops.Fence(KEY, epoch(5)),
    ):
        reply = served.ask(op)
        assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.CORRUPT
    page = served.ask(drive_ops.ListEntries())
    assert isinstance(page, drive_ops.CatalogPage)
    assert [(e.key, e.kind, e.newest) for e in page.entries] == [(KEY, 0, b"")]
    refused = served.ask(drive_ops.Repair(KEY, commit(KEY, 2).record))
    assert isinstance(refused, drive_ops.Failed) and refused.fault == DriveFault.CORRUPT
    # The corrupt row's promise is lost, so the repair must supply the other drives' highest epoch.
    repaired = served.ask(drive_ops.Repair(KEY, commit(KEY, 2).record, highest=epoch(9)))
    assert isinstance(repaired, drive_ops.RepairDone)
    state = served.ask(drive_ops.Read(KEY))
    assert isinstance(state, drive_ops.KeyState) and [e.epoch for e in state.entries] == [epoch(2)]
    assert state.highest == epoch(9)
    pending = served.ask(drive_ops.ListPending())
    assert isinstance(pending, drive_ops.PendingPage) and pending.depth_in_doubt == 0
    served.close()


def test_invalid_mark_does_not_stop_a_batch_of_commit_notifications(served: ServerThread) -> None:
    for key in (KEY, OTHER):
        assert served.ask(commit(key, 1)) == drive_ops.CommitVote(True, epoch(1))
    assert in_doubt(served) == {KEY, OTHER}
    marks = [
        drive_ops.CommitNotice(KEY, epoch(1)),
        drive_ops.CommitNotice(b"", epoch(1)),
        drive_ops.CommitNotice(OTHER, epoch(1), (3,)),
    ]
    reply = served.ask(drive_ops.MarkCommitted.from_notices(marks))
    assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.BAD_REQUEST
    assert in_doubt(served) == set()
    assert queued_repairs(served) == {OTHER: (3,)}


def queued_repairs(served: ServerThread) -> dict[bytes, tuple[int, ...]]:
    return asyncio.run(read_repair_queue(lambda op: asyncio.to_thread(served.ask, op)))


def in_doubt(served: ServerThread) -> set[bytes]:
    page = served.ask(drive_ops.ListPending())
    assert isinstance(page, drive_ops.PendingPage)
    return {entry.key for entry in page.entries}


class Stopwatch:
    """A manual clock for flush durations, independent of machine load."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s

    def thread_time(self) -> float:
        return 0.0


@pytest.fixture
def stopwatch(monkeypatch: pytest.MonkeyPatch) -> Stopwatch:
    made = Stopwatch()
    monkeypatch.setattr(wal_flusher, "time", made)
    return made


@pytest.fixture
def quick(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stopwatch: Stopwatch
) -> Iterator[ServerThread]:
    """Returns a server that has measured its device as fast."""
    one = ServerThread(tmp_path, monkeypatch)
    one.ask(commit(OTHER, 1))
    yield one
    one.close()


def test_serving_thread_flushes_inline_until_a_flush_is_slow(
    quick: ServerThread, stopwatch: Stopwatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads: list[str] = []
    flush = RocksDatabase.sync_wal

    def slow(engine: RocksDatabase) -> None:
        threads.append(threading.current_thread().name)
        if len(threads) > 3:
            stopwatch.now_s += 1.0
        flush(engine)

    monkeypatch.setattr(RocksDatabase, "sync_wal", slow)
    for number in (1, 2, 3, 4, 5):
        assert quick.ask(commit(KEY, number)) == drive_ops.CommitVote(True, epoch(number))
    assert threads[:4] == [quick.thread.name] * 4
    assert threads[4] == "syncer", "the fourth flush was slow"


def test_inline_flush_completes_before_its_batch_is_acknowledged(quick: ServerThread) -> None:
    quick.gate.clear()
    calls = quick.send(commit(KEY, 1), drive_ops.Read(KEY))
    assert quick.began.wait(LONG_S)
    quick.socket.settimeout(0.2)
    with pytest.raises(TimeoutError):
        quick.socket.recv(1, socket.MSG_PEEK)
    quick.socket.settimeout(LONG_S)
    quick.gate.set()
    assert quick.answer(calls[0]) == drive_ops.CommitVote(True, epoch(1))
    state = quick.answer(calls[1])
    assert isinstance(state, drive_ops.KeyState) and state.highest == epoch(1)


def test_failed_inline_flush_acknowledges_nothing_and_condemns(quick: ServerThread) -> None:
    quick.broken = DriveError(DriveFault.IO, "log sync", condemns=True)
    calls = quick.send(commit(KEY, 1), drive_ops.Read(OTHER))
    for call in calls:
        reply = quick.answer(call)
        assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.CONDEMNED
    after = quick.ask(commit(KEY, 2))
    assert isinstance(after, drive_ops.Failed) and after.fault == DriveFault.CONDEMNED


def test_commit_notification_drops_older_versions_added_by_repair(served: ServerThread) -> None:
    """The fast path of `MarkCommitted` applies only if the key has no other version, before or after the commit."""
    older = commit(KEY, 1).record
    served.ask(commit(KEY, 2))
    refused = served.ask(commit(KEY, 2))
    assert refused == drive_ops.CommitVote(True, epoch(2))
    served.ask(drive_ops.Repair(KEY, older))
    state = served.ask(drive_ops.Read(KEY))
    assert isinstance(state, drive_ops.KeyState)
    assert [entry.epoch for entry in state.entries] == [epoch(1), epoch(2)]
    served.ask(drive_ops.MarkCommitted(KEY, epoch(2)))
    state = served.ask(drive_ops.Read(KEY))
    assert isinstance(state, drive_ops.KeyState)
    assert [(entry.epoch, entry.decided) for entry in state.entries] == [(epoch(2), True)]


def test_full_drive_accepts_files_once_space_is_free(
    served: ServerThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A refused writer skips the drive and sends no `StageDrop`."""
    monkeypatch.setattr(limits, "DRIVE_OPEN_STAGES", 2)

    def full(*_: object) -> None:
        raise DriveError(DriveFault.NO_SPACE)

    with monkeypatch.context() as patch:
        patch.setattr(folder_files.FreeSpace, "reserve_space", full)
        for number in range(4):
            reply = served.ask(drive_ops.StageOpen(bytes([number]) * 16, b"header"))
            assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.NO_SPACE
    assert served.ask(drive_ops.StageOpen(b"d" * 16, b"header")) == drive_ops.Done()


def test_file_is_removed_after_enospc(
    served: ServerThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = b"d" * 16
    served.ask(drive_ops.StageOpen(data, b"header"))
    store = served.server.store
    assert store is not None and Path(store.files.file_path(data)).exists()

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwritev", full)
    assert isinstance(served.ask(drive_ops.StageWrite(data, 6, 0, 10)), drive_ops.Failed)
    assert not Path(store.files.file_path(data)).exists()
    assert not store.files.count_open_files()


def test_concurrently_repaired_file_is_complete_or_refused(served: ServerThread) -> None:
    """The second node reopens the file when the first has almost finished."""
    data = b"d" * 16
    assert served.ask(drive_ops.StageOpen(data, b"header")) == drive_ops.Done()
    assert served.ask(drive_ops.StageWrite(data, 6, 0, 100)) == drive_ops.Done()
    assert served.ask(drive_ops.StageOpen(data, b"header")) == drive_ops.Done()
    assert served.ask(drive_ops.StageWrite(data, 106, 0, 100)) == drive_ops.Done()
    reply = served.ask(drive_ops.StageSync(data, 206))
    assert isinstance(reply, drive_ops.Failed), "its middle was never written"
    assert served.ask(drive_ops.StageWrite(data, 6, 0, 100)) == drive_ops.Done()
    assert served.ask(drive_ops.StageWrite(data, 106, 0, 100)) == drive_ops.Done()
    assert served.ask(drive_ops.StageSync(data, 206)) == drive_ops.Done(), (
        "the second repair completes"
    )


def test_clean_shutdown_unlinks_queued_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No sweep follows a clean shutdown, so leftover files would stay forever."""
    served = ServerThread(tmp_path, monkeypatch)
    data = b"d" * 16
    served.ask(drive_ops.StageOpen(data, b"header"))
    assert served.ask(drive_ops.StageSync(data, 6)) == drive_ops.Done()
    store = served.server.store
    assert store is not None
    busy = threading.Event()
    for _ in range(limits.DRIVE_FILE_THREADS):
        store.files.submit_io(lambda: busy.wait(LONG_S), lambda _: None)
    try:
        served.ask(drive_ops.StageDrop(data))
        finished = time.monotonic() + LONG_S
        while not store.files.pending_unlinks() and time.monotonic() < finished:
            served.ask(drive_ops.HealthCheck())
        assert store.files.pending_unlinks()
        path = Path(store.files.file_path(data))
        assert path.exists()
        served.close()
        assert not path.exists()
    finally:
        busy.set()


def test_relaxed_durability_does_not_leak_memory(tmp_path: Path) -> None:
    (tmp_path / folder_files.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    options = DriveOptions(path=str(tmp_path), reserve=NO_RESERVE, relaxed=True)
    ours, theirs = socket.socketpair()
    server = DriveServer(options, theirs, mmap.mmap(-1, 4096))
    server.try_open_drive()
    store = server.store
    assert store is not None
    sizes = set()
    for number in range(50):
        store.run_catalog_op(commit(b"bucket\0%d" % number, 1))
        store.run_catalog_op(drive_ops.MarkCommitted(b"bucket\0%d" % number, epoch(1)))
        store.write_batch_and_route_replies([], [])
        sizes.add(count_retained(store.catalog))
    assert len(sizes) == 1
    store.close(LONG_S)
    ours.close()
    theirs.close()


def test_corrupt_repair_queue_entry_blocks_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = ServerThread(tmp_path, monkeypatch)
    for key in (KEY, OTHER):
        first.ask(drive_ops.EnqueueRepair(key, epoch(1), (3,)))
    first.close()
    edit_catalog(lambda engine: engine.write({b"q" + KEY: b"rot"}, {}), tmp_path)
    served = ServerThread(tmp_path, monkeypatch)
    assert queued_repairs(served) == {OTHER: (3,)}
    assert served.ask(drive_ops.ListPending()).depth_repair == 1
    assert served.ask(drive_ops.EnqueueRepair(KEY, epoch(1), (4,))) == drive_ops.Done()
    assert queued_repairs(served) == {KEY: (4,), OTHER: (3,)}
    assert served.ask(drive_ops.ListPending()).depth_repair == 2
    served.close()


def test_corrupt_shard_file_row_is_listed_as_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, data = ServerThread(tmp_path, monkeypatch), b"d" * 16
    first.ask(drive_ops.StageOpen(data, b"header"))
    first.ask(drive_ops.StageSync(data, 6))
    record = rec.Record(
        epoch=epoch(1),
        base=ep.ZERO,
        kind=rec.RecordKind.OBJECT,
        mtime_ns=1,
        parts=(rec.Part(1, 6, data, 1),),
    )
    assert first.ask(drive_ops.Commit(KEY, rec.encode(record))) == drive_ops.CommitVote(
        True, epoch(1)
    )
    first.close()
    edit_catalog(lambda engine: engine.write({b"d" + data: b"rot"}, {}), tmp_path)
    served = ServerThread(tmp_path, monkeypatch)
    page = served.ask(drive_ops.ListEntries())
    assert isinstance(page, drive_ops.CatalogPage) and page.entries[0].data == ((data, 0),)
    served.close()


def test_failed_sweep_does_not_leak_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first = ServerThread(tmp_path, monkeypatch)
    first.ask(drive_ops.Read(KEY))
    first.close()
    edit_catalog(
        lambda engine: engine.write({b"mclean": None}, {}), tmp_path
    )  # as after a power-off

    def failing(*_: object) -> int:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(orphan_sweep, "quarantine_orphans", failing)
    served = ServerThread(tmp_path, monkeypatch)
    served.ask(drive_ops.Read(KEY))
    for thread in threading.enumerate():
        if thread.name == "sweep":
            thread.join(LONG_S)
    store = served.server.store
    assert store is not None and store.files.seen is None
    served.close()
    again = ServerThread(tmp_path, monkeypatch)
    assert not again.server.store.catalog.was_clean, "the next start sweeps again"
    again.close()


@pytest.mark.parametrize("call", ["preadv", "pwritev"])
def test_serving_thread_does_shard_io_only_while_it_is_fast(
    served: ServerThread, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    data, device = b"d" * 16, SimpleNamespace(now=0.0, takes_s=0.0, here=[])
    served.ask(drive_ops.StageOpen(data, b"header"))
    op = (
        drive_ops.ShardRead(data, 0, 6, 0)
        if call == "preadv"
        else drive_ops.StageWrite(data, 6, 0, 6)
    )
    move = getattr(os, call)

    def timed(*what: object) -> int:
        device.now += device.takes_s
        device.here.append(threading.current_thread() is served.thread)
        return move(*what)

    def is_done_here() -> bool:
        assert not isinstance(served.ask(op), drive_ops.Failed)
        return device.here.pop()

    monkeypatch.setattr(os, call, timed)
    monkeypatch.setattr(files, "time", SimpleNamespace(monotonic=lambda: device.now))
    assert not is_done_here(), "nothing is known of the device"
    assert any(is_done_here() for _ in range(1000))

    for sent in served.send(op, op, op):
        served.answer(sent)
    assert device.here == [True, False, False], "one of a batch"

    device.takes_s = 0.1
    is_done_here()
    device.takes_s = 0.0
    assert not any(is_done_here() for _ in range(10))


def test_a_placement_and_a_seal_are_durable_before_any_reply(served: ServerThread) -> None:
    def placed(placement: int, sealed: int, op: drive_ops.DriveOp) -> drive_ops.Placed:
        return drive_ops.Placed(placement, sealed, drive_ops.encode(op))

    def is_refused(op: drive_ops.DriveOp) -> bool:
        return drive_ops.is_placement_refusal(served.ask(op))

    read, scan = drive_ops.Read(KEY), drive_ops.Scan("bucket")
    for sealed in (0, 2):
        served.gate.clear()
        waiting = served.send(placed(2, sealed, read)) + served.send(placed(2, sealed, read))
        assert served.unanswered(*waiting)
        served.gate.set()
        assert all(isinstance(served.answer(call), drive_ops.KeyState) for call in waiting)
        assert is_refused(scan) and is_refused(placed(1, 0, scan))
        assert is_refused(read) == is_refused(placed(1, 0, commit(KEY, 1))) == bool(sealed)
        assert not is_refused(placed(2, 0, scan))


def test_a_page_of_commits_obeys_the_seal_and_waits_for_the_flush(served: ServerThread) -> None:
    page = drive_ops.Batch(tuple(drive_ops.encode(commit(key, 1)) for key in (KEY, OTHER)))
    read = drive_ops.Placed(2, 2, drive_ops.encode(drive_ops.Read(KEY)))
    served.ask(read)
    for old in (page, drive_ops.Placed(1, 0, drive_ops.encode(page))):
        assert drive_ops.is_placement_refusal(served.ask(old))
    assert not served.ask(read).entries
    served.broken = DriveError(DriveFault.IO, "planted", condemns=True)
    reply = served.ask(drive_ops.Placed(2, 2, drive_ops.encode(page)))
    assert isinstance(reply, drive_ops.Failed) and "planted" in reply.detail
