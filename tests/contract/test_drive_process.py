"""What a real drive process promises: formats, ids, syncs, crashes, and nothing of the node's inside it."""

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

from node.config.drive_reserve import DriveReserve
from node.errors import TargetFailed
from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.protocol import record as rec
from node.protocol.drive_ops import DriveFault
from node.runtime.drive_client import DriveSettings
from node.storage_engine.catalog.engine import Engine
from node.storage_engine.faults import DriveError
from tests.contract.drive_world import (
    DRIVE,
    FORMAT,
    NO_DRIVE,
    NO_RESERVE,
    drive_world,
    fault,
    new_epoch,
    object_record,
    tombstone,
)
from tests.fakes.waiting import until

KEY = b"bucket\0key"


async def test_an_empty_drive_answers_nothing_but_formatting(tmp_path: Path) -> None:
    async with drive_world(tmp_path, formatted=False) as world:
        (tmp_path / "lost+found").mkdir()
        assert await world.ask(drive_ops.FormatRead(), NO_DRIVE) == drive_ops.Blob(b"")
        assert isinstance(await world.ask(drive_ops.Check(), NO_DRIVE), drive_ops.Usage)
        assert fault(await world.ask(drive_ops.Read(KEY))) == DriveFault.UNFORMATTED
        assert sorted(os.listdir(tmp_path)) == ["lost+found"], "nothing is written before forming"
        await world.format()
        assert await world.ask(drive_ops.FormatRead(), NO_DRIVE) == drive_ops.Blob(FORMAT)
        assert await world.ask(drive_ops.FormatWrite(FORMAT), NO_DRIVE) == drive_ops.Done()
        newer = FORMAT.replace(b"}", b', "sets": [1]}')
        assert await world.ask(drive_ops.FormatWrite(newer), DRIVE) == drive_ops.Done()
        other = FORMAT.replace(DRIVE.hex().encode(), b"77" * 16)
        assert (
            fault(await world.ask(drive_ops.FormatWrite(other), NO_DRIVE)) == DriveFault.WRONG_DRIVE
        )
        assert (tmp_path / "format.json").read_bytes() == newer


@pytest.mark.parametrize("name", ["vacation.jpg", "catalog/CURRENT", "shards/aa/file"])
async def test_a_foreign_directory_is_never_written_to(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_text("mine")
    before = sorted(os.listdir(tmp_path))
    async with drive_world(tmp_path, formatted=False) as world:
        for op in (drive_ops.FormatRead(), drive_ops.FormatWrite(FORMAT), drive_ops.Check()):
            assert fault(await world.ask(op, NO_DRIVE)) == DriveFault.FOREIGN
        assert fault(await world.ask(drive_ops.Read(KEY))) == DriveFault.FOREIGN
    assert sorted(os.listdir(tmp_path)) == before


async def test_a_message_for_another_drive_is_refused(tmp_path: Path) -> None:
    async with drive_world(tmp_path) as world:
        record = object_record(new_epoch())
        for wrong in (NO_DRIVE, b"\xff" * 16):
            assert fault(await world.ask(drive_ops.Read(KEY), wrong)) == DriveFault.WRONG_DRIVE
            reply = await world.ask(drive_ops.Commit(KEY, record), wrong)
            assert fault(reply) == DriveFault.WRONG_DRIVE
        assert fault(await world.ask(drive_ops.Check(), b"\xff" * 16)) == DriveFault.WRONG_DRIVE
        state = await world.ask(drive_ops.Read(KEY))
        assert isinstance(state, drive_ops.State) and not state.entries


async def test_every_answered_sync_write_survives_kills_at_any_moment(tmp_path: Path) -> None:
    rng = random.Random(7)
    acknowledged: dict[bytes, bytes] = {}
    async with drive_world(tmp_path) as world:
        for round_ in range(3):

            async def write(number: int, round_: int = round_) -> None:
                key, epoch = b"bucket\0%d-%d" % (round_, number), new_epoch()
                shard = bytes([number % 256]) * (4000 if number % 5 == 0 else 40)
                try:
                    reply = await world.ask(drive_ops.Commit(key, object_record(epoch), shard))
                except TargetFailed:
                    return
                assert reply == drive_ops.Committed(True, epoch)
                acknowledged[key] = epoch
                if number % 2:
                    await world.ask(drive_ops.Decided(key, epoch))

            writers = [asyncio.create_task(write(number)) for number in range(300)]
            enough = rng.randrange(20, 250) + len(acknowledged)
            await until(
                lambda n=enough, w=writers: len(acknowledged) >= n or all(t.done() for t in w)  # type: ignore[misc]
            )
            await world.crash()
            await asyncio.gather(*writers, return_exceptions=True)
        for key, epoch in acknowledged.items():
            state = await world.ask(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.State)
            assert [e.epoch for e in state.entries] == [epoch]
            number = int(key.rsplit(b"-", 1)[1])
            assert state.entries[0].shard == bytes([number % 256]) * (
                4000 if number % 5 == 0 else 40
            )
    assert len(acknowledged) >= 60


async def test_a_deleted_bucket_and_a_missing_file_are_told_apart_from_a_lost_race(
    tmp_path: Path,
) -> None:
    async with drive_world(tmp_path) as world:
        first, late = new_epoch(1), new_epoch(1)
        assert await world.ask(drive_ops.BucketFence("bucket", 4)) == drive_ops.Done()
        refused = await world.ask(drive_ops.Commit(KEY, object_record(first, generation=4)))
        assert refused == drive_ops.Committed(False, ep.ZERO, bucket_gone=True)
        await world.crash()
        refused = await world.ask(drive_ops.Commit(KEY, object_record(first, generation=4)))
        assert refused == drive_ops.Committed(False, ep.ZERO, bucket_gone=True)
        accepted = drive_ops.Commit(KEY, object_record(first, generation=5))
        assert await world.ask(accepted) == drive_ops.Committed(True, first)
        lost = drive_ops.Commit(KEY, object_record(late, data=(b"d" * 16,), generation=5))
        assert await world.ask(lost) == drive_ops.Committed(False, first)
        second = new_epoch(2)
        missing = drive_ops.Commit(
            KEY, object_record(second, first, data=(b"d" * 16,), generation=5)
        )
        assert fault(await world.ask(missing)) == DriveFault.NOT_FOUND
        # What was accepted stays accepted, whatever became of the bucket.
        await world.ask(drive_ops.BucketFence("bucket", 9))
        assert await world.ask(accepted) == drive_ops.Committed(True, first)


async def test_a_full_drive_takes_no_data_but_lets_go(tmp_path: Path) -> None:
    epoch = new_epoch(1)
    async with drive_world(tmp_path) as world:
        assert await world.ask(
            drive_ops.Commit(KEY, object_record(epoch), b"x")
        ) == drive_ops.Committed(True, epoch)
    full = DriveSettings(reserve=DriveReserve(fraction=1.0))
    async with drive_world(tmp_path, settings=full) as world:
        add = object_record(new_epoch(1))
        assert (
            fault(await world.ask(drive_ops.Commit(b"bucket\0b", add, b"x"))) == DriveFault.NO_SPACE
        )
        assert (
            fault(await world.ask(drive_ops.Repair(b"bucket\0b", add, b"x"))) == DriveFault.NO_SPACE
        )
        assert fault(await world.ask(drive_ops.StageOpen(b"d" * 16, b"h"))) == DriveFault.NO_SPACE
        gone = new_epoch(2)
        assert await world.ask(
            drive_ops.Commit(KEY, tombstone(gone, epoch))
        ) == drive_ops.Committed(True, gone)
        assert await world.ask(drive_ops.Decided(KEY, gone)) == drive_ops.Done()
        assert await world.ask(drive_ops.Collect(KEY, gone)) == drive_ops.Done()
        state = await world.ask(drive_ops.Read(KEY))
        assert state == drive_ops.State(gone, gone, ())
        usage = await world.ask(drive_ops.Check())
        assert isinstance(usage, drive_ops.Usage) and usage.full
        assert usage.reserve_bytes == usage.total_bytes


async def test_deletes_of_versions_find_room_on_a_full_drive(tmp_path: Path) -> None:
    """They write a marker, and what it hides as a version beside it."""
    kept = rec.catalog_key(rec.SYSTEM_BUCKET, f"{rec.VERSION_PREFIX}bucket/key\0place")
    deleted = rec.tombstone(new_epoch(2), ep.ZERO, 1, 0)
    marker = rec.encode(rec.replace(deleted, kind=rec.Kind.MARKER))
    full = DriveSettings(reserve=DriveReserve(fraction=1.0))
    async with drive_world(tmp_path, settings=full) as world:
        for key, record, shard in ((kept, object_record(new_epoch()), b"x"), (KEY, marker, b"")):
            reply = await world.ask(drive_ops.Commit(key, record, shard))
            assert isinstance(reply, drive_ops.Committed) and reply.accepted
        # The data of this one would have found its room when it was staged.
        large = drive_ops.Commit(b"bucket\0large", object_record(new_epoch(), data=(b"d" * 16,)))
        assert fault(await world.ask(large)) == DriveFault.NOT_FOUND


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
async def test_a_damaged_drive_is_left_alone_and_names_what_helps(
    tmp_path: Path, pattern: str, damage: Callable[[Path], None]
) -> None:
    async with drive_world(tmp_path) as world:
        await world.ask(drive_ops.Commit(KEY, object_record(new_epoch())))
    for file in tmp_path.glob(pattern):  # noqa: ASYNC240
        damage(file)
    files = sorted(os.listdir(tmp_path / "catalog"))
    async with drive_world(tmp_path, formatted=False) as world:
        for op in (drive_ops.Read(KEY), drive_ops.Check()):
            reply = await world.ask(op)
            assert fault(reply) == DriveFault.CORRUPT
            assert (
                isinstance(reply, drive_ops.Failed) and "`holdfast drive rebuild`" in reply.detail
            )
    assert set(files) <= set(os.listdir(tmp_path / "catalog"))


def test_a_catalog_that_is_taken_away_is_no_damaged_one(tmp_path: Path) -> None:
    """The device may come back with all that is on it."""
    engine = Engine(str(tmp_path / "catalog"))
    shutil.rmtree(tmp_path / "catalog")
    with pytest.raises(DriveError) as failed:
        for number in range(1000):
            engine.write({b"r%d" % number: bytes(100_000)}, {})
    assert failed.value.fault == DriveFault.IO and failed.value.condemns
    assert not engine.damage


async def test_a_drive_swapped_under_the_process_is_noticed(tmp_path: Path) -> None:
    async with drive_world(tmp_path) as world:
        (tmp_path / "format.json").write_bytes(FORMAT.replace(DRIVE.hex().encode(), b"77" * 16))
        assert fault(await world.ask(drive_ops.Check())) == DriveFault.WRONG_DRIVE
        reply = await world.ask(drive_ops.Commit(KEY, object_record(new_epoch())))
        assert fault(reply) == DriveFault.CONDEMNED
        await world.crash()
        # The catalog knows whose it is: it is not opened for another id.
        assert fault(await world.ask(drive_ops.Read(KEY))) == DriveFault.CORRUPT


async def test_the_process_has_nothing_of_the_nodes_but_socket_and_arena(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOLDFAST_ROOT_PASSWORD", "secret")
    listener = await asyncio.start_server(lambda r, w: None, "127.0.0.1", 0)
    async with drive_world(tmp_path) as world:
        pid = world.drive.pid
        links = [os.readlink(f"/proc/{pid}/fd/{fd}") for fd in os.listdir(f"/proc/{pid}/fd")]
        assert sum(link.startswith("socket:") for link in links) == 1
        assert os.getsid(pid or 0) != os.getsid(0)
        assert str(tmp_path).encode() in _proc(pid, "cmdline").split(b"\0")
        assert b"HOLDFAST" not in _proc(pid, "environ")
        assert b"grpc" not in _proc(pid, "maps") and b"ssl" not in _proc(pid, "maps")
    listener.close()


def _proc(pid: int | None, name: str) -> bytes:
    return Path(f"/proc/{pid}/{name}").read_bytes()


async def test_calls_fail_at_once_when_the_process_dies_and_it_comes_back(tmp_path: Path) -> None:
    async with drive_world(tmp_path) as world:
        calls = [
            asyncio.create_task(
                world.ask(drive_ops.Commit(b"b\0%d" % i, object_record(new_epoch())))
            )
            for i in range(50)
        ]
        await asyncio.sleep(0)
        await world.crash()
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(outcome, TargetFailed | drive_ops.Committed)
        assert isinstance(await world.ask(drive_ops.Check()), drive_ops.Usage)


async def test_a_second_process_cannot_open_the_same_drive(tmp_path: Path) -> None:
    async with drive_world(tmp_path), drive_world(tmp_path, formatted=False) as second:
        reply = await second.ask(drive_ops.Read(KEY))
        assert fault(reply) == DriveFault.IO
        assert isinstance(reply, drive_ops.Failed) and "another process" in reply.detail


async def test_relaxed_durability_answers_the_same(tmp_path: Path) -> None:
    settings = DriveSettings(relaxed=True, reserve=NO_RESERVE)
    async with drive_world(tmp_path, settings=settings) as world:
        epoch = new_epoch()
        reply = await world.ask(drive_ops.Commit(KEY, object_record(epoch), b"x" * 5000))
        assert reply == drive_ops.Committed(True, epoch)
        assert await world.stage(b"d" * 16, b"content") == [drive_ops.Done()] * 3
        assert await world.read(b"d" * 16, 7) == b"content"


async def test_nonsense_is_answered_and_harms_nobody(tmp_path: Path) -> None:
    async with drive_world(tmp_path) as world:
        garbage = asyncio.wait_for(world.drive.submit(DRIVE + b"\x93garbage"), 30)
        assert fault(drive_ops.decode_reply(await garbage)) == DriveFault.BAD_REQUEST
        rotten = bytearray(object_record(new_epoch()))
        rotten[20] ^= 1
        assert fault(await world.ask(drive_ops.Commit(KEY, bytes(rotten)))) == DriveFault.CORRUPT
        assert fault(await world.ask(drive_ops.Read(b""))) == DriveFault.BAD_REQUEST
        outside = drive_ops.ShardRead(b"d" * 16, 0, 10, (1 << 20) - 5)
        assert fault(await world.ask(outside)) == DriveFault.BAD_REQUEST
        assert isinstance(await world.ask(drive_ops.Check()), drive_ops.Usage)


async def test_a_catalog_that_rots_under_a_running_process_is_named_and_can_be_rebuilt(
    tmp_path: Path,
) -> None:
    """One bit of a data block: the rows in it are lost, and every walk over them fails."""
    keys = [b"bucket\0%04d" % number for number in range(1500)]
    async with drive_world(tmp_path) as world:
        for begin in range(0, len(keys), 250):
            await world.call_group(
                *(
                    drive_ops.Commit(key, object_record(new_epoch()), os.urandom(1500))
                    for key in keys[begin : begin + 250]
                )
            )
        await world.ended()
        world.drive.start()  # what lay in the log alone is in a table now
        await world.ask(drive_ops.Check())
        await world.ended()
        table = max((tmp_path / "catalog").glob("*.sst"), key=lambda file: file.stat().st_size)
        content = bytearray(table.read_bytes())
        content[len(content) // 2] ^= 1
        table.write_bytes(bytes(content))
        world.drive.start()
        assert isinstance(await world.ask(drive_ops.Check()), drive_ops.Usage), "nobody knows yet"
        assert fault(await world.ask(drive_ops.Retire())) == DriveFault.BAD_REQUEST
        assert (
            fault(await world.ask(drive_ops.Scan("bucket", limit=len(keys)))) == DriveFault.CORRUPT
        )
        said = await world.ask(drive_ops.Check())
        assert isinstance(said, drive_ops.Failed) and said.fault == DriveFault.CORRUPT
        assert "holdfast drive rebuild" in said.detail
        assert isinstance(await world.ask(drive_ops.Read(keys[0])), drive_ops.State), (
            "the rest is served"
        )
        assert await world.ask(drive_ops.Retire()) == drive_ops.Done()
        assert (tmp_path / "retired" / "catalog").exists()
        await world.format()
        assert await world.ask(drive_ops.Read(keys[0])) == drive_ops.State(ep.ZERO, ep.ZERO)


async def test_a_process_that_cannot_be_started_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has no descriptors left in the moment in which the process ends."""
    async with drive_world(tmp_path) as world:
        pair, failures = socket.socketpair, [OSError(errno.EMFILE, "Too many open files")]

        def none_left() -> tuple[socket.socket, socket.socket]:
            if failures:
                raise failures.pop()
            return pair()

        monkeypatch.setattr(socket, "socketpair", none_left)
        await world.crash()
        assert not failures
        assert isinstance(await world.ask(drive_ops.Check()), drive_ops.Usage)
