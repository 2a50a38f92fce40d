"""`holdfast drive salvage` on a drive with several slots."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cli.salvage import salvage_drive
from node.storage_engine.salvage.procedure import salvage_from_predecessor
from tests.contract.storage_engine.slotted_drive import PASS, TOP, SlottedDrive, prepare, slot_id


@pytest.mark.parametrize("lost", ["catalog", "."])
def test_slot_without_parity_is_salvaged_and_another_rebuilt(tmp_path: Path, lost: str) -> None:
    drive = prepare(tmp_path, [1, 2, 3], no_parity=[1])
    shutil.rmtree(drive.folder(1) / "catalog")
    shutil.rmtree(drive.folder(2) / lost)
    with drive:
        assert set(dict(drive.check().damaged)) == {slot_id(1), slot_id(2)}
        assert drive.ask(drive_ops.RetireContents()).fault == DriveFault.BAD_REQUEST
    salvage_drive(tmp_path)
    drive.written[2].clear()
    with SlottedDrive(tmp_path, drive.written) as drive:
        assert [each for each, report in drive.check().slots if report.rebuilding] == [slot_id(2)]
        drive.fill([2])
        drive.verify([1, 2, 3])


def test_lost_shards_come_from_the_slot_of_the_same_set(tmp_path: Path) -> None:
    with prepare(tmp_path / "old", [TOP, 1, 2]) as old:
        old.verify([1, 2])
        records = {
            (index, key): old.at(index).ask(drive_ops.Read(key)).entries[-1].record
            for index in (1, 2)
            for key in old.written[index]
        }
        old.apply(2, [TOP, 1], superseded=[2])
    (path := tmp_path / "new").mkdir()
    with SlottedDrive(path) as new:
        new.drive_id = drive_id = b"n" * 16
        new.apply(3, [2, 1, 5])
        for (index, key), record in records.items():
            new.at(index).ask(PASS)
            highest = old.written[index][key].epoch
            new.ask(drive_ops.Repair(key, record, highest=highest, refill=True, bare=True))
        assert [report.lacks_data for _, report in sorted(new.check().slots)] == [True, True, False]
    done = salvage_from_predecessor(path, old.path, lambda *_: None)
    assert done.restored and not done.missing
    with SlottedDrive(path, old.written) as new:
        new.drive_id = drive_id
        new.verify([1, 2])
        assert not new.check().lacks_data
