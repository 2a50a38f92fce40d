"""A real drive rests when nothing uses it, and still notices what happens to its files."""

from __future__ import annotations

import itertools
import os
import random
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


@pytest.fixture
def drive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalDrive]:
    """A resting drive without parity, for which 10 s pass with every health check."""
    monkeypatch.setattr(rest, "time", SimpleNamespace(monotonic=itertools.count(0, 10).__next__))
    with LocalDrive(tmp_path) as opened:
        opened.format(1)
        opened.write(b"photos\0a", INLINE, random.Random(1))
        deadline = time.monotonic() + 60
        while not opened.ask(CHECK).resting:
            assert time.monotonic() < deadline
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
