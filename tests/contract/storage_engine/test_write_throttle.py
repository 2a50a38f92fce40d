"""Tests that a write on a nearly full drive leaves the catalog's compactions the space that they need."""

from __future__ import annotations

import threading

import pytest

from node.base.limits import KIB, MIB
from node.storage_engine import write_throttle
from node.storage_engine.catalog.ballast import BallastFile
from node.storage_engine.write_throttle import WriteThrottle


def leave_free(drive, size_bytes):
    with open(drive.path / "other", "ab") as file:
        file.write(bytes(drive.space.refresh()[1] - size_bytes))


@pytest.fixture
def full_drive(small_drive, monkeypatch):
    """Returns a drive with a whole ballast, and its throttle, which has a large delete before it."""
    drive = small_drive
    drive.put(1500, 2 * KIB)
    drive.settle()
    ballast = BallastFile(str(drive.path / "catalog"), drive.space)
    ballast.adjust_size()
    throttle = WriteThrottle(drive.catalog, drive.space, ballast, drive.reclaimer.start_and_wait)
    drive.delete(drive.sample(0.3))
    drive.flush()
    monkeypatch.setattr(drive.catalog, "measure_pending_batch", lambda: 256 * KIB)
    monkeypatch.setattr(write_throttle, "_MAX_WAIT_S", 60)
    yield drive, ballast, throttle
    drive.reclaimer.stop(10)


def test_a_write_waits_for_a_compaction_that_is_planned_but_not_started(full_drive, monkeypatch):
    drive, _, throttle = full_drive
    leave_free(drive, 6 * MIB)
    files, may_write, overtaken = drive.engine.row_files, threading.Event(), []
    compact = files.compact

    def compact_late(*args, **options):
        overtaken.append(may_write.wait(0.2))
        compact(*args, **options)

    monkeypatch.setattr(files, "compact", compact_late)
    throttle.wait_for_space()
    may_write.set()
    drive.reclaimer.start_and_wait(60)
    assert overtaken and not any(overtaken)


def test_a_write_does_not_wait_for_a_stuck_compaction(full_drive, monkeypatch):
    drive, _, throttle = full_drive
    leave_free(drive, 6 * MIB)
    has_written, waited = threading.Event(), []
    monkeypatch.setattr(write_throttle, "_MAX_WAIT_S", 0.05)
    monkeypatch.setattr(
        drive.engine.row_files, "flush", lambda: waited.append(has_written.wait(20))
    )
    throttle.wait_for_space()
    has_written.set()
    drive.reclaimer.start_and_wait(60)
    assert waited and all(waited)


@pytest.mark.parametrize(("is_space_taken", "steps"), [(False, 2), (True, 1)])
def test_a_delete_takes_ballast_while_that_helps(full_drive, monkeypatch, is_space_taken, steps):
    drive, ballast, throttle = full_drive
    monkeypatch.setattr(drive.reclaimer, "start_if_idle", lambda: None)
    leave_free(drive, 2 * MIB)
    held_bytes, shrink = ballast.size_bytes, ballast.shrink

    def shrink_beside_another_program():
        has_shrunk = shrink()
        leave_free(drive, 2 * MIB)
        return has_shrunk

    if is_space_taken:
        monkeypatch.setattr(ballast, "shrink", shrink_beside_another_program)
    throttle.wait_for_space()
    assert ballast.size_bytes == held_bytes - steps * MIB
