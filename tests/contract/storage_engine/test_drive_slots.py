"""A drive serves exactly the slots that its format.json lists, and deletes only those that were dropped."""

from __future__ import annotations

import random
import shutil
import threading
from itertools import product
from pathlib import Path

import pytest

from node.base.config.drive_reserve import DriveReserve
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.members import MemberState
from node.storage_engine import folder_files
from node.storage_engine.catalog.rocksdb import CatalogLockedError, RocksDatabase
from node.storage_engine.drive_opening import hold_directory_lock
from node.storage_engine.errors import DriveError
from node.storage_engine.server import MAX_DEFERRED_CALLS
from tests.contract.drive_harness import LONG_S, new_epoch, object_record, running_drive
from tests.contract.storage_engine.damaged_drive import IN_FILE, build_shard_file
from tests.contract.storage_engine.slotted_drive import (
    PASS,
    TOP,
    SlottedDrive,
    build_layout,
    prepare,
    slot_id,
)

READ = drive_ops.Read(b"bucket\0key")
DONE = drive_ops.Done()


class Pause:
    """Blocks the calls of a function until the end of a `with` block."""

    def __init__(self, owner: object, name: str) -> None:
        self.reached, self._resumed = threading.Event(), threading.Event()
        self._patch, self._function = pytest.MonkeyPatch(), getattr(owner, name)
        self._patch.setattr(owner, name, self)

    def __call__(self, *arguments: object) -> object:
        self.reached.set()
        assert self._resumed.wait(2 * LONG_S)
        return self._function(*arguments)

    def __enter__(self) -> threading.Event:
        return self.reached

    def __exit__(self, *_: object) -> None:
        self._patch.undo()
        self._resumed.set()


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 9))]
)
def test_slots_follow_random_layouts(tmp_path: Path, seed: int) -> None:
    rng, serving, superseded = random.Random(seed), {TOP}, set()
    drive = prepare(tmp_path, [TOP])
    for revisions in (range(2, 6), range(6, 10)):
        with SlottedDrive(tmp_path, drive.written) as drive:
            for revision in revisions:
                leaving = {each for each in serving if rng.random() < 0.3}
                superseded = {each for each in superseded | leaving if rng.random() < 0.6}
                serving = serving - leaving | {revision}
                drive.apply(revision, serving, superseded=superseded)
                drive.fill([revision])
                drive.verify(serving)
                assert set(dict(drive.check().slots)) == set(map(slot_id, serving))
                for index in set(range(10)) - serving:
                    assert drive.at(index).ask(READ).fault == DriveFault.WRONG_DRIVE
                    assert any(drive.folder(index).glob("shards/*/*")) == (index in superseded)


def test_new_slot_waits_for_its_rollback_check_and_rebuild_on_a_full_drive(tmp_path: Path) -> None:
    everything = DriveReserve(fraction=1.0, size_bytes=0, max_fraction=1.0)
    with SlottedDrive(tmp_path, reserve=everything) as drive:
        drive.apply(1, [TOP])
        assert not drive.check().slots
        drive.apply(2, [TOP, 1])
        new = dict((report := drive.check()).slots)[slot_id(1)]
        assert report.rollback_checked and not new.rollback_checked
        assert new.rebuilding and new.uses_segments and not new.unconverted_bytes
        assert drive.at(1).ask(drive_ops.FinishRebuild()).fault == DriveFault.REBUILDING


def test_creation_without_space_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise DriveError(DriveFault.NO_SPACE)

    with prepare(tmp_path, [TOP]) as drive:
        with monkeypatch.context() as patch:
            patch.setattr(folder_files, "create_slot_folder", refuse)
            drive.apply(2, [TOP, 1])
            drive.verify([TOP])
            drive.apply(3, [1])
            assert not any(tmp_path.glob("shards/*/*")), "a drop must not wait for the creation"
            assert drive.at(1).ask(READ).fault == DriveFault.WRONG_DRIVE
        drive.check()
        drive.fill([1])


def test_dropped_top_slot_keeps_the_files_of_the_drive(tmp_path: Path) -> None:
    with prepare(tmp_path, [TOP, 1], no_parity=[TOP]) as drive:
        (tmp_path / "quarantine" / "orphan").write_bytes(b"only copy")
        drive.ask(drive_ops.IdentityWrite(1, b"users"))
        drive.ask(drive_ops.VotesWrite(drive.drive_id.hex(), b"votes"))
        mark = drive.ask(PASS).mine
        drive.apply(2, [1])
    shutil.rmtree(tmp_path / "catalog")  # it holds nothing, so this is no fault
    with SlottedDrive(tmp_path, drive.written) as drive:
        assert drive.ask(drive_ops.StoreWatermarks((mark,), True)).rollback_checked
        assert drive.ask(drive_ops.IdentityRead()).data == b"users"
        assert drive.ask(drive_ops.VotesRead(drive.drive_id.hex())).data == b"votes"
        assert not drive.check().rebuilding
        drive.verify([1])
    assert any(tmp_path.glob("salvaged/*/quarantine/orphan"))


def test_only_a_newer_layout_of_a_member_deletes_a_slot(tmp_path: Path) -> None:
    with prepare(tmp_path, [TOP, 1]) as drive:
        drive.apply(5, [TOP, 2])
        drive.fill([2])
        drive.apply(4, [1])
        assert not drive.folder(1).exists()
        drive.apply(5, [])
        drive.apply(6, [], state=MemberState.LOST)
        (tmp_path / folder_files.SLOT_RECORD_NAME).write_bytes(b"damaged")
        drive.apply(7, [TOP, 2])
        drive.verify([TOP, 2])


def damage_slot(folder: Path, damage: str) -> None:
    if damage == "table":
        max(folder.glob("catalog/*.sst")).write_bytes(b"")
    elif damage == "manifest":
        max(folder.glob("catalog/MANIFEST-*")).write_bytes(b"damaged" * 9)
    else:
        shutil.rmtree((folder / damage.removesuffix(" is a file")).resolve())
        if damage.endswith(" is a file"):
            (folder / damage.removesuffix(" is a file")).touch()


@pytest.mark.ci_cases("0-catalog", "1-table", "1-. is a file")
@pytest.mark.parametrize(
    ("victim", "damage"),
    [
        *product((TOP, 1), ("catalog", "table", "manifest", "shards is a file")),
        *product((1,), (".", "..", ". is a file")),
    ],
)
def test_damage_costs_only_its_slot(tmp_path: Path, victim: int, damage: str) -> None:
    drive, other = prepare(tmp_path, [TOP, 1]), 1 - victim
    damage_slot(drive.folder(victim), damage)
    files = set(drive.folder(victim).glob("shards/*/*"))
    with drive:
        assert list(dict(drive.check().damaged)) == [slot_id(victim)]
        assert drive.ask(drive_ops.IdentityWrite(1, b"users")) == DONE
        assert drive.ask(drive_ops.VotesWrite(drive.drive_id.hex(), b"votes")) == DONE
        assert drive.ask(drive_ops.RetireContents()).fault == DriveFault.BAD_REQUEST
        assert isinstance(drive.at(victim).ask(PASS), drive_ops.Failed)
        with pytest.raises(CatalogLockedError), hold_directory_lock(str(tmp_path)):
            pass
        drive.fill([other])
        drive.apply(2, [other, 2], superseded=[victim])
    with SlottedDrive(tmp_path, drive.written) as drive:
        drive.fill([2])
        assert set(drive.folder(victim).glob("shards/*/*")) == files
        drive.apply(3, [other, 2])
        drive.verify([other, 2])
        assert not drive.check().damaged


@pytest.mark.parametrize("victim", [TOP, 1])
def test_damage_in_use_fails_the_drive_only_with_its_last_slot(tmp_path: Path, victim: int) -> None:
    def refuse(*_: object) -> None:
        raise DriveError(DriveFault.CORRUPT, "Corruption", condemns=True)

    with prepare(tmp_path, [TOP, 1, 2]) as drive:
        drive.verify([TOP, 1, 2])
        engines = [drive.server.stores[slot_id(index)].catalog.engine for index in range(3)]
        engines[victim].write, engines[2].damage = refuse, "a block is unreadable"
        for op in (drive_ops.Fence(READ.key, new_epoch()), READ):
            assert isinstance(drive.at(victim).ask(op), drive_ops.Failed)
        assert set(dict(drive.check().damaged)) == {slot_id(victim), slot_id(2)}
        assert drive.ask(drive_ops.IdentityWrite(1, b"users")) == DONE
        drive.fill([1 - victim])
        engines[1 - victim].damage = "a block is unreadable"
        assert drive.check().fault == DriveFault.CORRUPT
        assert drive.ask(drive_ops.RetireContents()) == DONE


def test_slot_that_is_put_back_serves_again(tmp_path: Path) -> None:
    drive = prepare(tmp_path / "drive", [TOP, 1])
    drive.folder(1).rename(tmp_path / "moved")
    with drive:
        assert drive.check().damaged
        (tmp_path / "moved").rename(drive.folder(1))
        assert any(not drive.check().damaged for _ in range(100_000))
        drive.verify([TOP, 1])


def test_slot_that_a_backup_lacks_is_rolled_back_until_accepted(tmp_path: Path) -> None:
    drive = prepare(tmp_path / "drive", [1])
    shutil.copytree(drive.path, tmp_path / "backup")
    with drive:
        drive.apply(2, [1, 2])
        drive.fill([2])
        check = drive_ops.StoreWatermarks((drive.ask(PASS).mine,), True)
    with SlottedDrive(tmp_path / "backup", drive.written) as drive:
        drive.apply(2, [1, 2])
        assert drive.at(2).ask(check).fault == drive.ask(READ).fault == DriveFault.ROLLED_BACK
        drive.verify([1])
        assert drive.at(2).ask(drive_ops.AcceptRollback(check.watermarks)) == DONE
        assert drive.at(2).ask(check).rollback_checked
        drive.verify([1])


@pytest.mark.parametrize("serving", [[TOP, 1, 2], [1]], ids=["creation", "emptying the top"])
def test_change_delays_only_its_own_slot(tmp_path: Path, serving: list[int]) -> None:
    write = TOP, drive_ops.FormatWrite(build_layout(2, serving))
    with prepare(tmp_path, [TOP, 1]) as drive:
        with Pause(folder_files, "create_shard_directories") as reached:
            calls = drive.send(write)
            assert reached.wait(LONG_S)
            calls += drive.send(write, (TOP, drive_ops.IdentityRead()), (serving[-1], PASS))
            excess = drive.send(*[write] * MAX_DEFERRED_CALLS)
            assert drive.receive(excess[-1]).fault == DriveFault.REBUILDING
            assert drive.check().rollback_checked
            drive.fill([1])
        assert not any(isinstance(drive.receive(call), drive_ops.Failed) for call in calls)
        assert DONE in [drive.receive(call) for call in excess[:-1]]


def test_syncs_of_slots_do_not_wait_for_each_other(tmp_path: Path) -> None:
    commit = drive_ops.Commit(READ.key, object_record(new_epoch(1), ep.ZERO, size=1), b"x")
    with SlottedDrive(tmp_path) as drive:
        drive.apply(1, [TOP, 1])
        drive.fill([TOP, 1])
        with Pause(drive.server.store.catalog.engine, "sync_wal"):
            slow, quick = drive.send((TOP, commit), (1, commit))
            assert drive.receive(quick).accepted
        assert drive.receive(slow).accepted


def test_upload_to_a_dropped_slot_fails_alone(tmp_path: Path) -> None:
    with prepare(tmp_path, [TOP, 1]) as drive:
        drive.verify([1])
        drive.ask(drive_ops.StageOpen(bytes(16), b"data"))
        with Pause(drive.server.stores[slot_id(1)].catalog, "add_staged_file") as reached:
            (call,) = drive.send((1, drive_ops.StageSync(bytes(16), 4)))
            assert reached.wait(LONG_S)
            drive.apply(2, [TOP])
        assert isinstance(drive.receive(call), drive_ops.Failed)
        drive.fill([TOP])


def test_rebuild_reuses_only_the_retired_files_of_the_same_set(tmp_path: Path) -> None:
    drive, data_id = prepare(tmp_path, [TOP, 1, 2]), bytes(16)
    shards = {index: build_shard_file(data_id, bytes([index]) * IN_FILE) for index in (TOP, 2)}

    def file_of(index: int) -> Path:
        return Path(folder_files.shard_file_path(str(drive.folder(index)), data_id))

    for index, shard in shards.items():
        file_of(index).write_bytes(shard)
    for index in (TOP, 1, 2):
        shutil.rmtree(drive.folder(index) / "catalog")
    with drive:
        assert drive.ask(drive_ops.RetireContents()) == DONE
        late = drive_ops.FormatWrite(build_layout(1, [TOP, 1, 2]))
        assert drive.ask(late).fault == DriveFault.WRONG_DRIVE
        drive.drive_id = b"n" * 16
        drive.apply(2, [TOP, 1, 2])
        for index in (1, 2, TOP):
            assert not (tmp_path / folder_files.RETIRED / folder_files.SPENT).exists()
            drive.at(index).ask(PASS)
            drive.ask(drive_ops.ShardCheck(data_id, len(shards[TOP]), deep=True))
            drive.ask(drive_ops.FinishRebuild())
        assert {n: file_of(n).read_bytes() for n in range(3) if file_of(n).exists()} == shards
        assert (tmp_path / folder_files.RETIRED / folder_files.SPENT).exists()


async def test_each_slots_acknowledgements_survive_the_process(tmp_path: Path) -> None:
    folder = prepare(tmp_path / "drive", [TOP, 1, 2]).folder(1)
    shutil.copytree(folder, tmp_path / "old")
    async with running_drive(tmp_path / "drive", formatted=False) as world:
        for op in (PASS, drive_ops.Fence(READ.key, new_epoch())):
            await world.ask(op, slot_id(1))
        await world.crash()
        assert isinstance(await world.ask(READ, slot_id(1)), drive_ops.KeyState)
        assert (await world.ask(READ, slot_id(2))).fault == DriveFault.REBUILDING
        folder.rename(tmp_path / "new")
        (tmp_path / "old").rename(folder)
        await world.crash()
        assert (await world.ask(READ, slot_id(1))).fault == DriveFault.ROLLED_BACK


def test_each_slot_that_fails_to_close_logs_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    close = RocksDatabase.close

    def fail(self: RocksDatabase) -> None:
        close(self)
        raise Exception("IO error")  # as rocksdict does on an unmounted drive

    with prepare(tmp_path, [TOP, 1, 2]) as drive:
        monkeypatch.setattr(RocksDatabase, "close", fail)
        drive.apply(3, [TOP, 1])
        assert capsys.readouterr().err.count("not closed cleanly: IO error") == 1
    assert capsys.readouterr().err.count("not closed cleanly: IO error") == 2
