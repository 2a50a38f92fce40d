"""Converts a drive that the drive process of each released commit wrote, and checks when that release can open it."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.runtime import drive_client
from tests.contract.drive_harness import (
    LONG_S,
    DriveHarness,
    new_epoch,
    object_record,
    running_drive,
)
from tests.fakes.waiting import until

from .release import BUILDS_OF_0_1, unpack_release


@asynccontextmanager
async def open_drive(
    path: Path, program: Path | None = None, *, is_new: bool = False
) -> AsyncIterator[DriveHarness]:
    """Runs the drive process of an unpacked release, or of this checkout."""
    with pytest.MonkeyPatch.context() as patch:
        if program is not None:
            environment = {"PYTHONPATH": str(program)}
            patch.setattr(drive_client, "_minimal_environment", lambda: environment)
        async with running_drive(path, formatted=is_new) as drive:
            await drive.pass_rollback_check()
            yield drive


async def write_shards(drive: DriveHarness, shards: dict[bytes, bytes], prefix: str) -> None:
    """Stores shards of all inline sizes, and leaves every tenth in doubt."""
    rng = random.Random(prefix)
    for number in range(140):
        key, epoch = f"bucket\0{prefix}{number}".encode(), new_epoch()
        shards[key] = rng.randbytes(rng.choice((500, 3000, 20_000, 128 * 1024)))
        vote = await drive.ask(drive_ops.Commit(key, object_record(epoch, ep.ZERO), shards[key]))
        assert isinstance(vote, drive_ops.CommitVote) and vote.accepted, vote
        if number % 10:
            await drive.ask(drive_ops.MarkCommitted(key, epoch))


async def check_shards(drive: DriveHarness, shards: dict[bytes, bytes]) -> None:
    states = await drive.call_group(*(drive_ops.Read(key, True) for key in shards))
    for shard, state in zip(shards.values(), states, strict=True):
        assert isinstance(state, drive_ops.KeyState), state
        assert [bytes(entry.shard) for entry in state.entries] == [shard]


@pytest.mark.ci_cases("ebd8a24")
@pytest.mark.parametrize("commit", BUILDS_OF_0_1)
async def test_drive_of_a_release_converts_across_a_crash(commit: str, tmp_path: Path) -> None:
    released, path = unpack_release(commit), tmp_path / "drive"
    shards: dict[bytes, bytes] = {}
    async with open_drive(path, released, is_new=True) as drive:
        await write_shards(drive, shards, "old")
    async with open_drive(path) as drive:
        await write_shards(drive, shards, "new")
    async with open_drive(path, released) as drive:
        await check_shards(drive, shards)

    async with open_drive(path) as drive, asyncio.timeout(LONG_S):
        assert await drive.ask(drive_ops.EnableSegments()) == drive_ops.Done()
        await drive.ask(drive_ops.HealthCheck())
        await until((path / "segments").exists)
        await drive.crash()
        while True:
            report = await drive.ask(drive_ops.HealthCheck())
            assert isinstance(report, drive_ops.DriveHealthReport) and report.uses_segments
            await check_shards(drive, shards)
            if not report.unconverted_bytes:
                break
    stored = b"".join(file.read_bytes() for file in (path / "segments").iterdir())
    assert all(shard[:64] in stored for shard in shards.values() if len(shard) > 2048)

    async with open_drive(path, released) as drive:
        refusal = await drive.ask(drive_ops.HealthCheck())
        assert isinstance(refusal, drive_ops.Failed) and "format" in refusal.detail, refusal
    async with open_drive(path) as drive:
        await check_shards(drive, shards)
