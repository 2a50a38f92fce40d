"""Tests direct I/O for large shard files, and its fallback to buffered writes, on a real file system."""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
import queue
import random
from dataclasses import replace
from pathlib import Path

import pytest

from erasure.frame import HEADER_BYTES, ShardHeader
from erasure.stripe import StripeLayout
from node.base.limits import DRIVE_DIRECT_FILE_BYTES, MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files
from node.storage_engine.shards import direct_io, files
from tests.contract.drive_harness import LONG_S, NO_RESERVE, SETTINGS, running_drive
from tests.open_files import read_open_files

DATA = b"1" * 16


class Drive:
    """Writes one shard file with random content through `ShardFiles`."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        block = direct_io.direct_io_block_size(str(path))
        if not block:
            pytest.skip("the temporary folder is on neither ext4 nor XFS")
        self.arena = mmap.mmap(-1, 4 * MIB)
        space = folder_files.FreeSpace(str(path), NO_RESERVE)
        self.files = files.ShardFiles(
            str(path), self.arena, space, relaxed=False, direct_block_bytes=block
        )
        self.path = Path(self.files.file_path(DATA))
        self.path.parent.mkdir(parents=True)
        self.cached_bytes = 0  # bytes written through the page cache
        self.refuses: int | None = None  # the errno with which direct writes fail
        self._pwritev = os.pwritev
        monkeypatch.setattr(os, "pwritev", self._watched)

    def _watched(self, descriptor: int, views: list[memoryview], offset: int) -> int:
        if not fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_DIRECT:
            self.cached_bytes += sum(map(len, views))
        elif self.refuses is not None:
            raise OSError(self.refuses, os.strerror(self.refuses))
        return self._pwritev(descriptor, views, offset)

    def ask(self, call, *arguments, **named):
        done = queue.SimpleQueue()
        call(*arguments, finish=done.put, **named)
        return done.get(timeout=LONG_S)

    def open(self, shard_bytes: int) -> None:
        cut = StripeLayout(shard_bytes, 1, MIB)
        header = ShardHeader.from_layout(cut, data_id=DATA, shard=0, n=2).encode()
        self.size = cut.shard_file_bytes
        self.content = header + random.Random(shard_bytes).randbytes(self.size - HEADER_BYTES)
        op = drive_ops.StageOpen(DATA, header)
        assert self.ask(self.files.open, op, referenced=False, staged=False) == drive_ops.Done()

    def write(self, begin: int, end: int, *, askew: int = 0):
        at = begin % mmap.PAGESIZE + askew
        self.arena[at : at + end - begin] = self.content[begin:end]
        return self.ask(self.files.write, drive_ops.StageWrite(DATA, begin, at, end - begin))

    def is_whole(self) -> bool:
        synced = self.ask(self.files.sync, drive_ops.StageSync(DATA, self.size), lambda: None)
        return synced == drive_ops.Done() and self.path.read_bytes() == self.content

    def descriptors(self) -> int:
        links = read_open_files().values()
        return sum(link.startswith(str(self.path)) for link in links)


@pytest.fixture
def drive(tmp_path, monkeypatch):
    return Drive(tmp_path, monkeypatch)


@pytest.mark.parametrize("seed", range(8))
def test_only_the_last_partial_block_is_buffered(drive, seed):
    rng = random.Random(seed)
    drive.open(rng.randrange(MIB, 3 * MIB))
    at = HEADER_BYTES
    while at < drive.size:
        step = rng.choice((1, 100, -at % 4096 or 4096, 4096, 5000, 131_088, 524_304))
        begin, at = at, min(at + step, drive.size)
        assert drive.write(begin, at) == drive_ops.Done()
    assert drive.is_whole()
    assert drive.cached_bytes == drive.size % direct_io.direct_io_block_size(str(drive.path))
    assert drive.descriptors() == 0


def test_a_short_file_stays_in_the_page_cache(drive):
    drive.open(DRIVE_DIRECT_FILE_BYTES // 2)
    drive.write(HEADER_BYTES, drive.size)
    assert drive.is_whole() and drive.cached_bytes == drive.size


@pytest.mark.parametrize("trouble", ["a gap", "memory askew", "the device"])
def test_falls_back_to_buffered_writes(drive, trouble):
    drive.open(3 * MIB)
    drive.write(HEADER_BYTES, MIB + 5)
    drive.refuses = errno.EINVAL if trouble == "the device" else None
    pieces = [(MIB + 5, 2 * MIB + 9), (2 * MIB + 9, drive.size)]
    for begin, end in reversed(pieces) if trouble == "a gap" else pieces:
        assert drive.write(begin, end, askew=int(trouble == "memory askew")) == drive_ops.Done()
    assert drive.is_whole() and drive.cached_bytes == drive.size - MIB


def test_reopened_file_discards_earlier_content(drive):
    drive.open(3 * MIB)
    drive.write(HEADER_BYTES, 2 * MIB + 5)
    drive.open(2 * MIB)
    drive.write(HEADER_BYTES, drive.size)
    assert drive.is_whole() and drive.descriptors() == 0


def test_preallocation_does_not_count_as_written(drive):
    drive.open(3 * MIB)
    drive.write(HEADER_BYTES, MIB)
    assert drive.path.stat().st_size == drive.size
    assert not drive.is_whole()


def test_enospc_removes_the_file_and_eio_condemns_the_drive(drive):
    drive.open(2 * MIB)
    drive.refuses = errno.ENOSPC
    assert drive.write(HEADER_BYTES, MIB).fault == DriveFault.NO_SPACE
    assert not drive.path.exists() and drive.descriptors() == 0
    drive.open(2 * MIB)
    drive.refuses = errno.EIO
    assert drive.write(HEADER_BYTES, MIB).condemns


@pytest.mark.parametrize(
    ("settings", "is_direct"),
    [({}, True), ({"direct_io": False}, False), ({"relaxed": True}, False)],
)
async def test_drive_process_honours_direct_io_settings(drive, tmp_path, settings, is_direct):
    cut = StripeLayout(2 * MIB, 1, MIB)
    header = ShardHeader.from_layout(cut, data_id=DATA, shard=0, n=2).encode()
    async with running_drive(tmp_path / "drive", settings=replace(SETTINGS, **settings)) as world:
        assert await world.ask(drive_ops.StageOpen(DATA, header)) == drive_ops.Done()
        assert await world.ask(drive_ops.StageWrite(DATA, 256, 256, 8192)) == drive_ops.Done()
        assert (world.file(DATA).stat().st_size != 256 + 8192) is is_direct


def test_no_direct_io_on_other_file_systems():
    assert (
        direct_io.direct_io_block_size("/proc")
        == direct_io.direct_io_block_size("/no/such/folder")
        == 0
    )


@pytest.mark.parametrize("size", [200_001, MIB])
@pytest.mark.parametrize("is_full", [False, True])
def test_one_operation_leaves_a_whole_synced_file_or_none(drive, monkeypatch, size, is_full):
    header = ShardHeader.from_layout(
        StripeLayout(size, 1, MIB), data_id=DATA, shard=0, n=1
    ).encode()
    content = header + random.Random(size).randbytes(size + 16)
    drive.arena[: len(content)] = content
    write = drive_ops.StageWrite(DATA, HEADER_BYTES, HEADER_BYTES, size + 16)
    op, events = drive_ops.StageFile(drive_ops.StageOpen(DATA, header), write), []

    def refuse(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(os, "fsync", lambda fd: events.append(os.fstat(fd).st_ino))
    if is_full:
        monkeypatch.setattr(os, "pwritev", refuse)
    reply = drive.ask(drive.files.write_whole_file, op, lambda: events.append("row"), rebuild=False)
    assert not drive.files.count_open_files()
    if is_full:
        assert reply.fault == DriveFault.NO_SPACE and not events and not drive.path.exists()
    else:
        assert reply == drive_ops.Done() and drive.path.read_bytes() == content
        assert events == [drive.path.stat().st_ino, drive.path.parent.stat().st_ino, "row"]


def test_a_repair_that_queues_behind_a_late_sync_leaves_the_staged_file_whole(drive):
    """A commit may use the file as soon as it has its staged row."""
    drive.open(1000)
    drive.write(HEADER_BYTES, drive.size)
    reopened = queue.SimpleQueue()

    def reopen():
        op = drive_ops.StageOpen(DATA, drive.content[:HEADER_BYTES])
        drive.files.open(op, referenced=False, staged=False, finish=reopened.put)

    synced = drive.ask(drive.files.sync, drive_ops.StageSync(DATA, drive.size), reopen)
    assert synced == reopened.get(timeout=LONG_S) == drive_ops.Done()
    assert drive.path.read_bytes() == drive.content
    drive.write(HEADER_BYTES, drive.size)
    assert drive.is_whole()
