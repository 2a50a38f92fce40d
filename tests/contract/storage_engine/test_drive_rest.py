"""A real drive rests when nothing uses it, and still notices what happens to its files."""

from __future__ import annotations

import itertools
import os
import random
import resource
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from node.base.protocol import drive_ops
from node.storage_engine import rest
from node.storage_engine.salvage.journal_upkeep import JournalUpkeep
from tests.contract.storage_engine.damaged_drive import INLINE, LocalDrive, read_files

CHECK = drive_ops.HealthCheck(may_rest=True)


def wait_for_rest(drive: LocalDrive) -> None:
    deadline = time.monotonic() + 60
    while not drive.ask(CHECK).resting:
        assert time.monotonic() < deadline


@pytest.fixture
def drive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalDrive]:
    """A resting drive without parity, for which 10 s pass with every health check."""
    monkeypatch.setattr(rest, "time", SimpleNamespace(monotonic=itertools.count(0, 10).__next__))
    with LocalDrive(tmp_path) as opened:
        opened.format(1)
        opened.write(b"photos\0a", INLINE, random.Random(1))
        wait_for_rest(opened)
        yield opened


@pytest.fixture(autouse=True)
def no_journal_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """It follows the real clock, so its first step would come after the rest has begun."""
    monkeypatch.setattr(JournalUpkeep, "start", lambda _: None)


def test_polls_change_no_file(drive: LocalDrive, tmp_path: Path) -> None:
    before = read_files(tmp_path)
    assert drive.ask(drive_ops.FormatRead()).data == (tmp_path / "format.json").read_bytes()
    drive.ask(drive_ops.Scan(".holdfast.sys"))
    assert drive.ask(CHECK).resting
    assert read_files(tmp_path) == before


@pytest.mark.parametrize("op", [drive_ops.Read(b"photos\0a"), drive_ops.HealthCheck()])
def test_use_or_suspicion_ends_the_rest(drive: LocalDrive, op: drive_ops.DriveOp) -> None:
    drive.ask(op)
    assert not drive.ask(CHECK).resting


@pytest.mark.parametrize(
    ("pattern", "message"),
    [("catalog/*.log", "saved its writes"), ("format.json", "restored it from its copy")],
)
def test_a_truncated_file_is_repaired(
    drive: LocalDrive, tmp_path: Path, capfd: pytest.CaptureFixture[str], pattern: str, message: str
) -> None:
    os.truncate(max(tmp_path.glob(pattern)), 0)
    assert not drive.ask(CHECK).resting
    assert message in capfd.readouterr().err


def test_a_repeated_poll_reads_nothing_after_the_kernel_has_dropped_its_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def count_blocks_read_by_a_poll() -> int:
        for table in tmp_path.glob("catalog/*.sst"):
            with table.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        before = resource.getrusage(resource.RUSAGE_SELF).ru_inblock
        drive.ask(drive_ops.Scan(".holdfast.sys"))
        return resource.getrusage(resource.RUSAGE_SELF).ru_inblock - before

    monkeypatch.setattr(rest, "time", SimpleNamespace(monotonic=itertools.count(0, 10).__next__))
    chance = random.Random(1)
    with LocalDrive(tmp_path) as drive:
        drive.format(1)
        for _ in range(50):
            drive.write(b".holdfast.sys\0" + chance.randbytes(400).hex().encode(), INLINE, chance)
    with LocalDrive(tmp_path) as drive:  # the rows are now in a table file
        wait_for_rest(drive)
        count_blocks_read_by_a_poll()
        assert count_blocks_read_by_a_poll() == 0
