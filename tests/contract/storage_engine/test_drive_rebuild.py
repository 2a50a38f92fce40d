"""Tests that a replaced drive never reports a key as absent until its rebuild is complete."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import RepairOutcome
from node.runtime.system.mounts import may_auto_format_drive
from tests.contract.drive_harness import (
    DRIVE,
    FORMAT,
    NO_DRIVE,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
)

HAD, NEW = b"bucket\0had", b"bucket\0new"
FORMED = FORMAT.replace(b"}", b', "state": "formed"}')
FORMING = FORMAT.replace(b"}", b', "state": "forming"}')


async def test_rebuilding_drive_rejects_requests_for_missing_keys(
    tmp_path: Path,
) -> None:
    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        written, later = new_epoch(1), new_epoch(2)
        record = object_record(written)
        for op in (
            drive_ops.Read(HAD),
            drive_ops.Fence(HAD, later),
            drive_ops.Commit(HAD, record, b"shard"),
            drive_ops.Scan("bucket"),
            drive_ops.ReadRepairPage(),
        ):
            assert fault_code(await world.ask(op)) == DriveFault.REBUILDING
        for half in (
            drive_ops.Repair(HAD, record, b"shard"),
            drive_ops.Repair(HAD, record, b"shard", highest=later),  # not sent by the rebuild job
        ):
            assert fault_code(await world.ask(half)) == DriveFault.REBUILDING
        whole = drive_ops.Repair(HAD, record, b"shard", highest=later, refill=True)
        repaired = await world.ask(whole)
        assert repaired == drive_ops.RepairDone(RepairOutcome.ADDED)
        state = await world.ask(drive_ops.Read(HAD, True))
        assert isinstance(state, drive_ops.KeyState) and state.entries[0].shard == b"shard"
        assert state.highest == later, "what the lost drive may have promised"

        await world.crash()  # the rebuild state survives a restart
        usage = await world.ask(drive_ops.HealthCheck())
        assert isinstance(usage, drive_ops.DriveHealthReport) and usage.rebuilding
        assert fault_code(await world.ask(drive_ops.Read(NEW))) == DriveFault.REBUILDING

        assert await world.ask(drive_ops.FinishRebuild()) == drive_ops.Done()
        await world.crash()
        state = await world.ask(drive_ops.Read(NEW))
        assert (
            isinstance(state, drive_ops.KeyState) and state.highest == ep.ZERO and not state.entries
        )
        committed = await world.ask(drive_ops.Commit(NEW, object_record(later), b"shard"))
        assert isinstance(committed, drive_ops.CommitVote) and committed.accepted


async def test_checkpoint_survives_a_crash_and_must_be_loaded_after_it(tmp_path: Path) -> None:
    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        load, finish = drive_ops.LoadRebuildCheckpoint(), drive_ops.FinishRebuild(checkpointed=True)
        save = drive_ops.SaveRebuildCheckpoint(
            drive_ops.RebuildCheckpoint(NEW, False, (HAD,), new_epoch(1), 7)
        )
        assert await world.ask(load) == drive_ops.RebuildCheckpoint()
        assert await world.ask(save) == drive_ops.Done()
        await world.crash()
        for op in (save, finish):
            assert fault_code(await world.ask(op)) == DriveFault.NOT_FOUND
        assert await world.ask(load) == save.checkpoint
        assert await world.ask(finish) == drive_ops.Done()
        assert await world.ask(load) == drive_ops.RebuildCheckpoint()


@pytest.mark.parametrize("written", [FORMING, FORMAT])
async def test_drive_of_a_new_cluster_needs_no_rebuild(tmp_path: Path, written: bytes) -> None:
    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(written), NO_DRIVE) == drive_ops.Done()
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        assert isinstance(await world.ask(drive_ops.Read(NEW)), drive_ops.KeyState)
        await world.crash()
        assert isinstance(await world.ask(drive_ops.Read(NEW)), drive_ops.KeyState)


async def test_rebuild_restores_promises_and_the_floor(tmp_path: Path) -> None:
    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        low, middle, high = new_epoch(1), new_epoch(5), new_epoch(9)
        assert await world.ask(drive_ops.RestoreFence(HAD, high)) == drive_ops.Done()
        assert fault_code(await world.ask(drive_ops.Read(HAD))) == DriveFault.REBUILDING, (
            "until it is filled"
        )
        assert await world.ask(drive_ops.FinishRebuild(middle)) == drive_ops.Done()
        await world.crash()
        for key, highest in ((HAD, high), (NEW, middle)):
            state = await world.ask(drive_ops.Read(key))
            assert (
                isinstance(state, drive_ops.KeyState)
                and state.highest == highest
                and not state.entries
            )
            refused = await world.ask(drive_ops.Commit(key, object_record(new_epoch(2), low), b"s"))
            assert isinstance(refused, drive_ops.CommitVote)
            assert not refused.accepted and refused.highest == highest
        page = await world.ask(drive_ops.ListEntries(epochs=True))
        assert isinstance(page, drive_ops.CatalogPage)
        assert [(e.key, e.highest, e.newest) for e in page.entries] == [(HAD, high, b"")]
        page = await world.ask(drive_ops.ListEntries())
        assert isinstance(page, drive_ops.CatalogPage) and not page.entries
        assert await world.ask(drive_ops.RestoreFence(NEW, high)) == drive_ops.Done()
        state = await world.ask(drive_ops.Read(NEW))
        assert isinstance(state, drive_ops.KeyState) and state.highest == middle, (
            "promises are ignored after the rebuild"
        )


async def test_commits_of_an_older_view_are_rejected_across_restarts(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        assert await world.ask(drive_ops.BucketFence("old", 7)) == drive_ops.Done()
        adopted = await world.ask(drive_ops.AdoptView(2))
        assert (adopted.floor, adopted.generations, adopted.more) == (ep.ZERO, (("old", 7),), False)
        record = object_record(new_epoch(1))
        await world.crash()
        for view in (0, 1):
            late = drive_ops.Commit(NEW, record, b"shard", view)
            assert fault_code(await world.ask(late)) == DriveFault.OLD_VIEW
        assert isinstance(await world.ask(drive_ops.AdoptView(1)), drive_ops.FenceState), (
            "never falls"
        )
        assert (
            fault_code(await world.ask(drive_ops.Commit(NEW, record, b"s", 1)))
            == DriveFault.OLD_VIEW
        )
        taken = await world.ask(drive_ops.Commit(NEW, record, b"shard", 2))
        assert isinstance(taken, drive_ops.CommitVote) and taken.accepted


async def test_a_catalog_that_lost_its_rows_is_refused_until_it_is_retired(tmp_path: Path) -> None:
    from node.storage_engine.catalog.rocksdb import RocksDatabase

    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        refused = await world.ask(drive_ops.RetireContents(), NO_DRIVE)
        assert isinstance(refused, drive_ops.Failed) and "can be opened" in refused.detail
        shutil.rmtree(tmp_path / "catalog")
        RocksDatabase(str(tmp_path / "catalog")).close()  # empty, as after a lost manifest
        await world.crash()
        for _ in range(2):  # each check tries to reopen it
            failed = await world.ask(drive_ops.HealthCheck())
            assert isinstance(failed, drive_ops.Failed) and failed.fault == DriveFault.CORRUPT
            assert "holdfast drive rebuild" in failed.detail
        assert not may_auto_format_drive(str(tmp_path))
        assert await world.ask(drive_ops.RetireContents(), NO_DRIVE) == drive_ops.Done()
        assert (tmp_path / "retired" / "format.json").read_bytes() == FORMED
        assert await world.ask(drive_ops.FormatRead(), NO_DRIVE) == drive_ops.FileContents(b"")
        assert may_auto_format_drive(str(tmp_path)), "also where its node ends now"
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        assert not may_auto_format_drive(str(tmp_path))
        assert fault_code(await world.ask(drive_ops.Read(HAD))) == DriveFault.REBUILDING


async def test_formatting_an_emptied_directory_replaces_the_open_drive(
    tmp_path: Path,
) -> None:
    """The process may not have noticed yet that the old drive's files are gone."""
    other = bytes(reversed(DRIVE))
    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        for child in list(tmp_path.iterdir()):  # noqa: ASYNC240
            shutil.rmtree(child) if child.is_dir() else child.unlink()
        fresh = FORMED.replace(DRIVE.hex().encode(), other.hex().encode())
        assert fresh != FORMED
        assert await world.ask(drive_ops.FormatWrite(fresh), NO_DRIVE) == drive_ops.Done()
        usage = await world.ask(drive_ops.HealthCheck(), other)
        assert isinstance(usage, drive_ops.DriveHealthReport) and usage.rebuilding
        assert fault_code(await world.ask(drive_ops.HealthCheck())) == DriveFault.WRONG_DRIVE
        await world.crash()
        assert isinstance(
            await world.ask(drive_ops.HealthCheck(), other), drive_ops.DriveHealthReport
        )
