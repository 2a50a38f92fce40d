"""Tests a real drive process: formatting, drive ids, durability, crashes and isolation from its node."""

from __future__ import annotations

import asyncio
import errno
import os
import random
import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from node.base.config.drive_reserve import DriveReserve
from node.base.errors import TargetFailed
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import DriveFault
from node.runtime.drive_client import DriveProcessOptions
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.errors import DriveError
from tests.contract.drive_harness import (
    DRIVE,
    FORMAT,
    NO_DRIVE,
    NO_RESERVE,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
    tombstone,
)
from tests.fakes.waiting import until
from tests.open_files import read_open_files

KEY = b"bucket\0key"


async def test_unformatted_drive_accepts_only_formatting(tmp_path: Path) -> None:
    async with running_drive(tmp_path, formatted=False) as world:
        (tmp_path / "lost+found").mkdir()
        assert await world.ask(drive_ops.FormatRead(), NO_DRIVE) == drive_ops.FileContents(b"")
        assert isinstance(
            await world.ask(drive_ops.HealthCheck(), NO_DRIVE), drive_ops.DriveHealthReport
        )
        assert fault_code(await world.ask(drive_ops.Read(KEY))) == DriveFault.UNFORMATTED
        assert sorted(os.listdir(tmp_path)) == ["lost+found"], "nothing is written before bootstrap"
        await world.format()
        assert await world.ask(drive_ops.FormatRead(), NO_DRIVE) == drive_ops.FileContents(FORMAT)
        assert await world.ask(drive_ops.FormatWrite(FORMAT), NO_DRIVE) == drive_ops.Done()
        newer = FORMAT.replace(b"}", b', "sets": [1]}')
        assert await world.ask(drive_ops.FormatWrite(newer), DRIVE) == drive_ops.Done()
        other = FORMAT.replace(DRIVE.hex().encode(), b"77" * 16)
        assert (
            fault_code(await world.ask(drive_ops.FormatWrite(other), NO_DRIVE))
            == DriveFault.WRONG_DRIVE
        )
        assert (tmp_path / "format.json").read_bytes() == newer


@pytest.mark.parametrize("name", ["vacation.jpg", "catalog/CURRENT", "shards/aa/file"])
async def test_a_foreign_directory_is_never_written_to(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_text("mine")
    before = sorted(os.listdir(tmp_path))
    async with running_drive(tmp_path, formatted=False) as world:
        for op in (drive_ops.FormatRead(), drive_ops.FormatWrite(FORMAT), drive_ops.HealthCheck()):
            assert fault_code(await world.ask(op, NO_DRIVE)) == DriveFault.FOREIGN
        assert fault_code(await world.ask(drive_ops.Read(KEY))) == DriveFault.FOREIGN
    assert sorted(os.listdir(tmp_path)) == before


async def test_votes_are_stored_only_on_their_drive(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        read = drive_ops.VotesRead(DRIVE.hex())
        assert await world.ask(read, NO_DRIVE) == drive_ops.FileContents(b"")
        assert (
            await world.ask(drive_ops.VotesWrite(DRIVE.hex(), b"a"), NO_DRIVE) == drive_ops.Done()
        )
        refusal = await world.ask(drive_ops.VotesWrite("77" * 16, b"b"), NO_DRIVE)
        assert fault_code(refusal) == DriveFault.WRONG_DRIVE
        assert await world.ask(read, NO_DRIVE) == drive_ops.FileContents(b"a")


async def test_a_message_for_another_drive_is_refused(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        record = object_record(new_epoch())
        for wrong in (NO_DRIVE, b"\xff" * 16):
            assert fault_code(await world.ask(drive_ops.Read(KEY), wrong)) == DriveFault.WRONG_DRIVE
            reply = await world.ask(drive_ops.Commit(KEY, record), wrong)
            assert fault_code(reply) == DriveFault.WRONG_DRIVE
        assert (
            fault_code(await world.ask(drive_ops.HealthCheck(), b"\xff" * 16))
            == DriveFault.WRONG_DRIVE
        )
        state = await world.ask(drive_ops.Read(KEY))
        assert isinstance(state, drive_ops.KeyState) and not state.entries


async def test_acknowledged_writes_survive_sigkill(tmp_path: Path) -> None:
    rng = random.Random(7)
    acknowledged: dict[bytes, bytes] = {}
    async with running_drive(tmp_path) as world:
        for round_ in range(3):

            async def write(number: int, round_: int = round_) -> None:
                key, epoch = b"bucket\0%d-%d" % (round_, number), new_epoch()
                shard = bytes([number % 256]) * (4000 if number % 5 == 0 else 40)
                try:
                    reply = await world.ask(drive_ops.Commit(key, object_record(epoch), shard))
                except TargetFailed:
                    return
                assert reply == drive_ops.CommitVote(True, epoch)
                acknowledged[key] = epoch
                if number % 2:
                    await world.ask(drive_ops.MarkCommitted(key, epoch))

            writers = [asyncio.create_task(write(number)) for number in range(300)]
            enough = rng.randrange(20, 250) + len(acknowledged)
            await until(
                lambda n=enough, w=writers: len(acknowledged) >= n or all(t.done() for t in w)  # type: ignore[misc]
            )
            await world.crash()
            await asyncio.gather(*writers, return_exceptions=True)
        for key, epoch in acknowledged.items():
            state = await world.ask(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.KeyState)
            assert [e.epoch for e in state.entries] == [epoch]
            number = int(key.rsplit(b"-", 1)[1])
            assert state.entries[0].shard == bytes([number % 256]) * (
                4000 if number % 5 == 0 else 40
            )
    assert len(acknowledged) >= 60


async def test_deleted_bucket_missing_file_and_lost_race_are_distinguished(
    tmp_path: Path,
) -> None:
    async with running_drive(tmp_path) as world:
        first, late = new_epoch(1), new_epoch(1)
        assert await world.ask(drive_ops.BucketFence("bucket", 4)) == drive_ops.Done()
        refused = await world.ask(drive_ops.Commit(KEY, object_record(first, generation=4)))
        assert refused == drive_ops.CommitVote(False, ep.ZERO, bucket_gone=True)
        await world.crash()
        refused = await world.ask(drive_ops.Commit(KEY, object_record(first, generation=4)))
        assert refused == drive_ops.CommitVote(False, ep.ZERO, bucket_gone=True)
        accepted = drive_ops.Commit(KEY, object_record(first, generation=5))
        assert await world.ask(accepted) == drive_ops.CommitVote(True, first)
        lost = drive_ops.Commit(KEY, object_record(late, data=(b"d" * 16,), generation=5))
        assert await world.ask(lost) == drive_ops.CommitVote(False, first)
        second = new_epoch(2)
        missing = drive_ops.Commit(
            KEY, object_record(second, first, data=(b"d" * 16,), generation=5)
        )
        assert fault_code(await world.ask(missing)) == DriveFault.NOT_FOUND
        # An accepted commit stays accepted even if its bucket is deleted later.
        await world.ask(drive_ops.BucketFence("bucket", 9))
        assert await world.ask(accepted) == drive_ops.CommitVote(True, first)


async def test_full_drive_rejects_writes_but_allows_deletes(tmp_path: Path) -> None:
    epoch = new_epoch(1)
    async with running_drive(tmp_path) as world:
        assert await world.ask(
            drive_ops.Commit(KEY, object_record(epoch), b"x")
        ) == drive_ops.CommitVote(True, epoch)
    full = DriveProcessOptions(reserve=DriveReserve(fraction=1.0))
    async with running_drive(tmp_path, settings=full) as world:
        add = object_record(new_epoch(1))
        assert (
            fault_code(await world.ask(drive_ops.Commit(b"bucket\0b", add, b"x")))
            == DriveFault.NO_SPACE
        )
        assert (
            fault_code(await world.ask(drive_ops.Repair(b"bucket\0b", add, b"x")))
            == DriveFault.NO_SPACE
        )
        assert (
            fault_code(await world.ask(drive_ops.StageOpen(b"d" * 16, b"h"))) == DriveFault.NO_SPACE
        )
        gone = new_epoch(2)
        assert await world.ask(
            drive_ops.Commit(KEY, tombstone(gone, epoch))
        ) == drive_ops.CommitVote(True, gone)
        assert await world.ask(drive_ops.MarkCommitted(KEY, gone)) == drive_ops.Done()
        assert await world.ask(drive_ops.PurgeTombstones(((KEY, gone),))) == drive_ops.Done()
        state = await world.ask(drive_ops.Read(KEY))
        assert state == drive_ops.KeyState(ep.round_up_floor(gone), ep.round_up_floor(gone), ())
        usage = await world.ask(drive_ops.HealthCheck())
        assert isinstance(usage, drive_ops.DriveHealthReport) and usage.full
        assert usage.reserve_bytes == usage.total_bytes


async def test_full_drive_allows_versioned_deletes(tmp_path: Path) -> None:
    """A versioned delete writes a delete marker, and stores the hidden object as a noncurrent version."""
    kept = rec.catalog_key(rec.SYSTEM_BUCKET, f"{rec.VERSION_PREFIX}bucket/key\0place")
    deleted = rec.new_tombstone(new_epoch(2), ep.ZERO, 1, 0)
    marker = rec.encode(rec.replace(deleted, kind=rec.RecordKind.MARKER))
    full = DriveProcessOptions(reserve=DriveReserve(fraction=1.0))
    async with running_drive(tmp_path, settings=full) as world:
        for key, record, shard in ((kept, object_record(new_epoch()), b"x"), (KEY, marker, b"")):
            reply = await world.ask(drive_ops.Commit(key, record, shard))
            assert isinstance(reply, drive_ops.CommitVote) and reply.accepted
        # Space for shard files is checked at staging, not at commit.
        large = drive_ops.Commit(b"bucket\0large", object_record(new_epoch(), data=(b"d" * 16,)))
        assert fault_code(await world.ask(large)) == DriveFault.NOT_FOUND


def _cut(file: Path) -> None:
    file.write_bytes(b"{")


@pytest.mark.parametrize(
    ("pattern", "damage"),
    [
        ("catalog/CURRENT", _cut),
        ("catalog/MANIFEST-*", _cut),
        ("catalog/MANIFEST-*", Path.unlink),
        ("format.json", _cut),
    ],
)
async def test_damaged_drive_is_untouched_and_reports_the_remedy(
    tmp_path: Path, pattern: str, damage: Callable[[Path], None]
) -> None:
    async with running_drive(tmp_path) as world:
        await world.ask(drive_ops.Commit(KEY, object_record(new_epoch())))
    for file in tmp_path.glob(pattern):  # noqa: ASYNC240
        damage(file)
    files = sorted(os.listdir(tmp_path / "catalog"))
    async with running_drive(tmp_path, formatted=False) as world:
        for op in (drive_ops.Read(KEY), drive_ops.HealthCheck()):
            reply = await world.ask(op)
            assert fault_code(reply) == DriveFault.CORRUPT
            assert (
                isinstance(reply, drive_ops.Failed) and "`holdfast drive rebuild`" in reply.detail
            )
    assert set(files) <= set(os.listdir(tmp_path / "catalog"))


def test_vanished_catalog_is_an_io_fault_not_corruption(tmp_path: Path) -> None:
    """The device may return with its contents intact."""
    engine = RocksDatabase(str(tmp_path / "catalog"))
    shutil.rmtree(tmp_path / "catalog")
    with pytest.raises(DriveError) as failed:
        for number in range(1000):
            engine.write({b"r%d" % number: bytes(100_000)}, {})
    assert failed.value.fault == DriveFault.IO and failed.value.condemns
    assert not engine.damage


async def test_a_drive_swapped_under_the_process_is_noticed(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        (tmp_path / "format.json").write_bytes(FORMAT.replace(DRIVE.hex().encode(), b"77" * 16))
        assert fault_code(await world.ask(drive_ops.HealthCheck())) == DriveFault.WRONG_DRIVE
        reply = await world.ask(drive_ops.Commit(KEY, object_record(new_epoch())))
        assert fault_code(reply) == DriveFault.CONDEMNED
        await world.crash()
        # The catalog records its drive id and does not open under another.
        assert fault_code(await world.ask(drive_ops.Read(KEY))) == DriveFault.CORRUPT


async def test_process_inherits_only_its_socket_and_arena(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOLDFAST_ROOT_PASSWORD", "secret")
    listener = await asyncio.start_server(lambda r, w: None, "127.0.0.1", 0)
    async with running_drive(tmp_path) as world:
        pid = world.drive.pid
        links = read_open_files(pid).values()
        assert sum(link.startswith("socket:") for link in links) == 1
        assert os.getsid(pid or 0) != os.getsid(0)
        assert str(tmp_path).encode() in _proc(pid, "cmdline").split(b"\0")
        assert b"HOLDFAST" not in _proc(pid, "environ")
        assert b"grpc" not in _proc(pid, "maps") and b"ssl" not in _proc(pid, "maps")
    listener.close()


def _proc(pid: int | None, name: str) -> bytes:
    return Path(f"/proc/{pid}/{name}").read_bytes()


async def test_pending_calls_fail_on_crash_and_the_process_restarts(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        calls = [
            asyncio.create_task(
                world.ask(drive_ops.Commit(b"b\0%d" % i, object_record(new_epoch())))
            )
            for i in range(50)
        ]
        await asyncio.sleep(0)
        await world.crash()
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(outcome, TargetFailed | drive_ops.CommitVote)
        assert isinstance(await world.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)


async def test_a_second_process_cannot_open_the_same_drive(tmp_path: Path) -> None:
    async with running_drive(tmp_path), running_drive(tmp_path, formatted=False) as second:
        reply = await second.ask(drive_ops.Read(KEY))
        assert fault_code(reply) == DriveFault.IO
        assert isinstance(reply, drive_ops.Failed) and "another process" in reply.detail


async def test_relaxed_durability_gives_the_same_responses(tmp_path: Path) -> None:
    settings = DriveProcessOptions(relaxed=True, reserve=NO_RESERVE)
    async with running_drive(tmp_path, settings=settings) as world:
        epoch = new_epoch()
        reply = await world.ask(drive_ops.Commit(KEY, object_record(epoch), b"x" * 5000))
        assert reply == drive_ops.CommitVote(True, epoch)
        assert await world.stage(b"d" * 16, b"content") == [drive_ops.Done()] * 3
        assert await world.read(b"d" * 16, 7) == b"content"


async def test_invalid_requests_are_rejected_and_the_drive_keeps_serving(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        garbage = asyncio.wait_for(world.drive.submit(DRIVE + b"\x93garbage"), 30)
        assert fault_code(drive_ops.decode_reply(await garbage)) == DriveFault.BAD_REQUEST
        corrupt = bytearray(object_record(new_epoch()))
        corrupt[20] ^= 1
        assert (
            fault_code(await world.ask(drive_ops.Commit(KEY, bytes(corrupt)))) == DriveFault.CORRUPT
        )
        assert fault_code(await world.ask(drive_ops.Read(b""))) == DriveFault.BAD_REQUEST
        outside = drive_ops.ShardRead(b"d" * 16, 0, 10, len(world.arena.memory) - 5)
        assert fault_code(await world.ask(outside)) == DriveFault.BAD_REQUEST
        assert isinstance(await world.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)


async def test_catalog_corruption_at_run_time_is_reported_and_rebuildable(
    tmp_path: Path,
) -> None:
    """One flipped bit in a data block loses its rows and fails every scan over them."""
    keys = [b"bucket\0%04d" % number for number in range(1500)]
    async with running_drive(tmp_path) as world:
        for begin in range(0, len(keys), 250):
            await world.call_group(
                *(
                    drive_ops.Commit(key, object_record(new_epoch()), os.urandom(1500))
                    for key in keys[begin : begin + 250]
                )
            )
        await world.wait_exited()
        world.drive.start()  # recovery moves the log's rows into a table
        await world.ask(drive_ops.HealthCheck())
        await world.wait_exited()
        table = max((tmp_path / "catalog").glob("*.sst"), key=lambda file: file.stat().st_size)
        content = bytearray(table.read_bytes())
        content[len(content) // 2] ^= 1
        table.write_bytes(bytes(content))
        world.drive.start()
        assert isinstance(await world.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport), (
            "not detected yet"
        )
        assert fault_code(await world.ask(drive_ops.RetireContents())) == DriveFault.BAD_REQUEST
        assert (
            fault_code(await world.ask(drive_ops.Scan("bucket", limit=len(keys))))
            == DriveFault.CORRUPT
        )
        check = await world.ask(drive_ops.HealthCheck())
        assert isinstance(check, drive_ops.Failed) and check.fault == DriveFault.CORRUPT
        assert "holdfast drive rebuild" in check.detail
        assert isinstance(await world.ask(drive_ops.Read(keys[0])), drive_ops.KeyState), (
            "the rest is served"
        )
        assert await world.ask(drive_ops.RetireContents()) == drive_ops.Done()
        assert (tmp_path / "retired" / "catalog").exists()
        await world.format()
        assert await world.ask(drive_ops.Read(keys[0])) == drive_ops.KeyState(ep.ZERO, ep.ZERO)


async def test_failed_process_start_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has no free file descriptors when the process exits."""
    async with running_drive(tmp_path) as world:
        pair, failures = socket.socketpair, [OSError(errno.EMFILE, "Too many open files")]

        def none_left() -> tuple[socket.socket, socket.socket]:
            if failures:
                raise failures.pop()
            return pair()

        monkeypatch.setattr(socket, "socketpair", none_left)
        await world.crash()
        assert not failures
        assert isinstance(await world.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)
