"""A drive without inodes, or at a quota, is full: it refuses uploads, but opens, reads and deletes."""

from __future__ import annotations

import errno
import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from node.base.config.drive_reserve import DriveReserve
from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.drive_ballast import PROBE_EVERY_CHECKS
from tests.contract.storage_engine.damaged_drive import DELETED, IN_FILE, WriteRefused
from tests.contract.storage_engine.slotted_drive import TOP, SlottedDrive, prepare

RESERVE = DriveReserve(fraction=0.0, size_bytes=8 * MIB, max_fraction=1.0)
UPLOAD = drive_ops.StageOpen(bytes(16), b"")


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Path]:
    command = ["mount", "-t", "tmpfs", "-o", "size=1g,nr_inodes=720", "tmpfs", tmp_path]
    if subprocess.run(command, capture_output=True).returncode:
        pytest.skip("a mount needs root")
    yield tmp_path
    subprocess.run(["umount", "-l", tmp_path], check=True)


@pytest.mark.parametrize("culprit", ["uploads", "another program"])
def test_drive_without_inodes_restarts_reads_and_deletes(mount: Path, culprit: str) -> None:
    path, rng, slots = mount / "drive", random.Random(1), [TOP, 1]
    written = prepare(path, slots, no_parity=[TOP]).written
    with SlottedDrive(path, written, reserve=RESERVE) as drive:
        assert not drive.check().full
        with pytest.raises(WriteRefused):
            for number in range(720):
                drive.write(b"bucket\0k%d" % number, IN_FILE, rng)
    if culprit == "another program":
        for number in range(os.statvfs(mount).f_favail):
            (mount / f"other{number}").touch()
    for restart in range(3):
        with SlottedDrive(path, written, reserve=RESERVE) as drive:
            report = drive.check()
            assert report.full and "inodes" in report.shortage
            assert report.free_bytes <= report.reserve_bytes
            drive.verify(slots)
            assert drive.at(TOP).ask(UPLOAD).fault == DriveFault.NO_SPACE
            for key in list(written[TOP])[: None if restart == 2 else 1]:
                drive.write(key, DELETED, rng)
    with SlottedDrive(path, written, reserve=RESERVE) as drive:
        assert not drive.check().full
        drive.fill(slots)


def test_slot_that_lacks_inodes_is_postponed_without_taking_the_rest(mount: Path) -> None:
    with prepare(mount, [TOP, 1]) as drive:
        drive.apply(2, [TOP, 1, 2])
        drive.fill([TOP, 1])


@pytest.mark.parametrize(("total", "free"), [(0, 0), (1000, 0), (1000, -1)])
def test_missing_inode_counts_are_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, total: int, free: int
) -> None:
    real = os.statvfs(tmp_path)
    reported = os.statvfs_result((*real[:5], total, free, free, *real[8:]))
    monkeypatch.setattr(os, "statvfs", lambda _: reported)
    with SlottedDrive(tmp_path) as drive:
        drive.apply(1, [TOP])
        assert not drive.check().full
        drive.fill([TOP])


def test_drive_is_full_until_its_quota_is_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def list_files() -> list[Path]:
        return [*tmp_path.glob("shards/00/*"), *tmp_path.glob("catalog/ballast*")]

    def open_within_quota(name: str, flags: int, *more: Any) -> int:
        if flags & os.O_CREAT and not os.path.exists(name) and len(list_files()) >= quota:
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))
        return real_open(name, flags, *more)

    with SlottedDrive(tmp_path, reserve=RESERVE) as drive:
        drive.apply(1, [TOP])
        assert not drive.check().full
        quota, real_open = len(list_files()), os.open
        monkeypatch.setattr(os, "open", open_within_quota)
        for _ in range(PROBE_EVERY_CHECKS + 1):
            assert drive.ask(UPLOAD).fault == DriveFault.NO_SPACE
            assert "quota" in drive.check().shortage
            assert len(list_files()) < quota, "the catalog has room"
        monkeypatch.undo()
        assert any(not drive.check().full for _ in range(PROBE_EVERY_CHECKS))
        drive.fill([TOP])
