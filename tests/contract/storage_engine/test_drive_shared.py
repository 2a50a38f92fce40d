"""Tests a drive process that a node's main process and its workers use concurrently."""

from __future__ import annotations

import asyncio
import os
import select
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from node.base.errors import TargetFailed
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.runtime.drive_client import WorkerDriveClient
from node.runtime.system.arena import Arena
from node.storage_engine.message_reader import HEAD
from node.storage_engine.reply_sender import MAX_UNSENT_BYTES
from node.storage_engine.worker_handoff import ARENA_SHIFT
from tests.contract.drive_harness import (
    DRIVE,
    LONG_S,
    SETTINGS,
    DriveHarness,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
)
from tests.contract.storage_engine.slotted_drive import PASS, TOP, build_layout, slot_id
from tests.fakes.waiting import until

ARENA_BYTES = 1 << 20
SHARED = replace(SETTINGS, shared=True)


class Caller(DriveHarness):
    """A worker's client for the drive, with its own connection and arena."""

    def __init__(self, node: DriveHarness, number: int) -> None:
        self.path = node.path
        self.node, self.number = node, number
        self.arena = Arena(ARENA_BYTES, owner=number)
        self.drive = WorkerDriveClient(str(node.path))  # type: ignore[assignment]
        self.drive.start()

    def connect(self) -> None:
        given = self.node.drive.create_worker_connection(
            self.number, self.arena.descriptor, ARENA_BYTES
        )
        assert given is not None
        self.drive.replace_connection(given)  # type: ignore[attr-defined]


@asynccontextmanager
async def shared_drive(
    path: Path, count: int = 2
) -> AsyncIterator[tuple[DriveHarness, list[Caller]]]:
    async with running_drive(path, settings=SHARED) as node:
        callers = [Caller(node, number) for number in range(1, count + 1)]
        for caller in callers:
            caller.connect()
        try:
            yield node, callers
        finally:
            for caller in callers:
                caller.drive.stop()
                caller.arena.close()


async def test_callers_share_one_drive_with_separate_arenas(tmp_path: Path) -> None:
    async with shared_drive(tmp_path / "d") as (node, callers):
        all_callers = [node, *callers]
        ids = [os.urandom(16) for _ in all_callers]
        contents = [os.urandom(3000 + number) for number in range(len(all_callers))]
        staged = await asyncio.gather(
            *(each.stage(*what) for each, *what in zip(all_callers, ids, contents, strict=True))
        )
        assert staged == [[drive_ops.Done()] * 3] * len(all_callers)
        for reader in all_callers:
            found = [
                await reader.read(each, len(data)) for each, data in zip(ids, contents, strict=True)
            ]
            assert found == contents
        commit = drive_ops.Commit(b"bucket\0key", object_record(of := new_epoch()), b"abc", 0)
        assert await callers[0].ask(commit) == drive_ops.CommitVote(True, of)
        for reader in all_callers:
            state = await reader.ask(drive_ops.Read(b"bucket\0key"))
            assert isinstance(state, drive_ops.KeyState) and state.highest == of


async def test_worker_exit_does_not_affect_other_callers(tmp_path: Path) -> None:
    async with shared_drive(tmp_path / "d") as (node, (gone, stays)):
        data_id, content = os.urandom(16), os.urandom(5000)
        await gone.stage(data_id, content)
        unfinished = os.urandom(16)
        assert await gone.ask(drive_ops.StageOpen(unfinished, b"")) == drive_ops.Done()
        assert node.file(unfinished).exists()
        gone.drive.stop()
        await node.wait_unlinked(unfinished)
        assert await stays.read(data_id, len(content)) == content
        # The arena of an exited worker is invalid, even for a late operation.
        stray = drive_ops.ShardRead(data_id, 0, 100, gone.number << ARENA_SHIFT)

        async def refused() -> bool:
            reply = await stays.ask(stray)
            return isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.BAD_REQUEST

        async with asyncio.timeout(LONG_S):
            while not await refused():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert fault_code(await node.ask(drive_ops.ShardRead(data_id, 0, 100, 9 << ARENA_SHIFT)))


async def test_worker_reconnects_after_a_drive_restart(tmp_path: Path) -> None:
    async with shared_drive(tmp_path / "d", 1) as (node, (worker,)):
        node.drive.on_start = worker.connect
        await node.crash()
        await until(lambda: worker.drive.is_running)
        await node.pass_rollback_check()
        assert isinstance(await worker.ask(drive_ops.Read(b"bucket\0key")), drive_ops.KeyState)


async def test_worker_that_reads_no_responses_is_disconnected(tmp_path: Path) -> None:
    """The other callers do not wait for it."""
    async with shared_drive(tmp_path / "d") as (node, (hung, well)):
        data = object_record(of := new_epoch())
        shard = os.urandom(100_000)
        commit = drive_ops.Commit(b"bucket\0key", data, shard, 0)
        assert await node.ask(commit) == drive_ops.CommitVote(True, of)
        unread = node.drive.create_worker_connection(3, hung.arena.descriptor, ARENA_BYTES)
        assert unread is not None
        read = DRIVE + drive_ops.encode(drive_ops.Read(b"bucket\0key", True))
        count = 2 * MAX_UNSENT_BYTES // len(shard)
        hangup = select.poll()
        hangup.register(unread, select.POLLHUP)
        with suppress(ConnectionError):
            for _ in range(count // 64):
                unread.sendall((HEAD.pack(len(read) + 4, 0) + read) * 64)
                await well.ask(drive_ops.Read(b"bucket\0key"))
        await until(lambda: hangup.poll(0))
        state = await well.ask(drive_ops.Read(b"bucket\0key"))
        assert isinstance(state, drive_ops.KeyState) and state.highest == of
        hung.drive.replace_connection(unread)  # the worker resumes reading
        with pytest.raises(TargetFailed):
            await hung.drive.submit(read)
        assert not hung.drive.is_running
        with pytest.raises(Exception, match="not running"):
            await hung.drive.submit(DRIVE + drive_ops.encode(drive_ops.HealthCheck()))


async def test_worker_that_reads_late_gets_every_response(tmp_path: Path) -> None:
    async with shared_drive(tmp_path / "d") as (node, (starved, well)):
        shard = os.urandom(100_000)
        await node.ask(drive_ops.Commit(b"bucket\0key", object_record(new_epoch()), shard, 0))
        late = node.drive.create_worker_connection(3, starved.arena.descriptor, ARENA_BYTES)
        assert late is not None
        read = DRIVE + drive_ops.encode(drive_ops.Read(b"bucket\0key", True))
        late.sendall(b"".join(HEAD.pack(len(read) + 4, call) + read for call in range(64)))
        await until(lambda: select.select([late], [], [], 0)[0])  # the drive is responding
        assert isinstance(await well.ask(drive_ops.Read(b"bucket\0key")), drive_ops.KeyState)
        late.settimeout(LONG_S)
        with late, late.makefile("rb") as replies:
            for _ in range(64):
                length, _call = HEAD.unpack(replies.read(HEAD.size))
                assert shard in replies.read(length - 4)


async def test_concurrent_health_checks_all_pass(tmp_path: Path) -> None:
    """A check writes and reads back, so two overlapping checks could mistake each other's data for a fault."""
    async with shared_drive(tmp_path / "d") as (node, callers):
        for _ in range(20):
            asked = [each.ask(drive_ops.HealthCheck()) for each in (node, *callers, node)]
            assert {type(reply) for reply in await asyncio.gather(*asked)} == {
                drive_ops.DriveHealthReport
            }


async def test_worker_uploads_to_new_slots_and_its_exit_drops_the_files(tmp_path: Path) -> None:
    async with shared_drive(tmp_path, 1) as (node, (worker,)):
        await node.ask(drive_ops.FormatWrite(build_layout(1, [TOP, 1, 2])))
        write = drive_ops.StageWrite(bytes(16), 0, worker.number << ARENA_SHIFT, 9)
        for slot in (slot_id(1), slot_id(2)):
            await node.ask(PASS, slot)
            for op in (drive_ops.StageOpen(bytes(16), b""), write):
                assert await worker.ask(op, slot) == drive_ops.Done()
        files = list(node.path.glob("slots/*/shards/*/*"))
        assert len(files) == 2
        worker.drive.stop()
        await until(lambda: not any(file.exists() for file in files))
