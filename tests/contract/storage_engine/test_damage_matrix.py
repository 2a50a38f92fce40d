"""Damages every kind of file on a drive in four ways, and compares the drive with what it had acknowledged.

No key is ever served in an older state. A damaged file costs at most the objects whose bytes it holds, or the drive
names the remedy and keeps its files. Without parity, a salvage then restores everything.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import random
import re
import shutil
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import pytest

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import drive_opening
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.errors import DriveError
from node.storage_engine.salvage.procedure import salvage_drive
from tests.contract.storage_engine.damaged_drive import (
    DAMAGES,
    EMBEDDED,
    INLINE,
    LocalDrive,
    Version,
    build_format,
    copy_drive,
    damage_file,
    read_files,
)

CATALOG_FILES = {
    "log": r"catalog/\d+\.log",
    "table": r"catalog/\d+\.sst",
    "blobs": r"catalog/\d+\.blob",
    "manifest": r"catalog/MANIFEST-\d+",
    "current": r"catalog/CURRENT",
}
DATA_FILES = {"segment": r"segments/\d+", "shard": r"shards/../\w+"}
DISPENSABLE_FILES = {
    "options": r"catalog/OPTIONS-\d+",
    "bindings": r"catalog/rocksdict-config\.json",
    "bookkeeping": r"catalog/(IDENTITY|LOCK|LOG.*)|check",
    "synced": r"catalog/synced",
    "format": r"format\.json",
    "format copy": r"(catalog|journal)/format\.copy",
    "journal": r"journal/\d+",
    "journal marker": r"journal/current",
}
KINDS = CATALOG_FILES | DATA_FILES | DISPENSABLE_FILES
_VALUABLE = re.compile("|".join((CATALOG_FILES | DATA_FILES).values()))


@dataclass(frozen=True)
class Image:
    path: Path
    drives: int  # in the erasure set
    acknowledged: dict[bytes, Version]
    files: dict[str, bytes]

    def list_files(self, kind: str) -> list[str]:
        return [name for name in self.files if re.fullmatch(KINDS[kind], name)]


Images = Callable[..., Image]


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Images:
    @functools.cache
    def build(drives: int = 1, state: str = "killed", seed: int = 0) -> Image:
        folder, rng = tmp_path_factory.mktemp("image"), random.Random(seed)
        with LocalDrive(folder / "stopped") as drive:
            drive.format(drives)
            engine = drive.server.store.catalog.engine
            drive.write_randomly(20, rng)
            drive.write(b"bucket\0blob", INLINE, rng)
            drive.ask(drive_ops.EnableSegments())
            for files in (engine.row_files, engine.shard_files, engine.row_files):
                files.flush()
                drive.write_randomly(15, rng)
            if state == "flushing":  # the rows are in two logs
                engine.write({}, {b"unused": None})
                engine.shard_files.flush()
                drive.write_randomly(15, rng)
            if state != "stopped":
                drive.copy_as_if_killed(folder / state)
        return Image(folder / state, drives, drive.acknowledged, read_files(folder / state))

    return build


def check_damaged_drive(image: Image, path: Path, kind: str, original: bytes = b"") -> bool:
    """Checks the guarantees after damage to a file with the `original` bytes. Returns whether the drive failed."""
    in_file = {key for key, v in image.acknowledged.items() if v.shard and v.shard in original}
    may_be_lost = in_file if kind in (*DATA_FILES, "blobs") else set()
    before = {name: data for name, data in read_files(path).items() if _VALUABLE.fullmatch(name)}
    with LocalDrive(path) as drive:
        unreadable = drive.find_unreadable(image.acknowledged)
        health = drive.ask(drive_ops.HealthCheck())
        if not isinstance(health, drive_ops.Failed):
            assert unreadable <= may_be_lost
            assert (path / "format.json").read_bytes() == build_format(image.drives)
            return False
        assert kind in CATALOG_FILES, health
        if kind == "table":  # a damaged block is found when it is read, after a valid recovery
            before = {n: data for n, data in before.items() if not re.search("log|MANI|CURR", n)}
        after = read_files(path)
        assert [name for name in before if after.get(name) != before[name]] == []
        if image.drives > 1:
            assert "salvage" not in health.detail
            assert drive.ask(drive_ops.RetireContents()) == drive_ops.Done()
            return True
        assert health.fault == DriveFault.CORRUPT, health
        assert f"`holdfast drive salvage {path}`" in health.detail
        assert "rebuil" not in health.detail
        for op in (drive_ops.RetireContents(), drive_ops.AcceptRollback(())):
            assert isinstance(drive.ask(op), drive_ops.Failed)
    summary, _ = salvage_drive(path, lambda *_: None)
    assert summary.is_exact
    assert summary.versions == sum(bool(each.shard) for each in image.acknowledged.values())
    with LocalDrive(path) as drive:
        assert not drive.find_unreadable(image.acknowledged)
    return True


def damage_each_way(image: Image, path: Path, kind: str, seed: int = 0) -> None:
    rng = random.Random(f"{kind}/{seed}")
    names = image.list_files(kind)
    rng.shuffle(names)
    for number, damage in enumerate(DAMAGES):
        name = names[number % len(names)]
        print(name, damage)
        copy_drive(image.path, path)
        damage_file(path / name, damage, rng)
        check_damaged_drive(image, path, kind, image.files[name])


def test_every_file_is_of_a_tested_kind(images: Images) -> None:
    image = images()
    assert {name for kind in KINDS for name in image.list_files(kind)} == image.files.keys()


@pytest.mark.parametrize("kind", KINDS)
def test_damage_without_parity(images: Images, tmp_path: Path, kind: str) -> None:
    damage_each_way(images(), tmp_path, kind)


@pytest.mark.parametrize("kind", CATALOG_FILES)
def test_damage_in_a_mirror_needs_no_witness(images: Images, tmp_path: Path, kind: str) -> None:
    damage_each_way(images(2), tmp_path, kind)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(1, 4))
@pytest.mark.parametrize("state", ["killed", "flushing", "stopped"])
def test_damage_in_every_state(images: Images, tmp_path: Path, state: str, seed: int) -> None:
    for drives, kinds in ((1, KINDS), (4, CATALOG_FILES)):
        for kind in kinds:
            damage_each_way(images(drives, state, seed), tmp_path, kind, seed)


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_to_the_older_of_two_logs(images: Images, tmp_path: Path, damage: str) -> None:
    image = images(1, "flushing")
    copy_drive(image.path, tmp_path)
    damage_file(tmp_path / image.list_files("log")[-2], damage, random.Random(1))
    check_damaged_drive(image, tmp_path, "log")


def test_the_journal_stands_in_for_a_lost_sync_record(images: Images, tmp_path: Path) -> None:
    copy_drive(images().path, tmp_path)
    (tmp_path / "catalog/synced").unlink()
    damage_file(tmp_path / images().list_files("log")[-1], "flipped bit", random.Random(1))
    assert check_damaged_drive(images(), tmp_path, "log")


@pytest.mark.parametrize("drives", [1, 2])
@pytest.mark.ci_cases("1")
def test_a_failed_opening_leaves_nothing_locked(
    images: Images, tmp_path: Path, drives: int
) -> None:
    """Otherwise the next attempt would report the lock instead of the damage and its remedy."""
    get, opener = RocksDatabase.get, threading.current_thread()

    def read_until_damage(engine, row):
        if threading.current_thread() is opener and next(reads) == failing:
            _cursor = engine.open_cursor(b"\xff")  # as in a scan
            raise DriveError(DriveFault.CORRUPT, "block checksum mismatch")
        return get(engine, row)

    copy_drive(images(drives, "stopped").path, tmp_path)
    for failing in range(100):
        drive, reads = LocalDrive(tmp_path), itertools.count()
        with mock.patch.object(RocksDatabase, "get", read_until_damage):
            drive.server.try_open_drive()
        with contextlib.closing(drive.server):
            assert isinstance(drive.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport), (
                failing
            )
        if next(reads) <= failing:
            break
    assert 5 < failing < 99


def test_loss_of_the_whole_catalog(images: Images, tmp_path: Path) -> None:
    copy_drive(images().path, tmp_path)
    shutil.rmtree(tmp_path / "catalog")
    assert check_damaged_drive(images(), tmp_path, "current")


def test_manifest_that_has_lost_its_last_flush(tmp_path: Path) -> None:
    """The newer log gives the right sequence number, and recovery would delete the table as unknown."""
    rng, path = random.Random(1), tmp_path / "killed"
    with LocalDrive(tmp_path / "live") as drive:
        drive.format(2)
        drive.ask(drive_ops.EnableSegments())
        (manifest,) = drive.path.glob("catalog/MANIFEST-*")
        for _ in range(2):
            earlier = manifest.read_bytes()
            drive.server.store.catalog.engine.row_files.flush()
            drive.write_randomly(10, rng)
        drive.copy_as_if_killed(path)
    (path / "catalog" / manifest.name).write_bytes(earlier)
    assert check_damaged_drive(Image(path, 2, drive.acknowledged, {}), path, "manifest")


def test_the_matrix_fails_without_the_check(
    images: Images, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drive_opening, "verify_catalog", lambda *_: None)
    with pytest.raises(AssertionError, match=r"is outdated|has vanished"):
        damage_each_way(images(2), tmp_path, "log")


@pytest.mark.parametrize("drives", [1, 2])
def test_a_torn_unacknowledged_tail_is_no_damage(tmp_path: Path, drives: int) -> None:
    rng, path = random.Random(drives), tmp_path / "torn"
    with LocalDrive(tmp_path / "live") as drive:
        drive.format(drives)
        drive.write_randomly(10, rng)
        drive.copy_as_if_killed(tmp_path / "synced")
        acknowledged = dict(drive.acknowledged)
        (log,) = drive.path.glob("catalog/*.log")
        synced = log.read_bytes()
        for number in range(5):
            drive.write(b"bucket\0late%d" % number, EMBEDDED, rng)
        tail = log.read_bytes()[len(synced) :]
    for torn in (tail[:3], tail[:-3], bytes(600) + tail[600:], tail[:900] + rng.randbytes(900)):
        copy_drive(tmp_path / "synced", path)
        (path / "catalog" / log.name).write_bytes(synced + torn)
        with LocalDrive(path) as drive:
            assert not drive.find_unreadable(acknowledged)
            drive.write(b"bucket\0next", EMBEDDED, rng)
            drive.copy_as_if_killed(tmp_path / "again")
        # The deletion of the torn log may not survive a second power failure.
        (tmp_path / "again/catalog" / log.name).write_bytes(synced + torn)
        with LocalDrive(tmp_path / "again") as again:
            assert not again.find_unreadable(acknowledged | drive.acknowledged)
