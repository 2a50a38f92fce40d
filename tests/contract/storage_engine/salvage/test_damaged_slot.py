"""`holdfast drive salvage` on a drive whose slots are damaged in different ways."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from node.base.errors import ConfigError
from node.base.protocol import drive_ops
from node.cli.salvage import salvage_drive
from node.storage_engine.salvage.procedure import salvage_from_predecessor
from tests.contract.storage_engine.slotted_drive import (
    PASS,
    TOP,
    SlottedDrive,
    build_layout,
    prepare,
)


def test_hopeless_slot_does_not_stop_the_salvage_of_another(tmp_path: Path) -> None:
    drive = prepare(tmp_path, [TOP, 1])
    shutil.rmtree(tmp_path / "catalog")
    (drive.folder(1) / "catalog/CURRENT").unlink()
    with pytest.raises(ConfigError):
        salvage_drive(tmp_path, last_copy=True)
    with drive:
        assert drive.ask(drive_ops.AcceptRollback(())) == drive_ops.Done()
        drive.verify([1])


def test_lost_shards_come_from_the_superseded_slot_of_the_same_drive(tmp_path: Path) -> None:
    with prepare(tmp_path, [1, 2]) as drive:
        drive.verify([1])
        versions = drive.written[3] = drive.written[1]
        records = {key: drive.ask(drive_ops.Read(key)).entries[-1].record for key in versions}
        layout = build_layout(2, [3, 2], superseded=[1]).replace(b'"index":3', b'"index":1')
        assert drive.at(TOP).ask(drive_ops.FormatWrite(layout)) == drive_ops.Done()
        drive.at(3).ask(PASS)
        for key, record in records.items():
            drive.ask(
                drive_ops.Repair(key, record, highest=versions[key].epoch, refill=True, bare=True)
            )
        drive.ask(drive_ops.FinishRebuild())
    done = salvage_from_predecessor(tmp_path, tmp_path, lambda *_: None)
    assert done.restored and not done.missing
    with SlottedDrive(tmp_path, drive.written) as drive:
        drive.verify([2, 3])
