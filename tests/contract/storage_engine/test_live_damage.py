"""Deletes, replaces and truncates the files that a running drive is writing, and their folders.

A write that is acknowledged afterwards survives a kill, the damage is reported, and the drive keeps taking writes or
resumes. What the process still holds of earlier writes is saved.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.storage_engine.catalog.reclaimer import CatalogReclaimer
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.salvage.journal_upkeep import JournalUpkeep
from node.storage_engine.salvage.procedure import salvage_drive
from node.storage_engine.segment_files import SegmentFile
from node.storage_engine.segments.maintenance import SegmentMaintenance
from tests.contract.storage_engine.damaged_drive import (
    DELETED,
    EMBEDDED,
    IN_FILE,
    INLINE,
    LocalDrive,
    WriteRefused,
    copy_drive,
)


def replace_by_copy(path: Path) -> None:
    moved = path.rename(path.with_name(f"moved-{path.name}"))
    (shutil.copytree if moved.is_dir() else shutil.copy)(moved, path)


DAMAGES: dict[str, Callable[[Path], None]] = {
    "deleted": Path.unlink,
    "replaced": replace_by_copy,
    "emptied": lambda file: os.truncate(file, 0),
    "shortened": lambda file: os.truncate(file, len(file.read_bytes().rstrip(b"\0")[:-14])),
    "folder deleted": lambda file: shutil.rmtree(file.parent),
    "folder replaced": lambda file: replace_by_copy(file.parent),
}
TRUNCATIONS = ("emptied", "shortened")
FILES = {
    "segment": "segments/0*",
    "log": "catalog/*.log",
    "MANIFEST": "catalog/MANIFEST-*",
    "synced": "catalog/synced",
    "journal": "journal/0*",
}
CASES = [
    (kind, damage)
    for kind in FILES
    for damage in DAMAGES
    if "folder" not in damage or kind not in ("log", "synced")  # the MANIFEST has the same one
]
Output = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def no_background_upkeep(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the files still while they are copied."""
    monkeypatch.setattr(JournalUpkeep, "start", lambda _: None)
    monkeypatch.setattr(SegmentMaintenance, "wake", lambda _: None)
    monkeypatch.setattr(CatalogReclaimer, "start_if_idle", lambda _: None)


@contextlib.contextmanager
def run_drive(folder: Path, drives: int, rng: random.Random) -> Iterator[LocalDrive]:
    with LocalDrive(folder / "live") as drive:
        drive.format(drives)
        if rng.random() < 0.5:
            drive.write(b"bucket\0blob", INLINE, rng)  # in the other column family
        drive.ask(drive_ops.EnableSegments())
        write_each_size(drive, b"flushed", rng)
        drive.server.store.catalog.engine.row_files.flush()
        write_each_size(drive, b"early", rng)
        drive.server.store.catalog.engine.sync_wal()  # first, so that the check sees the whole log
        assert not check_health(drive)
        drive.server.store.catalog.engine.sync_wal()
        yield drive
    if drive.server.condemned:  # the node would kill its process
        with contextlib.suppress(Exception):
            drive.server.store.close(1.0)


def write_each_size(drive: LocalDrive, name: bytes, rng: random.Random) -> None:
    for size in rng.sample((DELETED, EMBEDDED, INLINE, IN_FILE), 4):
        drive.write(b"bucket\0%s%d" % (name, size), size, rng)


def check_health(drive: LocalDrive) -> str:
    health = drive.ask(drive_ops.HealthCheck())
    return health.detail if isinstance(health, drive_ops.Failed) else ""


def restart(path: Path, killed: LocalDrive, *, may_salvage: bool = False) -> set[bytes]:
    """Returns the keys that are unreadable in a copy of a drive, which must take writes."""
    with LocalDrive(path) as drive:
        if not (problem := check_health(drive)):
            write_each_size(drive, b"resumed", random.Random("resumed"))
            return drive.find_unreadable(killed.acknowledged | drive.acknowledged)
    assert may_salvage, problem
    assert "salvage" in problem or "rebuil" in problem
    salvage_drive(path, lambda *_: None)
    return restart(path, killed)


def check_damage(
    folder: Path, output: Output, kind: str, damage: str, *, drives: int, is_idle: bool
) -> None:
    rng = random.Random(f"{kind}/{damage}/{drives}")
    with run_drive(folder, drives, rng) as drive:
        file = max(drive.path.glob(FILES[kind]))
        in_file = {
            key for key, v in drive.acknowledged.items() if v.shard and v.shard in file.read_bytes()
        }
        DAMAGES[damage](file)
        if is_idle:
            check_health(drive)
        else:
            with contextlib.suppress(WriteRefused):
                write_each_size(drive, b"late", rng)
        copy_drive(drive.path, folder / "killed")
        lost = restart(folder / "killed", drive, may_salvage=kind == "MANIFEST")
        assert lost <= (in_file if kind == "segment" and damage in TRUNCATIONS else set())
        if kind == "journal":
            drive.server.store.catalog.engine.upkeep.step(0.0)
        problem = check_health(drive)
        if kind == "MANIFEST":
            assert kind in problem
            return
        if kind == "synced":
            assert read_synced_sequence(str(file.parent))
        else:
            assert (kind if kind == "journal" else file.name) in output.readouterr().err
        tables = set(drive.path.glob("catalog/*.sst"))
        write_each_size(drive, b"last", rng)
        assert set(drive.path.glob("catalog/*.sst")) == tables, "the repair has not ended"
        assert drive.find_unreadable(drive.acknowledged) <= lost


@pytest.mark.parametrize(("kind", "damage"), CASES)
def test_damage_between_writes(tmp_path: Path, capsys: Output, kind: str, damage: str) -> None:
    drives = 2 if kind == "log" else 1  # no journal may make up for the log
    check_damage(tmp_path, capsys, kind, damage, drives=drives, is_idle=False)


@pytest.mark.ci_cases("log-shortened")
@pytest.mark.parametrize(("kind", "damage"), CASES)
def test_damage_to_an_idle_drive(tmp_path: Path, capsys: Output, kind: str, damage: str) -> None:
    check_damage(tmp_path, capsys, kind, damage, drives=1, is_idle=True)


def test_logs_that_are_deleted_before_the_drive_has_seen_them(tmp_path: Path) -> None:
    with run_drive(tmp_path, 2, rng := random.Random(1)) as drive:
        drive.server.store.catalog.engine.row_files.flush()
        max(drive.path.glob(FILES["log"])).unlink()
        drive.write(b"bucket\0late", EMBEDDED, rng)
        copy_drive(drive.path, tmp_path / "killed")
    assert not restart(tmp_path / "killed", drive)


def test_a_truncation_within_unsynced_changes_is_found_at_the_next_start(tmp_path: Path) -> None:
    with run_drive(tmp_path, 1, rng := random.Random(1)) as drive:
        drive.write(b"bucket\0early", EMBEDDED, rng)  # its commit flag is not synced
        DAMAGES["shortened"](max(drive.path.glob(FILES["log"])))
        write_each_size(drive, b"late", rng)
        copy_drive(drive.path, tmp_path / "killed")
    assert not restart(tmp_path / "killed", drive, may_salvage=True)


def test_the_journal_restores_a_truncation_since_the_last_health_check(tmp_path: Path) -> None:
    with run_drive(tmp_path, 1, rng := random.Random(1)) as drive:
        drive.write(b"bucket\0late", EMBEDDED, rng)
        drive.server.store.catalog.engine.sync_wal()
        DAMAGES["shortened"](max(drive.path.glob(FILES["log"])))
        check_health(drive)
        copy_drive(drive.path, tmp_path / "killed")
    assert not restart(tmp_path / "killed", drive, may_salvage=True)


def test_rocksdb_changing_its_logs_is_no_damage(tmp_path: Path, capsys: Output) -> None:
    with run_drive(tmp_path, 2, rng := random.Random(1)) as drive, ThreadPoolExecutor(1) as pool:
        for _ in range(30):
            flushed = pool.submit(drive.server.store.catalog.engine.flush_memtables)
            drive.write_randomly(rng.randrange(4), rng)
            assert not check_health(drive)
            flushed.result()
    assert not capsys.readouterr().err


def test_a_clean_stop_saves_a_deleted_segment(tmp_path: Path) -> None:
    with run_drive(tmp_path, 1, random.Random(1)) as drive:
        shutil.rmtree(drive.path / "segments")
    assert not restart(drive.path, drive)


def test_a_shard_that_is_truncated_before_its_sync_is_refused(tmp_path: Path) -> None:
    with run_drive(tmp_path, 1, rng := random.Random(1)) as drive:
        (file,) = drive.path.glob(FILES["segment"])
        with pytest.MonkeyPatch.context() as patch, pytest.raises(WriteRefused, match="truncated"):
            patch.setattr(SegmentFile, "sync", lambda _: DAMAGES["shortened"](file))
            drive.write(b"bucket\0late", INLINE, rng)
        copy_drive(drive.path, tmp_path / "killed")
    assert not restart(tmp_path / "killed", drive)


def test_a_shard_file_that_is_damaged_during_its_upload_is_refused(tmp_path: Path) -> None:
    with run_drive(tmp_path, 1, rng := random.Random(1)) as drive:
        for damage in DAMAGES.values():
            for more_bytes in (0, 100):
                data_id = rng.randbytes(16)
                assert drive.ask(drive_ops.StageOpen(data_id, b"x" * 100)) == drive_ops.Done()
                damage(file := Path(drive.server.store.files.file_path(data_id)))
                if more_bytes:
                    drive.ask(drive_ops.StageWrite(data_id, 100, 0, more_bytes))
                reply = drive.ask(drive_ops.StageSync(data_id, 100 + more_bytes))
                assert isinstance(reply, drive_ops.Failed)
                file.parent.mkdir(exist_ok=True)
        write_each_size(drive, b"late", rng)
        shutil.rmtree(drive.path / "shards")
        drive.ask(drive_ops.StageOpen(rng.randbytes(16), b""))
        assert "is missing" in check_health(drive)
