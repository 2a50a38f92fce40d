"""Tests a real drive process whose drive gets a slot, loses it and is emptied."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.epoch import ZERO
from node.base.protocol.unverified_slots import DeleteVerified
from tests.contract.drive_harness import (
    DRIVE,
    NO_DRIVE,
    DriveHarness,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
)
from tests.contract.storage_engine.slotted_drive import TOP, build_layout
from tests.fakes.waiting import until
from tests.open_files import read_open_files

NEXT, KEY = b"n" * 16, b"bucket\0key"


def build_format(
    drive: bytes, revision: int = 0, *, in_set: bytes = b"", replaces: bytes | None = None
) -> bytes:
    data = build_layout(revision, [TOP] if in_set else [], no_parity=[TOP], drive=in_set or drive)
    candidate = {} if replaces is None else {"replaces": replaces.hex(), "drives": []}
    return json.dumps(json.loads(data) | {"drive_id": drive.hex()} | candidate).encode()


async def reset(world: DriveHarness, old: bytes, data: bytes) -> drive_ops.Reply:
    return await world.ask(drive_ops.ResetContents(old, data), NO_DRIVE)


def holds_deleted_files(world: DriveHarness) -> bool:
    links = read_open_files(world.drive.pid).values()
    return bool(os.listdir(world.path / "discarded")) or any(
        "/discarded/" in each for each in links
    )


async def test_drive_is_reused_many_times_and_frees_its_space(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        kept = [tmp_path / name for name in ("holdfast.env", "votes")]
        for file in kept:
            file.write_text("kept")
        old = DRIVE
        for revision in (3, 6, 9):
            new = bytes([revision]) * 16
            candidate = build_format(new, revision, replaces=b"")
            assert await reset(world, old, candidate) == drive_ops.Done()
            assert fault_code(await world.ask(drive_ops.Read(KEY), new)) == DriveFault.WRONG_DRIVE
            assert not (tmp_path / "journal").exists()
            for op in (
                drive_ops.EnableSegments(),
                drive_ops.FormatWrite(build_format(new, revision + 1, in_set=new)),
                drive_ops.FinishRebuild(ZERO),
            ):
                assert await world.ask(op, new) == drive_ops.Done()
            commit = drive_ops.Commit(KEY, object_record(new_epoch(), size=9000), bytes(9000))
            vote = await world.ask(commit, new)
            assert isinstance(vote, drive_ops.CommitVote) and vote.accepted
            await until(lambda: set(os.listdir(tmp_path / "journal")) > {"format.copy"})
            report = await world.ask(drive_ops.HealthCheck(), new)
            assert isinstance(report, drive_ops.DriveHealthReport) and not report.journal_problem
            await world.ask(drive_ops.FormatWrite(build_format(new, revision + 2)), new)
            (kept_slot,) = world.path.glob("unverified/slot-*")
            assert await world.ask(DeleteVerified(kept_slot.name), NO_DRIVE) == drive_ops.Done()
            await until(lambda: not holds_deleted_files(world))
            old = new
        assert world.drive.starts == 1 and all(file.read_text() == "kept" for file in kept)


async def test_reset_keeps_the_data_of_a_drive_without_slots(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        await world.stage(b"d" * 16, b"data")
        await world.ask(drive_ops.Commit(KEY, object_record(new_epoch()), b"abc"))
        with_slot = build_format(NEXT, in_set=DRIVE, replaces=DRIVE)
        assert fault_code(await reset(world, DRIVE, with_slot)) == DriveFault.BAD_REQUEST
        added = build_format(NEXT, replaces=b"")
        assert fault_code(await reset(world, b"x" * 16, added)) == DriveFault.WRONG_DRIVE
        async with running_drive(tmp_path, formatted=False) as second:
            assert fault_code(await reset(second, DRIVE, added)) == DriveFault.IO
        assert await reset(world, DRIVE, added) == drive_ops.Done()
        assert fault_code(await reset(world, DRIVE, added)) == DriveFault.WRONG_DRIVE
        assert [f.read_bytes() for f in world.path.glob("unverified/*/shards/*/*")] == [b"data"]


@pytest.mark.parametrize("has_new_format", [False, True])
async def test_interrupted_reset_is_completed(tmp_path: Path, has_new_format: bool) -> None:
    candidate = build_format(NEXT, replaces=DRIVE)
    async with running_drive(tmp_path):
        (tmp_path / "discarded").mkdir()
    shutil.move(tmp_path / "catalog", tmp_path / "discarded")
    (tmp_path / "format.json").write_bytes(candidate if has_new_format else build_format(DRIVE))
    async with running_drive(tmp_path, formatted=False) as world:
        assert has_new_format or await reset(world, DRIVE, candidate) == drive_ops.Done()
        report = await world.ask(drive_ops.HealthCheck(), NEXT)
        assert isinstance(report, drive_ops.DriveHealthReport) and report.rebuilding
        await until(lambda: not holds_deleted_files(world))
