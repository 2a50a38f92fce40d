"""A drive that was replaced: it never helps to call a key absent before it has everything back."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.protocol.drive_ops import DriveFault
from node.protocol.register import Repaired
from node.runtime.mounts import may_be_taken
from tests.contract.drive_world import (
    DRIVE,
    FORMAT,
    NO_DRIVE,
    drive_world,
    fault,
    new_epoch,
    object_record,
)

HAD, NEW = b"bucket\0had", b"bucket\0new"
FORMED = FORMAT.replace(b"}", b', "state": "formed"}')
FORMING = FORMAT.replace(b"}", b', "state": "forming"}')


async def test_a_replaced_drive_is_silent_about_what_it_lacks_until_it_is_filled(
    tmp_path: Path,
) -> None:
    async with drive_world(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        written, later = new_epoch(1), new_epoch(2)
        record = object_record(written)
        for op in (
            drive_ops.Read(HAD),
            drive_ops.Fence(HAD, later),
            drive_ops.Commit(HAD, record, b"shard"),
            drive_ops.Scan("bucket"),
        ):
            assert fault(await world.ask(op)) == DriveFault.REBUILDING
        for half in (
            drive_ops.Repair(HAD, record, b"shard"),
            drive_ops.Repair(HAD, record, b"shard", highest=later),  # not by the one that fills it
        ):
            assert fault(await world.ask(half)) == DriveFault.REBUILDING
        whole = drive_ops.Repair(HAD, record, b"shard", highest=later, refill=True)
        repaired = await world.ask(whole)
        assert repaired == drive_ops.RepairDone(Repaired.ADDED)
        state = await world.ask(drive_ops.Read(HAD, True))
        assert isinstance(state, drive_ops.State) and state.entries[0].shard == b"shard"
        assert state.highest == later, "what the lost drive may have promised"

        await world.crash()  # what it lacks is not forgotten with the process
        usage = await world.ask(drive_ops.Check())
        assert isinstance(usage, drive_ops.Usage) and usage.rebuilding
        assert fault(await world.ask(drive_ops.Read(NEW))) == DriveFault.REBUILDING

        assert await world.ask(drive_ops.Filled()) == drive_ops.Done()
        await world.crash()
        state = await world.ask(drive_ops.Read(NEW))
        assert isinstance(state, drive_ops.State) and state.highest == ep.ZERO and not state.entries
        committed = await world.ask(drive_ops.Commit(NEW, object_record(later), b"shard"))
        assert isinstance(committed, drive_ops.Committed) and committed.accepted


@pytest.mark.parametrize("written", [FORMING, FORMAT])
async def test_a_drive_of_a_new_cluster_has_missed_nothing(tmp_path: Path, written: bytes) -> None:
    async with drive_world(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(written), NO_DRIVE) == drive_ops.Done()
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        assert isinstance(await world.ask(drive_ops.Read(NEW)), drive_ops.State)
        await world.crash()
        assert isinstance(await world.ask(drive_ops.Read(NEW)), drive_ops.State)


async def test_promises_without_a_version_and_the_floor_come_back_too(tmp_path: Path) -> None:
    async with drive_world(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        low, middle, high = new_epoch(1), new_epoch(5), new_epoch(9)
        assert await world.ask(drive_ops.Promise(HAD, high)) == drive_ops.Done()
        assert fault(await world.ask(drive_ops.Read(HAD))) == DriveFault.REBUILDING, (
            "until it is filled"
        )
        assert await world.ask(drive_ops.Filled(middle)) == drive_ops.Done()
        await world.crash()
        for key, highest in ((HAD, high), (NEW, middle)):
            state = await world.ask(drive_ops.Read(key))
            assert (
                isinstance(state, drive_ops.State)
                and state.highest == highest
                and not state.entries
            )
            refused = await world.ask(drive_ops.Commit(key, object_record(new_epoch(2), low), b"s"))
            assert isinstance(refused, drive_ops.Committed)
            assert not refused.accepted and refused.highest == highest
        page = await world.ask(drive_ops.Entries(epochs=True))
        assert isinstance(page, drive_ops.RawPage)
        assert [(e.key, e.highest, e.newest) for e in page.entries] == [(HAD, high, b"")]
        page = await world.ask(drive_ops.Entries())
        assert isinstance(page, drive_ops.RawPage) and not page.entries
        assert await world.ask(drive_ops.Promise(NEW, high)) == drive_ops.Done()
        state = await world.ask(drive_ops.Read(NEW))
        assert isinstance(state, drive_ops.State) and state.highest == middle, (
            "it knows by itself now"
        )


async def test_commits_of_an_older_view_are_refused_for_good(tmp_path: Path) -> None:
    async with drive_world(tmp_path) as world:
        assert await world.ask(drive_ops.BucketFence("old", 7)) == drive_ops.Done()
        adopted = await world.ask(drive_ops.Adopt(2))
        assert adopted == drive_ops.Promised(ep.ZERO, (("old", 7),))
        record = object_record(new_epoch(1))
        await world.crash()
        for view in (0, 1):
            late = drive_ops.Commit(NEW, record, b"shard", view)
            assert fault(await world.ask(late)) == DriveFault.OLD_VIEW
        assert isinstance(await world.ask(drive_ops.Adopt(1)), drive_ops.Promised), "never falls"
        assert fault(await world.ask(drive_ops.Commit(NEW, record, b"s", 1))) == DriveFault.OLD_VIEW
        taken = await world.ask(drive_ops.Commit(NEW, record, b"shard", 2))
        assert isinstance(taken, drive_ops.Committed) and taken.accepted


async def test_a_catalog_that_lost_its_rows_is_refused_until_it_is_retired(tmp_path: Path) -> None:
    from node.storage_engine.catalog.engine import Engine

    async with drive_world(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        refused = await world.ask(drive_ops.Retire(), NO_DRIVE)
        assert isinstance(refused, drive_ops.Failed) and "can be opened" in refused.detail
        shutil.rmtree(tmp_path / "catalog")
        Engine(str(tmp_path / "catalog")).close()  # an empty one, as a lost manifest may leave
        await world.crash()
        for _ in range(2):  # each check tries to open it again
            failed = await world.ask(drive_ops.Check())
            assert isinstance(failed, drive_ops.Failed) and failed.fault == DriveFault.CORRUPT
            assert "holdfast drive rebuild" in failed.detail
        assert not may_be_taken(str(tmp_path))
        assert await world.ask(drive_ops.Retire(), NO_DRIVE) == drive_ops.Done()
        assert (tmp_path / "retired" / "format.json").read_bytes() == FORMED
        assert await world.ask(drive_ops.FormatRead(), NO_DRIVE) == drive_ops.Blob(b"")
        assert may_be_taken(str(tmp_path)), "also where its node ends now"
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        assert not may_be_taken(str(tmp_path))
        assert fault(await world.ask(drive_ops.Read(HAD))) == DriveFault.REBUILDING


async def test_a_new_drive_in_an_emptied_directory_takes_the_place_of_the_open_one(
    tmp_path: Path,
) -> None:
    """Its process may not have noticed yet that the files of the old one are gone."""
    other = bytes(reversed(DRIVE))
    async with drive_world(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(FORMED), NO_DRIVE) == drive_ops.Done()
        for child in list(tmp_path.iterdir()):  # noqa: ASYNC240
            shutil.rmtree(child) if child.is_dir() else child.unlink()
        fresh = FORMED.replace(DRIVE.hex().encode(), other.hex().encode())
        assert fresh != FORMED
        assert await world.ask(drive_ops.FormatWrite(fresh), NO_DRIVE) == drive_ops.Done()
        usage = await world.ask(drive_ops.Check(), other)
        assert isinstance(usage, drive_ops.Usage) and usage.rebuilding
        assert fault(await world.ask(drive_ops.Check())) == DriveFault.WRONG_DRIVE
        await world.crash()
        assert isinstance(await world.ask(drive_ops.Check(), other), drive_ops.Usage)
