"""A drive's process that a node and its workers use beside each other."""

from __future__ import annotations

import asyncio
import os
import select
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from node.errors import TargetFailed
from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from node.runtime.arena import Arena
from node.runtime.drive_client import SharedDrive
from node.storage_engine.message_reader import HEAD
from node.storage_engine.worker_handoff import ARENA_SHIFT
from tests.contract.drive_world import (
    DRIVE,
    LONG_S,
    SETTINGS,
    World,
    drive_world,
    fault,
    new_epoch,
    object_record,
)
from tests.fakes.waiting import until

ARENA_BYTES = 1 << 20
SHARED = replace(SETTINGS, shared=True)


class Caller(World):
    """A worker's end: the same questions over a connection and with an arena of its own."""

    def __init__(self, node: World, number: int) -> None:
        self.path = node.path
        self.node, self.number = node, number
        self.arena = Arena(ARENA_BYTES, owner=number)
        self.drive = SharedDrive(str(node.path))  # type: ignore[assignment]
        self.drive.start()

    def connect(self) -> None:
        given = self.node.drive.connect(self.number, self.arena.descriptor, ARENA_BYTES)
        assert given is not None
        self.drive.attach(given)  # type: ignore[attr-defined]


@asynccontextmanager
async def crew(path: Path, count: int = 2) -> AsyncIterator[tuple[World, list[Caller]]]:
    async with drive_world(path, settings=SHARED) as node:
        callers = [Caller(node, number) for number in range(1, count + 1)]
        for caller in callers:
            caller.connect()
        try:
            yield node, callers
        finally:
            for caller in callers:
                caller.drive.stop()
                caller.arena.close()


async def test_all_callers_meet_one_drive_with_an_arena_each(tmp_path: Path) -> None:
    async with crew(tmp_path / "d") as (node, callers):
        everybody = [node, *callers]
        ids = [os.urandom(16) for _ in everybody]
        contents = [os.urandom(3000 + number) for number in range(len(everybody))]
        staged = await asyncio.gather(
            *(each.stage(*what) for each, *what in zip(everybody, ids, contents, strict=True))
        )
        assert staged == [[drive_ops.Done()] * 3] * len(everybody)
        for reader in everybody:
            found = [
                await reader.read(each, len(data)) for each, data in zip(ids, contents, strict=True)
            ]
            assert found == contents
        commit = drive_ops.Commit(b"bucket\0key", object_record(of := new_epoch()), b"abc", 0)
        assert await callers[0].ask(commit) == drive_ops.Committed(True, of)
        for reader in everybody:
            state = await reader.ask(drive_ops.Read(b"bucket\0key"))
            assert isinstance(state, drive_ops.State) and state.highest == of


async def test_a_worker_that_ends_takes_nothing_from_the_others(tmp_path: Path) -> None:
    async with crew(tmp_path / "d") as (node, (gone, stays)):
        data_id, content = os.urandom(16), os.urandom(5000)
        await gone.stage(data_id, content)
        unfinished = os.urandom(16)
        assert await gone.ask(drive_ops.StageOpen(unfinished, b"")) == drive_ops.Done()
        assert node.file(unfinished).exists()
        gone.drive.stop()
        await node.gone(unfinished)
        assert await stays.read(data_id, len(content)) == content
        # Memory of a worker that is gone is nobody's: not even a late verb may name it.
        stray = drive_ops.ShardRead(data_id, 0, 100, gone.number << ARENA_SHIFT)

        async def refused() -> bool:
            reply = await stays.ask(stray)
            return isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.BAD_REQUEST

        async with asyncio.timeout(LONG_S):
            while not await refused():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert fault(await node.ask(drive_ops.ShardRead(data_id, 0, 100, 9 << ARENA_SHIFT)))


async def test_a_worker_is_connected_to_the_next_process_too(tmp_path: Path) -> None:
    async with crew(tmp_path / "d", 1) as (node, (worker,)):
        node.drive.on_start = worker.connect
        await node.crash()
        await until(lambda: worker.drive.running)
        await node.pass_rollback_check()
        assert isinstance(await worker.ask(drive_ops.Read(b"bucket\0key")), drive_ops.State)


async def test_a_worker_that_takes_no_answers_is_cut_off(tmp_path: Path) -> None:
    """The others wait for it for a moment, not for ever."""
    async with crew(tmp_path / "d") as (node, (hung, well)):
        data = object_record(of := new_epoch())
        shard = os.urandom(100_000)
        commit = drive_ops.Commit(b"bucket\0key", data, shard, 0)
        assert await node.ask(commit) == drive_ops.Committed(True, of)
        unread = node.drive.connect(3, hung.arena.descriptor, ARENA_BYTES)
        assert unread is not None
        read = DRIVE + drive_ops.encode(drive_ops.Read(b"bucket\0key", True))
        unread.sendall((HEAD.pack(len(read) + 4, 0) + read) * 64)
        await until(lambda: select.select([unread], [], [], 0)[0])  # the drive has begun to answer
        state = await well.ask(drive_ops.Read(b"bucket\0key"))
        assert isinstance(state, drive_ops.State) and state.highest == of
        hung.drive.attach(unread)  # it reads again
        with pytest.raises(TargetFailed):
            await hung.drive.submit(read)
        assert not hung.drive.running
        with pytest.raises(Exception, match="not running"):
            await hung.drive.submit(DRIVE + drive_ops.encode(drive_ops.Check()))


async def test_checks_of_all_callers_find_the_drive_well(tmp_path: Path) -> None:
    """A check writes and reads back: two of them at once would take each other's bytes for a fault."""
    async with crew(tmp_path / "d") as (node, callers):
        for _ in range(20):
            asked = [each.ask(drive_ops.Check()) for each in (node, *callers, node)]
            assert {type(reply) for reply in await asyncio.gather(*asked)} == {drive_ops.Usage}
