"""A drive on which a sync failed: read back from the device, what is damaged set aside, what was forgotten noticed."""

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

from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from node.storage_engine import layout, recheck
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import log_tail
from node.storage_engine.catalog.engine import Engine
from node.storage_engine.faults import DriveError
from node.storage_engine.server import HEAD, Server
from node.storage_engine.store import DriveOptions
from tests.contract.drive_world import (
    DRIVE,
    LONG_S,
    NO_RESERVE,
    drive_world,
    fault,
    new_epoch,
    object_record,
)
from tests.contract.test_drive_scrub import DATA, KEY, set_aside, shard_file

OTHER = b"bucket\0other"


class Life:
    """One process's life of a drive, on a thread; the next one is given the same witness."""

    def __init__(self, path: Path, arena: mmap.mmap, witness: AckRecord) -> None:
        self.path = path.resolve()
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(LONG_S)
        options = DriveOptions(path=str(path), reserve=NO_RESERVE)
        self.server = Server(options, theirs, arena, witness)
        self.thread = threading.Thread(target=self.server.run, daemon=True)
        self.thread.start()

    def ask(self, op: drive_ops.DriveOp) -> drive_ops.Reply:
        frame = DRIVE + drive_ops.encode(op)
        self.socket.sendall(HEAD.pack(len(frame) + 4, 1) + frame)
        head = self.socket.recv(HEAD.size, socket.MSG_WAITALL)
        length, _ = HEAD.unpack(head)
        return drive_ops.decode_reply(self.socket.recv(length - 4, socket.MSG_WAITALL))

    def end(self) -> None:
        """As by SIGKILL: nothing is written any more, and all that is open is let go."""
        self.socket.close()
        self.thread.join(LONG_S)
        store = self.server.store
        if store is not None and self.server.condemned is not None:
            store.catalog.engine.close()
            for descriptor in list(Path("/proc/self/fd").iterdir()):
                if descriptor.resolve() == self.path:  # by which the store locks its directory
                    layout.os.close(int(descriptor.name))


class Sick:
    """Syncs of the catalog's log fail while `failing`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.failing = False
        flush = Engine.flush

        def flushed(engine: Engine) -> None:
            if self.failing:
                raise DriveError(DriveFault.IO, "log sync: Input/output error", condemns=True)
            flush(engine)

        monkeypatch.setattr(Engine, "flush", flushed)


@pytest.fixture
def arena() -> mmap.mmap:
    return mmap.mmap(-1, 1 << 20)


def stage(life: Life, arena: mmap.mmap, content: bytes) -> None:
    arena[: len(content)] = content
    for op in (
        drive_ops.StageOpen(DATA, b""),
        drive_ops.StageWrite(DATA, 0, 0, len(content)),
        drive_ops.StageSync(DATA, len(content)),
    ):
        assert life.ask(op) == drive_ops.Done()


@pytest.mark.parametrize("damaged", [False, True])
def test_after_a_failed_sync_the_drive_is_read_back_before_it_answers(
    tmp_path: Path, arena: mmap.mmap, monkeypatch: pytest.MonkeyPatch, damaged: bool
) -> None:
    (tmp_path / layout.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    witness, sick, content = AckRecord(), Sick(monkeypatch), shard_file()
    life = Life(tmp_path, arena, witness)
    stage(life, arena, content)
    epoch = new_epoch(1)
    assert life.ask(
        drive_ops.Commit(KEY, object_record(epoch, data=(DATA,)))
    ) == drive_ops.Committed(True, epoch)
    sick.failing = True
    reply = life.ask(drive_ops.Commit(OTHER, object_record(new_epoch(1)), b"x"))
    assert isinstance(reply, drive_ops.Failed), "nothing is acknowledged after a failed sync"
    assert fault(life.ask(drive_ops.Read(KEY))) == DriveFault.CONDEMNED
    life.end()

    file = tmp_path / "shards" / DATA.hex()[:2] / DATA.hex()
    if damaged:
        rotten = bytearray(content)
        rotten[-1] ^= 1
        file.write_bytes(bytes(rotten))
    life = Life(tmp_path, arena, witness)
    assert isinstance(life.ask(drive_ops.Read(KEY)), drive_ops.Failed), "it cannot be opened yet"
    assert witness.doubted
    life.end()

    sick.failing = False
    life = Life(tmp_path, arena, witness)
    state = life.ask(drive_ops.Read(KEY))
    assert isinstance(state, drive_ops.State) and state.entries[0].epoch == epoch
    assert not witness.doubted
    check = life.ask(drive_ops.ShardCheck(DATA, len(content)))
    if damaged:
        assert fault(check) == DriveFault.NOT_FOUND, (
            "the census finds it missing, and repair brings it"
        )
        assert set_aside(tmp_path) == [bytes(rotten)]
    else:
        assert check == drive_ops.Count(len(content))
    usage = life.ask(drive_ops.Check())
    assert isinstance(usage, drive_ops.Usage) and usage.scrub.started_s > 0, (
        "all else is for the scrub"
    )
    life.end()


def test_a_device_that_still_fails_is_not_opened(
    tmp_path: Path, arena: mmap.mmap, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / layout.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    witness = AckRecord()
    life = Life(tmp_path, arena, witness)
    assert isinstance(life.ask(drive_ops.Read(KEY)), drive_ops.State)
    life.end()
    witness.doubt()

    def broken(*_: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "posix_fadvise", broken)
    life = Life(tmp_path, arena, witness)
    reply = life.ask(drive_ops.Read(KEY))
    assert isinstance(reply, drive_ops.Failed) and "Input/output" in reply.detail
    life.end()
    monkeypatch.undo()
    life = Life(tmp_path, arena, witness)
    assert isinstance(life.ask(drive_ops.Read(KEY)), drive_ops.State)
    life.end()


async def test_a_device_that_lost_synced_writes_never_votes_again(tmp_path: Path) -> None:
    """A catalog of some moments ago lies there: nothing in it is rotten, and it has forgotten an answer."""
    catalog, older = tmp_path / "drive" / "catalog", tmp_path / "older"
    async with drive_world(tmp_path / "drive") as world:
        await world.ask(drive_ops.Commit(KEY, object_record(new_epoch())))
        await world.ended()
        shutil.copytree(catalog, older)
        world.drive.start()
        await world.ask(drive_ops.Commit(OTHER, object_record(new_epoch())))
        await world.crash()
        assert isinstance(await world.ask(drive_ops.Read(OTHER)), drive_ops.State), (
            "a crash loses nothing"
        )
        await world.ended()
        shutil.rmtree(catalog)
        shutil.copytree(older, catalog)
        world.drive.start()
        reply = await world.ask(drive_ops.Read(KEY))
        assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.ROLLED_BACK
        assert "forgotten" in reply.detail and "made a new drive" in reply.detail
    async with drive_world(tmp_path / "drive", formatted=False) as world:
        reply = await world.ask(drive_ops.Read(KEY))
        assert isinstance(reply, drive_ops.Failed) and "forgotten" in reply.detail, (
            "nor at the next start"
        )


def test_a_drive_that_fails_once_more_while_it_is_read_back_is_tried_again(
    tmp_path: Path, arena: mmap.mmap, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By the same process: nobody starts another one for a read that failed."""
    (tmp_path / layout.FORMAT_NAME).write_text(json.dumps({"drive_id": DRIVE.hex()}))
    witness = AckRecord()
    life = Life(tmp_path, arena, witness)
    stage(life, arena, shard_file())
    epoch = new_epoch(1)
    life.ask(drive_ops.Commit(KEY, object_record(epoch, data=(DATA,))))
    life.end()
    witness.doubt()

    get, failures = Engine.get, [DriveError(DriveFault.IO, "catalog get: Input/output error")]

    def once(engine: Engine, row: bytes) -> bytes | None:
        if row.startswith(b"d") and failures:
            raise failures.pop()
        return get(engine, row)

    monkeypatch.setattr(Engine, "get", once)
    life = Life(tmp_path, arena, witness)
    assert isinstance(life.ask(drive_ops.Read(KEY)), drive_ops.Failed) and not failures
    assert isinstance(life.ask(drive_ops.Check()), drive_ops.Usage)
    assert isinstance(life.ask(drive_ops.Read(KEY)), drive_ops.State) and not witness.doubted
    life.end()


@pytest.mark.parametrize("name", ["000013.log", "MANIFEST-000010"])
@pytest.mark.parametrize("on_the_device", [False, True])
def test_an_unreadable_end_of_a_log_goes_only_where_no_device_has_it(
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
        monkeypatch.setattr(log_tail, "is_unallocated", lambda _, offset: offset >= len(synced))
    recheck.drop_cached(str(tmp_path))
    assert (tmp_path / name).read_bytes() == (synced + tail if on_the_device else synced)
