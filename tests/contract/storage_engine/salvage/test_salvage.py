"""With a journal, a salvage restores exactly what was acknowledged. Without one, it invents and deletes nothing."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from node.base.protocol import drive_ops
from node.storage_engine.salvage.catalog_remains import list_catalog_files
from node.storage_engine.salvage.procedure import LOSSES_NAME, SalvageError, salvage_drive
from tests.contract.storage_engine.salvage.single_drive import (
    DAMAGES,
    SingleDrive,
    finish_upkeep,
    flip_bit,
    make_format,
    read_tree,
)
from tests.fakes.waiting import until

SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 12))]


@pytest.fixture
def drive(tmp_path: Path) -> SingleDrive:
    return SingleDrive(tmp_path / "drive")


def salvage(drive: SingleDrive) -> Any:
    return salvage_drive(drive.path, lambda *_: None)


def read_losses(folder: Path) -> set[bytes]:
    losses = map(json.loads, (folder / LOSSES_NAME).read_text().splitlines())
    return {f"{loss['bucket']}\0{loss.get('key', '')}".encode() for loss in losses}


def find_largest_table(drive: SingleDrive) -> Path:
    return max(drive.path.glob("catalog/*.sst"), key=os.path.getsize)


@pytest.mark.parametrize("seed", SEEDS)
def test_any_damage_to_the_catalog_costs_nothing(tmp_path: Path, seed: int) -> None:
    drive, segments = SingleDrive(tmp_path / "drive", seed), seed % 2 == 0
    with drive.running_without_journal(segments=segments):
        drive.change(30)
    for pattern in ["*.sst", "*.log", "MANIFEST-*", "CURRENT", "*", *["*.blob"] * (not segments)]:
        with drive.running(segments=segments) as engine:
            assert drive.read_all() == drive.expected
            finish_upkeep(engine.upkeep)
            for _ in range(10):
                drive.change(3)
                engine.upkeep.step(0.0)
            engine.cancel_compactions()  # leaves the changes in the log, as a crash does
        if pattern == "*":
            shutil.rmtree(drive.path / "catalog")
        else:
            file = max((drive.path / "catalog").glob(pattern), key=os.path.getsize)
            drive.random.choice([*DAMAGES.values()])(file)
        originals = read_tree(drive.path / "catalog")
        if result := salvage(drive):  # the damage may have hit unused bytes
            summary, folder = result
            assert (summary.is_exact, summary.losses) == (True, 0)
            assert summary.versions == len(drive.expected) - 1  # without the bucket
            assert read_tree(folder / "catalog") == originals
        assert salvage(drive) is None
    with drive.running():
        assert drive.read_all() == drive.expected


async def test_the_journal_follows_segment_compaction(drive: SingleDrive) -> None:
    with drive.running():
        for number in range(30):
            drive.put(b"bucket\0%d" % number, 5000)
        first = min(drive.path.glob("segments/*"))
        for number in range(30):
            if number % 6:
                drive.delete(b"bucket\0%d" % number)
        await until(lambda: drive.ask(drive_ops.HealthCheck()) and not first.exists())
    shutil.rmtree(drive.path / "catalog")
    assert salvage(drive)[0].losses == 0
    with drive.running():
        assert drive.read_all() == drive.expected


def test_objects_without_data_are_listed(drive: SingleDrive) -> None:
    with drive.running():
        drive.put(b"bucket\0small", 5000)
        drive.put(b"bucket\0parts", 100, parts=2)
        drive.put(b"bucket\0quarantined", 100, parts=1)
    shutil.rmtree(drive.path / "catalog")
    shutil.rmtree(drive.path / "segments")
    os.truncate(drive.list_shard_files(drive.expected[b"bucket\0parts"][0])[1], 99)
    (file,) = drive.list_shard_files(drive.expected[b"bucket\0quarantined"][0])
    file.rename(drive.path / "quarantine" / file.name)
    assert read_losses(salvage(drive)[1]) == {b"bucket\0small", b"bucket\0parts"}
    assert file.exists()


@pytest.mark.ci_cases("*-0")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("lost", ["manifest", "block", "table"])
def test_without_a_journal_the_rest_is_recovered(tmp_path: Path, seed: int, lost: str) -> None:
    drive, segments = SingleDrive(tmp_path / "drive", seed), seed % 2 == 0
    with drive.running_without_journal(segments=segments):
        drive.change(150, keys=200)
    table, earlier = find_largest_table(drive), dict(drive.expected)
    with drive.running_without_journal(segments=segments) as engine:
        drive.change(30, keys=200)
        engine.cancel_compactions()
    if lost == "block":
        flip_bit(table)
    else:
        (table if lost == "table" else max(drive.path.glob("catalog/MANIFEST-*"))).unlink()
    summary, folder = salvage(drive)
    assert not summary.is_exact
    with drive.running():
        found = drive.read_all()
        wrong = {key for key in drive.history if found.get(key) != drive.expected.get(key)}
        assert all(drive.expected.get(key) == earlier.get(key) for key in wrong)
        assert not wrong & found.keys()
        assert len(wrong) <= {"manifest": 0, "block": 25, "table": len(earlier)}[lost]
        kept = b"".join(read_tree(folder).values())
        for key in wrong:
            data = drive.expected[key][1]
            assert len(data) in (10, 300) or data[:100] in kept  # tiny objects were in the table
        for key in found:  # the new reference counts must free exactly what is deleted
            drive.delete(key)
        assert drive.server.store.catalog.segments.table.live_bytes == 0
        released = set(drive.server.store.catalog.file_space.released)
        assert {bytes.fromhex(file.name) for file in drive.path.glob("shards/*/*")} <= released


@pytest.mark.parametrize("is_started_again", [False, True])
def test_a_stale_journal_is_used_but_not_trusted(
    drive: SingleDrive, is_started_again: bool
) -> None:
    with drive.running():
        drive.change(100, keys=100)
    table = find_largest_table(drive)
    with drive.running_without_journal():
        drive.change(30, keys=100)
    if is_started_again:
        with drive.running() as engine:
            for _ in range(5):
                engine.upkeep.step(0.0)
                drive.change(2, keys=100)
    flip_bit(table)
    assert not salvage(drive)[0].is_exact
    with drive.running():
        assert drive.read_all() == drive.expected


@pytest.mark.parametrize("has_journal", [True, False])
def test_a_salvage_can_be_interrupted_anywhere(drive: SingleDrive, has_journal: bool) -> None:
    with drive.running() if has_journal else drive.running_without_journal():
        drive.change(12)
    (drive.path / "catalog/CURRENT").unlink()
    (drive.path / "shards/00" / ("0" * 32)).write_bytes(b"unnamed")
    for folder in drive.path.glob("shards/*"):  # makes the copies cheaper
        if not any(folder.iterdir()):
            folder.rmdir()
    original, rename, images = drive.path, os.rename, []
    files = {file.read_bytes() for file in list_catalog_files(original / "catalog")}

    def take_image() -> None:
        images.append(
            shutil.copytree(original, original.with_name(str(len(images))), symlinks=True)
        )

    def observed_rename(source: Path, target: Path) -> None:
        take_image()
        rename(source, target)

    with mock.patch.object(os, "rename", observed_rename):
        salvage_drive(original, lambda _step, done, _total: take_image() if done == 1 else None)
    assert len(images) > 5
    for image in images:
        drive.path = image
        with drive.running() as engine:
            assert engine is None
        summary, folder = salvage(drive)
        assert summary.is_exact == has_journal
        assert files <= set(read_tree(folder).values())
        assert has_journal or b"unnamed" in read_tree(folder).values()
        with drive.running():
            assert drive.read_all() == drive.expected


def test_a_refused_salvage_changes_nothing(drive: SingleDrive) -> None:
    def check_refused(reason: str) -> None:
        before = read_tree(drive.path)
        with pytest.raises(SalvageError, match=reason):
            salvage(drive)
        assert read_tree(drive.path) == before

    check_refused("format.json")
    with drive.running():
        drive.change(10)
        with pytest.raises(SalvageError, match="in use"):
            salvage(drive)
    shutil.rmtree(drive.path / "catalog")
    with mock.patch.object(shutil, "disk_usage", return_value=SimpleNamespace(free=2**20 + 9)):
        check_refused("MiB free")
    shutil.rmtree(drive.path / "journal")
    check_refused("backup")
    (drive.path / "format.json").write_bytes(make_format("ab" * 16))
    check_refused("parity")


def test_without_a_journal_the_log_is_read_beyond_a_flipped_bit(drive: SingleDrive) -> None:
    with drive.running_without_journal() as engine:
        for number in range(100):
            drive.put(b"bucket\0%d" % number, 2000)
        engine.cancel_compactions()
    flip_bit(max(drive.path.glob("catalog/*.log")), 0.1)
    assert not salvage(drive)[0].is_exact
    with drive.running():
        found = drive.read_all()
    assert found.items() <= drive.expected.items()
    assert len(found) >= 84  # RocksDB drops the rest of a block of 32 KiB


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_to_both_copies_is_never_called_exact(drive: SingleDrive, damage: str) -> None:
    with drive.running():
        drive.change(30)
    DAMAGES[damage](max(drive.path.glob("journal/0*")))
    (drive.path / "catalog/CURRENT").unlink()
    assert not salvage(drive)[0].is_exact
    with drive.running():
        assert drive.read_all() == drive.expected


@pytest.mark.parametrize("new_file_by", ["size", "restart", "new chain"])
@pytest.mark.parametrize("lost", ["file", "frames", "sectors"])
def test_a_lost_tail_is_noticed_without_the_catalog(
    drive: SingleDrive, new_file_by: str, lost: str
) -> None:
    with ExitStack() as stack:
        engine = stack.enter_context(drive.running())
        drive.put(b"bucket\0early", 5000)
        previous = max(drive.path.glob("journal/0*"))
        if new_file_by == "restart":
            stack.close()
            stack.enter_context(drive.running())
        elif new_file_by == "new chain":
            engine.journal.suspend("a test")
            engine.journal.start_chain()
        while (file := max(drive.path.glob("journal/0*"))) == previous:
            drive.put(b"bucket\0filler", 2000)
        end = file.read_bytes().rindex(b"HFJ1")
        drive.put(b"bucket\0in a segment", 5000)
        drive.put(b"bucket\0in a file", 100, parts=1)
    shutil.rmtree(drive.path / "catalog")
    size = file.stat().st_size
    os.truncate(file, end)
    if lost == "sectors":
        os.truncate(file, size)
    elif lost == "file":
        file.unlink()
    summary, folder = salvage(drive)
    assert not summary.is_exact
    kept = b"".join(read_tree(folder).values())
    assert drive.expected[b"bucket\0in a segment"][1] in kept
    assert drive.expected[b"bucket\0in a file"][1] in kept
    with drive.running():
        assert drive.read_all()[b"bucket\0early"] == drive.expected[b"bucket\0early"]


@pytest.mark.parametrize("relaxed", [False, True])
def test_only_relaxed_durability_needs_a_clean_stop_to_be_exact(
    drive: SingleDrive, relaxed: bool
) -> None:
    with drive.running(relaxed=relaxed) as engine:
        drive.change(30, keys=10)
        engine.sync_wal()
        drive.put(b"bucket\0late", 5000)
        drive.delete(min(key for key in drive.expected if key.startswith(b"bucket")), purge=False)
        killed = shutil.copytree(drive.path, drive.path.with_name("killed"))
    for path, is_exact in (drive.path, True), (killed, not relaxed):
        drive.path = path
        (path / "catalog/CURRENT").unlink()
        assert salvage(drive)[0].is_exact == is_exact
        with drive.running():
            assert drive.read_all() == drive.expected


def test_a_journal_without_an_end_mark_revives_no_deleted_object(drive: SingleDrive) -> None:
    with drive.running():
        drive.put(b"bucket\0deleted", 300)
    with drive.running():
        drive.delete(b"bucket\0deleted")
    max(drive.path.glob("catalog/*.sst")).unlink()
    DAMAGES["shortened"](max(drive.path.glob("journal/0*")))
    assert not salvage(drive)[0].is_exact
    with drive.running():
        assert drive.read_all() == drive.expected


def test_the_journal_alone_is_enough_more_than_once(drive: SingleDrive) -> None:
    with drive.running_without_journal():
        drive.change(10)
    with drive.running() as engine:
        finish_upkeep(engine.upkeep)
    (drive.path / "format.json").unlink()
    for is_exact in (True, False, False):
        shutil.rmtree(drive.path / "catalog")
        assert salvage(drive)[0].is_exact == is_exact
    with drive.running():
        assert drive.read_all() == drive.expected
