"""A real drive links a shard file between two slots, and neither slot can then harm the other's name."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from node.base.config.drive_reserve import DriveReserve
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files
from node.storage_engine.salvage.inventory import find_unnamed_files
from tests.contract.drive_harness import new_epoch, object_record, tombstone
from tests.contract.storage_engine.damaged_drive import IN_FILE
from tests.contract.storage_engine.slotted_drive import PASS, TOP, SlottedDrive, slot_id

KEY, TARGET, DONE = b"bucket\0%d" % IN_FILE, 1, drive_ops.Done()


class LinkingDrive(SlottedDrive):
    def prepare(self) -> None:
        self.apply(1, [TOP, TARGET])
        self.fill([TOP, TARGET])
        old = self.old = self.written[TOP][KEY]
        self.link = drive_ops.StageLink(
            old.data_id + b"move", len(old.shard), 0, KEY, old.data_id, slot_id(TOP), 0
        )
        self.source = Path(folder_files.shard_file_path(str(self.path), old.data_id))
        self.target = Path(
            folder_files.shard_file_path(str(self.folder(TARGET)), self.link.data_id)
        )

    def delete_old_copy(self) -> None:
        epoch = new_epoch(9)
        assert self.at(TOP).ask(drive_ops.Commit(KEY, tombstone(epoch, self.old.epoch))).accepted
        self.ask(drive_ops.MarkCommitted(KEY, epoch))


@pytest.fixture
def drive(tmp_path: Path) -> Iterator[LinkingDrive]:
    (tmp_path / "drive").mkdir()
    with LinkingDrive(tmp_path / "drive") as opened:
        opened.prepare()
        yield opened


def test_link_is_synced_and_can_be_repeated(drive, tmp_path, monkeypatch) -> None:
    synced, fsync = set(), os.fsync
    monkeypatch.setattr(os, "fsync", lambda file: (fsync(file), synced.add(os.fstat(file).st_ino)))
    calls = drive.send((TARGET, drive.link), (TARGET, drive.link))
    assert [*map(drive.receive, calls), drive.ask(drive_ops.LinkCheck(drive.link))] == [DONE] * 3
    assert drive.target.samefile(drive.source)
    assert {drive.target.stat().st_ino, drive.target.parent.stat().st_ino} <= synced
    drive.copy_as_if_killed(tmp_path / "restarted")
    with SlottedDrive(tmp_path / "restarted") as restarted:
        restarted.apply(1, [TOP, TARGET])
        restarted.at(TARGET).ask(PASS)
        record = object_record(new_epoch(1), ep.ZERO, data=(drive.link.data_id,), size=IN_FILE)
        assert restarted.ask(drive_ops.Commit(b"bucket\0moved", record)).accepted
        check = drive_ops.ShardCheck(drive.link.data_id, drive.link.size, deep=True)
        assert restarted.ask(check) == drive_ops.ByteCount(drive.link.size)
        # The copy of the drive has two files instead.
        assert restarted.ask(drive_ops.LinkCheck(drive.link)).fault == DriveFault.NOT_FOUND


def test_full_drive_links(tmp_path) -> None:
    with LinkingDrive(tmp_path) as drive:
        drive.prepare()
    with SlottedDrive(tmp_path, reserve=DriveReserve(fraction=10.0)) as full:
        full.apply(1, [TOP, TARGET])
        full.at(TARGET).ask(PASS)
        assert full.ask(drive_ops.StageOpen(bytes(16), b"", True)).fault == DriveFault.NO_SPACE
        assert full.ask(drive.link) == DONE


def test_late_repair_of_the_old_copy_leaves_the_link_intact(drive) -> None:
    assert drive.ask(drive.link) == drive.ask(drive_ops.LinkCheck(drive.link)) == DONE
    drive.delete_old_copy()
    assert drive.server.store.catalog.file_space.released == {drive.old.data_id: 0}
    assert drive.ask(drive_ops.StageOpen(drive.old.data_id, b"head")) == DONE
    assert drive.target.read_bytes() == drive.old.shard


def test_refused_link_changes_nothing(drive, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EPERM, "no hard links")

    def is_refused(**changes: object) -> bool:
        reply = drive.at(TARGET).ask(replace(drive.link, **changes))
        return isinstance(reply, drive_ops.Failed) and not drive.target.exists()

    assert is_refused(shard=1) and is_refused(size=1) and is_refused(source_slot=slot_id(7))
    assert is_refused(data_id=bytes(20)) and is_refused(data_id=drive.link.data_id + b"x")
    with monkeypatch.context() as patch:
        patch.setattr(os, "link", refuse)
        assert is_refused()
    drive.at(TOP).ask(drive_ops.EnqueueRepair(KEY, drive.old.epoch, (1,)))
    assert is_refused(source_position=1)
    drive.verify([TOP, TARGET])
    drive.delete_old_copy()
    assert is_refused() and drive.source.exists()


@pytest.mark.parametrize("is_late", [False, True])
def test_link_and_copy_do_not_disturb_each_other(drive, is_late) -> None:
    """A shard is copied if the reply to its link does not arrive in time."""
    ops = [(TARGET, drive.link), (TARGET, drive_ops.StageOpen(drive.link.data_id, b"copy"))]
    for call in drive.send(*(ops[::-1] if is_late else ops)):
        drive.receive(call)
    assert drive.ask(drive_ops.StageSync(drive.link.data_id, 4)) == DONE
    assert drive.ask(drive.link).fault == DriveFault.NOT_FOUND
    assert (drive.source.read_bytes(), drive.target.read_bytes()) == (drive.old.shard, b"copy")


def test_salvage_finds_the_files_of_a_move(drive) -> None:
    moved = drive.source.rename(drive.source.with_name(drive.target.name))
    assert moved in find_unnamed_files(drive.server.store.catalog, drive.path)
