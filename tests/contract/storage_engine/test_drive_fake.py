"""Compares the in-memory drive with the real one: its rows with RocksDB, its responses with a drive process."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.base.protocol import drive_ops
from node.runtime.system.arena import Arena
from node.storage_engine.catalog.rocksdb import RocksDatabase
from tests.contract.drive_harness import DRIVE, new_epoch, object_record, running_drive, tombstone
from tests.fakes.memory_drive import MemoryDisk, MemoryDrive, MemoryEngine
from tests.fakes.repair_entries import read_repair_queue

_name = st.binary(min_size=1, max_size=3).map(lambda tail: b"r" + tail)
_batch = st.dictionaries(_name, st.none() | st.binary(max_size=4), max_size=5)


@settings(max_examples=25, deadline=None)
@given(batches=st.lists(st.tuples(_batch, _batch), max_size=8), starts=st.lists(_name, max_size=4))
def test_memory_engine_matches_rocksdb(
    batches: list[tuple[dict[bytes, bytes | None], dict[bytes, bytes | None]]], starts: list[bytes]
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        real, fake = RocksDatabase(directory), MemoryEngine()
        try:
            for number, (rows, shards) in enumerate(batches):
                for engine in (real, fake):
                    engine.write(rows, shards)
                    if number % 2:
                        engine.sync_wal()
            for start in (b"r", *starts):
                assert list(real.scan(start, b"s")) == list(fake.scan(start, b"s"))
                assert real.get(start) == fake.get(start)
                assert real.get_inline_shard(start) == fake.get_inline_shard(start)
            one, two = real.open_cursor(b"s"), fake.open_cursor(b"s")
            for start in (b"r", *starts):
                for cursor in (one, two):
                    cursor.seek(start)
                while one.current_row() is not None:
                    assert one.current_row() == two.current_row()
                    one.next()
                    two.next()
                assert two.current_row() is None
        finally:
            real.close()


def test_rows_that_were_not_flushed_are_gone_after_a_power_off() -> None:
    engine = MemoryEngine()
    engine.write({b"ra": b"1", b"rb": b"1"}, {b"s": b"1"})
    engine.sync_wal()
    engine.write({b"ra": b"2", b"rb": None, b"rc": b"2"}, {b"s": None})
    engine.write({b"ra": b"3"}, {b"t": b"3"})
    engine.forget_unsynced()
    assert list(engine.scan(b"r", b"s")) == [(b"ra", b"1"), (b"rb", b"1")]
    assert (engine.get_inline_shard(b"s"), engine.get_inline_shard(b"t")) == (b"1", None)


class DriveClient:
    """Sends drive operations to a real or in-memory drive."""

    def __init__(self, submit: object, arena: Arena) -> None:
        self._submit, self.arena = submit, arena

    async def __call__(self, op: drive_ops.DriveOp) -> drive_ops.Reply:
        reply = self._submit(DRIVE + drive_ops.encode(op))  # type: ignore[operator]
        return drive_ops.decode_reply(await asyncio.wait_for(reply, 30))


@asynccontextmanager
async def drive_client(kind: str, path: Path) -> AsyncIterator[DriveClient]:
    if kind == "real":
        async with running_drive(path) as world:
            yield DriveClient(world.drive.submit, world.arena)
        return
    arena = Arena(1 << 20)
    drive = MemoryDrive(MemoryDisk(DRIVE), arena.memory, lambda: 1.0)
    drive.start()
    try:
        yield DriveClient(drive.submit, arena)
    finally:
        drive.power_off()
        arena.close()


DATA = bytes(range(16))


@pytest.mark.parametrize("kind", ["real", "fake"])
async def test_shard_file_lifecycle(kind: str, tmp_path: Path) -> None:
    key = b"bucket\0k"
    async with drive_client(kind, tmp_path / "disk") as ask:
        slab = await ask.arena.alloc(100, deadline=asyncio.get_running_loop().time() + 5)
        slab.view[:] = bytes(range(100))

        def fault(reply: drive_ops.Reply) -> str:
            assert isinstance(reply, drive_ops.Failed), reply
            return reply.fault

        async def read(offset: int, length: int) -> bytes:
            back = await ask.arena.alloc(length, deadline=asyncio.get_running_loop().time() + 5)
            reply = await ask(drive_ops.ShardRead(DATA, offset, length, back.offset))
            content = bytes(back.view)
            back.release()
            assert isinstance(reply, drive_ops.ByteCount), reply
            return content[: reply.count]

        record = object_record(first := new_epoch(), data=(DATA,))
        assert fault(await ask(drive_ops.StageWrite(DATA, 0, slab.offset, 10))) == "not_found"
        assert fault(await ask(drive_ops.ShardRead(DATA, 0, 1, slab.offset))) == "not_found"
        assert fault(await ask(drive_ops.Commit(key, record))) == "not_found"
        assert await ask(drive_ops.StageOpen(DATA, b"head")) == drive_ops.Done()
        assert await ask(drive_ops.StageWrite(DATA, 54, slab.offset + 50, 50)) == drive_ops.Done()
        assert await ask(drive_ops.StageWrite(DATA, 4, slab.offset, 50)) == drive_ops.Done()
        assert fault(await ask(drive_ops.StageSync(DATA, 105))) == "bad_request"
        # A failed sync discards the file, so it must be opened again.
        for op in (
            drive_ops.StageOpen(DATA, b"head"),
            drive_ops.StageWrite(DATA, 4, slab.offset, 100),
            drive_ops.StageSync(DATA, 104),
        ):
            assert await ask(op) == drive_ops.Done()
        assert await read(2, 10) == b"ad" + bytes(range(8))
        assert await read(100, 10) == bytes(range(96, 100))
        # Extents: two adjacent ones, one after a gap, an incomplete one, and one that is not read any more.
        more = ((6, 2, 2), (50, 3, 4), (102, 5, 7), (4, 1, 12))
        extents = tuple((offset, length, slab.offset + at) for offset, length, at in more)
        reply = await ask(drive_ops.ShardRead(DATA, 4, 2, slab.offset, extents))
        assert reply == drive_ops.ByteCount(9)
        assert bytes(slab.view[:13]) == bytes([0, 1, 2, 3, 46, 47, 48, 98, 99, 9, 10, 11, 12])
        slab.view[:] = bytes(range(100))
        assert await ask(drive_ops.ShardCheck(DATA, 104)) == drive_ops.ByteCount(104)
        assert fault(await ask(drive_ops.ShardCheck(DATA, 103))) == "corrupt"
        assert fault(await ask(drive_ops.ShardCheck(DATA, 104, deep=True))) == "corrupt"
        assert await ask(drive_ops.Commit(key, record)) == drive_ops.CommitVote(True, first)
        assert await ask(drive_ops.StageDrop(DATA)) == drive_ops.Done()
        assert await read(0, 4) == b"head", "a record refers to it"
        # During a repair the old content stays readable until the new content is complete.
        assert await ask(drive_ops.StageOpen(DATA, b"HEAD")) == drive_ops.Done()
        assert await read(0, 4) == b"head"
        assert await ask(drive_ops.StageSync(DATA, 4)) == drive_ops.Done()
        assert await read(0, 4) == b"HEAD"
        assert isinstance(await ask(drive_ops.Repair(key, record)), drive_ops.RepairDone)
        gone = tombstone(second := new_epoch(2), first)
        assert await ask(drive_ops.Commit(key, gone)) == drive_ops.CommitVote(True, second)
        assert await ask(drive_ops.MarkCommitted(key, second)) == drive_ops.Done()
        assert await read(0, 4) == b"HEAD", "running reads may finish"
        slab.release()


@pytest.mark.parametrize("kind", ["real", "fake"])
async def test_real_and_fake_drive_respond_alike(kind: str, tmp_path: Path) -> None:
    """Both run the same catalog code, so this tests the fake's wrapper around it."""
    key = b"bucket\0k"
    async with drive_client(kind, tmp_path / "disk") as ask:
        first, second = new_epoch(), new_epoch(2)
        one, two = object_record(first), object_record(second, first)
        assert await ask(drive_ops.Read(key)) == drive_ops.KeyState(bytes(24), bytes(24))
        assert await ask(drive_ops.Commit(key, one, b"shard")) == drive_ops.CommitVote(True, first)
        assert await ask(drive_ops.Commit(key, one, b"shard")) == drive_ops.CommitVote(True, first)
        state = await ask(drive_ops.Read(key, True))
        assert isinstance(state, drive_ops.KeyState) and state.entries[0].shard == b"shard"
        fenced = new_epoch(9)
        state = await ask(drive_ops.Fence(key, fenced))
        assert isinstance(state, drive_ops.KeyState) and state.highest == fenced
        assert await ask(drive_ops.Commit(key, two)) == drive_ops.CommitVote(False, fenced)
        await ask(drive_ops.EnqueueRepair(key, first, (1, 5)))
        await ask(drive_ops.MarkRepaired(key, first, (5, 7)))
        page = await ask(drive_ops.ListPending())
        assert isinstance(page, drive_ops.PendingPage)
        assert [(e.key, e.epoch) for e in page.entries] == [(key, first)]
        assert await read_repair_queue(ask) == {key: (1,)}
        await ask(drive_ops.MarkCommitted(key, first))
        await ask(drive_ops.MarkRepaired(key, first, (1,)))
        page = await ask(drive_ops.ListPending())
        assert isinstance(page, drive_ops.PendingPage) and page.entries == ()
        assert await read_repair_queue(ask) == {}
        assert isinstance(await ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)


@pytest.mark.parametrize("kind", ["real", "fake"])
async def test_identity_copy_is_replaced_only_by_a_newer_version(kind: str, tmp_path: Path) -> None:
    async with drive_client(kind, tmp_path / "disk") as ask:
        assert await ask(drive_ops.IdentityRead()) == drive_ops.FileContents(b"")
        assert await ask(drive_ops.IdentityWrite(3, b"three" * 1000)) == drive_ops.Done()
        assert await ask(drive_ops.IdentityWrite(5, b"five")) == drive_ops.Done()
        assert await ask(drive_ops.IdentityWrite(4, b"late")) == drive_ops.Done()
        assert await ask(drive_ops.IdentityRead()) == drive_ops.FileContents(b"five")
        assert await ask(drive_ops.IdentityLogList()) == drive_ops.FileNames(())
        for name in ("7-1", "7-0", "7-1"):
            assert await ask(drive_ops.IdentityLogWrite(name, name.encode())) == drive_ops.Done()
        assert await ask(drive_ops.IdentityLogList()) == drive_ops.FileNames(("7-0", "7-1"))
        assert await ask(drive_ops.IdentityLogDelete(("7-0", "7-5"))) == drive_ops.Done()
        assert await ask(drive_ops.IdentityLogRead("7-0")) == drive_ops.FileContents(b"")
        assert await ask(drive_ops.IdentityLogRead("7-1")) == drive_ops.FileContents(b"7-1")


async def test_identity_copy_survives_a_crash(tmp_path: Path) -> None:
    async with running_drive(tmp_path / "disk") as world:
        assert await world.ask(drive_ops.IdentityWrite(3, b"three")) == drive_ops.Done()
        (world.path / "identity.new").write_bytes(b"a write that power ended")
        await world.crash()
        assert await world.ask(drive_ops.IdentityRead()) == drive_ops.FileContents(b"three")
        # After a restart an older version is accepted, because it may come from a quorum read.
        assert await world.ask(drive_ops.IdentityWrite(2, b"two")) == drive_ops.Done()
        assert await world.ask(drive_ops.IdentityRead()) == drive_ops.FileContents(b"two")
        assert isinstance(await world.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)
