"""A drive's background work never deletes what may be the only copy, and format.json heals from its copy."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.storage_engine import folder_files, format_copy
from node.storage_engine.catalog.log_watch import LogWatch
from node.storage_engine.shards import orphan_sweep
from tests.contract.drive_harness import new_epoch, object_record
from tests.contract.storage_engine.damaged_drive import (
    DELETED,
    INLINE,
    LocalDrive,
    build_format,
    build_shard_file,
    read_files,
)
from tests.servers.process import until


def test_compaction_keeps_a_corrupt_shard_without_parity(tmp_path: Path) -> None:
    rng, keys = random.Random(1), [b"bucket\0%d" % number for number in range(6)]
    with LocalDrive(tmp_path) as drive:
        drive.format(1)
        drive.ask(drive_ops.EnableSegments())
        for key in keys:
            drive.write(key, INLINE, rng)
        for key in keys[2:]:
            drive.write(key, DELETED, rng)
    (segment,) = tmp_path.glob("segments/*")
    data = bytearray(segment.read_bytes())
    data[0] ^= 1
    segment.write_bytes(data)
    with LocalDrive(tmp_path) as again:
        until("compaction", lambda: again.ask(drive_ops.HealthCheck()) and not segment.exists())
        assert again.find_unreadable(drive.acknowledged) == {keys[0]}
    assert any(data[:INLINE] in each for each in read_files(tmp_path / "segments").values())


def test_only_interrupted_uploads_leave_the_quarantine_without_parity(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(orphan_sweep, "DRIVE_QUARANTINE_KEEP_S", 0.0)
    whole, torn = b"w" * 16, b"t" * 16
    kept = {whole.hex(): build_shard_file(whole, bytes(4096)), "segment-0000000007": b"x" * 4096}
    files = kept | {torn.hex(): build_shard_file(torn, b"x" * 4096)[:2000]}
    with LocalDrive(tmp_path) as drive:
        drive.format(1)
        for since_s, (name, data) in enumerate(files.items()):
            (last := tmp_path / "quarantine" / name).write_bytes(data)
            os.utime(last, (since_s, since_s))
        drive.ask(drive_ops.HealthCheck())
        until("the purge", lambda: not last.exists())
    assert read_files(tmp_path / "quarantine") == kept


@pytest.mark.parametrize("is_complete", [True, False])
def test_retired_files_expire_only_after_a_complete_rebuild(
    tmp_path: Path, is_complete: bool
) -> None:
    (tmp_path / "retired").mkdir()
    with LocalDrive(tmp_path) as drive:
        drive.ask(drive_ops.FormatWrite(build_format(4)))
        epoch, shard = new_epoch(), b"abc" * is_complete
        repair = drive_ops.Repair(b"b\0k", object_record(epoch), shard, epoch, True, not shard)
        assert isinstance(drive.ask(repair), drive_ops.RepairDone)
    with LocalDrive(tmp_path) as drive:
        assert drive.ask(drive_ops.FinishRebuild()) == drive_ops.Done()
    folder_files.quarantine_old_data(str(tmp_path), float("inf"))
    assert (tmp_path / "retired").exists() != is_complete


@pytest.mark.parametrize("drives", [1, 2])
def test_any_flipped_bit_of_the_format_is_found(tmp_path: Path, drives: int) -> None:
    with LocalDrive(tmp_path) as drive:
        drive.format(drives)
    intact, file = build_format(drives), tmp_path / "format.json"
    for bit in range(0, 8 * len(intact), 7):
        file.write_bytes((int.from_bytes(intact) ^ 1 << bit).to_bytes(len(intact)))
        assert format_copy.find_replacement(str(tmp_path)) == intact


def test_a_format_that_an_older_release_rewrote_wins_over_the_copy(tmp_path: Path) -> None:
    with LocalDrive(tmp_path) as drive:
        drive.format(1)
    file, newer = tmp_path / "format.json", build_format(1)[:-1] + b', "revision": 1}'
    file.write_bytes(newer)
    with LocalDrive(tmp_path) as drive:
        file.unlink()
        assert isinstance(drive.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)
    assert file.read_bytes() == newer


@pytest.mark.parametrize(
    "op",
    [
        drive_ops.IdentityWrite(data=b"x", version=1),
        drive_ops.IdentityLogWrite("1-2", b"x"),
        drive_ops.Commit(b"b\0k", object_record(new_epoch()), bytes(INLINE)),
        drive_ops.FormatWrite(build_format(1)),
    ],
    ids=lambda op: type(op).__name__,
)
def test_nothing_is_created_in_a_folder_that_took_the_drives_place(
    tmp_path: Path, op: drive_ops.DriveOp, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LogWatch, "check_logs", lambda *_: None)  # it would stop the journal sooner
    with LocalDrive(path := tmp_path / "drive") as drive:
        drive.format(1)
        drive.ask(drive_ops.EnableSegments())
        unmounted = path.rename(tmp_path / "unmounted")
        path.mkdir()
        assert isinstance(drive.ask(op), drive_ops.Failed)
        drive.server.store.catalog.engine.journal.start_chain()
        assert not os.listdir(path)
        unmounted.replace(path)
        drive.server.condemned = None  # so that its threads end
