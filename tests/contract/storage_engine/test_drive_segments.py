"""Tests segments with the real threads, file system and RocksDB. tests/crash covers power failures and damage."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.runtime.drive_client import DriveProcessOptions
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError
from tests.contract.drive_harness import (
    LONG_S,
    NO_RESERVE,
    DriveHarness,
    new_epoch,
    object_record,
    running_drive,
    tombstone,
)

SHARD_BYTES = 100_000


class Objects:
    def __init__(self, drive: DriveHarness) -> None:
        self._drive = drive
        self._rng = random.Random(1)
        self._written = 0
        self.stored: dict[bytes, tuple[bytes, bytes]] = {}  # epoch and shard, by key

    async def write(self, number: int, size: int = SHARD_BYTES) -> None:
        """Writes or, with a `size` of 0, deletes a key."""
        self._written += 1
        key, epoch = b"bucket\0%d" % number, new_epoch(self._written)
        base, shard = self.stored.get(key, (ep.ZERO,))[0], self._rng.randbytes(size)
        record = object_record(epoch, base) if size else tombstone(epoch, base)
        vote = await self._drive.ask(drive_ops.Commit(key, record, shard))
        assert vote == drive_ops.CommitVote(True, epoch)
        self.stored[key] = (epoch, shard)
        await self._drive.ask(drive_ops.MarkCommitted(key, epoch))

    async def check(self) -> None:
        for key, (epoch, shard) in self.stored.items():
            state = await self._drive.ask(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.KeyState)
            assert (state.entries[-1].epoch, bytes(state.entries[-1].shard)) == (epoch, shard)

    async def wait_for_usage(self, is_reached: Callable[[int], bool]) -> None:
        """Sends health checks until the blocks of the segment files, in bytes, satisfy the condition."""
        async with asyncio.timeout(LONG_S):
            while True:
                await self._drive.ask(drive_ops.HealthCheck())
                try:
                    files = [os.stat(file) for file in (self._drive.path / "segments").iterdir()]
                except FileNotFoundError:
                    continue
                if is_reached(512 * sum(file.st_blocks for file in files)):
                    return
                await asyncio.sleep(0.05)


@pytest.mark.parametrize("relaxed", [False, True])
async def test_deleted_shards_are_freed_and_the_others_survive_a_kill(
    relaxed: bool, tmp_path: Path
) -> None:
    settings = DriveProcessOptions(reserve=NO_RESERVE, relaxed=relaxed)
    async with running_drive(tmp_path, settings=settings) as drive:
        await drive.ask(drive_ops.EnableSegments())
        objects = Objects(drive)
        await asyncio.gather(*map(objects.write, range(100)))
        await asyncio.gather(*(objects.write(number, 0) for number in range(5, 100, 10)))
        await objects.wait_for_usage(lambda used: used < 91 * SHARD_BYTES)
        await objects.check()
        await drive.crash()
        await asyncio.gather(*(objects.write(number, 0) for number in range(70)))
        await objects.wait_for_usage(lambda used: used < 28 * SHARD_BYTES)
        await drive.crash()
        await objects.check()


def test_segments_are_retired_with_the_rest_and_are_foreign_without_format_json(
    tmp_path: Path,
) -> None:
    (tmp_path / "segments").mkdir()
    assert folder_files.read_format(str(tmp_path)) == b""
    (tmp_path / "segments/0000000000").write_bytes(b"shards")
    with pytest.raises(DriveError, match="found segments"):
        folder_files.read_format(str(tmp_path))
    folder_files.move_drive_data_aside(str(tmp_path))
    assert folder_files.read_format(str(tmp_path)) == b""
    assert (tmp_path / "retired/segments/0000000000").read_bytes() == b"shards"
