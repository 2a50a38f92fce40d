"""A journal that counts as complete replays to exactly the synced rows, and every other one is rewritten."""

from __future__ import annotations

import errno
import os
import random
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import rocksdict

from node.base.limits import MIB
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import DEFAULT_SIZES, RocksDatabase
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.salvage.journal_files import JournalDirectory, JournalFile
from node.storage_engine.salvage.journaled_database import prepare_journaled_database
from node.storage_engine.salvage.recovered_rows import RowRecovery, survey_journal
from tests.contract.drive_harness import DRIVE, NO_RESERVE
from tests.contract.storage_engine.salvage.single_drive import (
    DAMAGES,
    finish_upkeep,
    flip_bit,
    read_tree,
)

OWNER = {row_format.ROW_DRIVE: row_format.append_checksum(row_format.ROW_DRIVE, DRIVE)}


class Reference(dict[bytes, bytes]):
    """The rows of both column families, by their cursors."""

    def write(self, *families: Any) -> None:
        for number, changes in enumerate(families):
            for row, value in changes.items():
                self[bytes([number]) + row] = value
                if value is None:
                    del self[bytes([number]) + row]


@contextmanager
def opened(path: Path) -> Iterator[Any]:
    path.mkdir(exist_ok=True)
    create = prepare_journaled_database(str(path), DRIVE, FreeSpace(str(path), NO_RESERVE), print)
    with closing(create(str(path / "catalog"), rocksdict.Cache(MIB), DEFAULT_SIZES)) as engine:
        engine.write(OWNER, {})
        engine.sync_wal()
        yield engine


def read_catalog(engine: Any) -> Reference:
    return Reference(item for item in engine.scan_everything(b"") if item[0][:2] != b"\0j")


def replay(path: Path) -> Reference | None:
    directory, rows = JournalDirectory(str(path), DRIVE), Reference()
    survey = survey_journal(directory, read_synced_sequence(str(path / "catalog")), lambda *_: None)
    if not survey.is_complete:
        return None
    RowRecovery(rows, directory, survey, lambda *_: None).replay_journal()  # type: ignore[arg-type]
    return rows


def make_rows(rng: random.Random, count: int, keys: int) -> dict[bytes, bytes]:
    rows = (b"r%d" % rng.randrange(keys) for _ in range(count))
    return {row: row_format.append_checksum(row, rng.randbytes(600)) for row in rows}


def make_batch(rng: random.Random, keys: int) -> list[dict[bytes, bytes | None]]:
    return [
        make_rows(rng, count, keys) | dict.fromkeys(make_rows(rng, rng.random() < count / 10, keys))
        for count in (4, rng.random() < 0.1)
    ]


def fill(engine: Any, batches: int = 80, seed: int = 0) -> None:
    rng = random.Random(seed)
    for _ in range(batches):
        engine.write(*make_batch(rng, 400))
        engine.sync_wal()


def measure_journal(path: Path) -> int:
    return sum(file.stat().st_size for file in (path / "journal").iterdir())


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 9))]
)
def test_a_power_failure_at_any_point_keeps_the_journal_complete(tmp_path: Path, seed: int) -> None:
    rng, drive = random.Random(seed), tmp_path / "drive"
    images: list[tuple[Path, list[Reference]]] = []
    append, unlink = JournalFile.append, JournalDirectory.unlink

    def take_image() -> Path:
        image = shutil.copytree(drive, tmp_path / str(len(images)))
        images.append((image, [*allowed]))
        return image

    def torn_append(file: JournalFile, frame: Any) -> int:
        size = append(file, frame)
        lost = rng.choice([0, size, rng.randrange(size)])
        os.truncate(take_image() / f"journal/{file.number:010d}", file.size - lost)
        return size

    def observed_unlink(directory: JournalDirectory, number: int) -> None:
        unlink(directory, number)
        take_image()

    with (
        opened(drive) as engine,
        mock.patch.object(JournalFile, "append", torn_append),
        mock.patch.object(JournalDirectory, "unlink", observed_unlink),
    ):
        allowed = [read_catalog(engine)]
        while engine.journal.last.position.passes < 4:
            allowed.append(Reference(allowed[-1]))
            allowed[-1].write(*(batch := make_batch(rng, 20)))
            engine.write(*batch)
            if rng.random() < 0.3:
                engine.sync_wal()
                del allowed[:-1]
            elif rng.random() < 0.6:
                engine.upkeep.step(0.0)
    for image, states in images:
        assert replay(image) in states
        with opened(image) as engine:
            assert replay(image) == read_catalog(engine) == states[-1]


def test_concurrent_writes_syncs_and_passes_keep_their_order(tmp_path: Path) -> None:
    with opened(tmp_path) as engine, ThreadPoolExecutor() as pool:
        writers = [pool.submit(fill, engine, 100, seed) for seed in range(3)]
        while not all(writer.done() for writer in writers):
            engine.upkeep.step(0.0)
        assert [writer.exception() for writer in writers] == [None] * 3
        assert replay(tmp_path) == read_catalog(engine)


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("is_running", [True, False])
def test_a_damaged_journal_is_rewritten(tmp_path: Path, damage: str, is_running: bool) -> None:
    def apply(index: int) -> None:
        DAMAGES[damage](sorted((tmp_path / "journal").iterdir())[index])

    with opened(tmp_path) as engine:
        fill(engine)
        finish_upkeep(engine.upkeep)
        rows = read_catalog(engine)
    for index in (0, 1, -2, -1):
        if not is_running:
            apply(index)
        with opened(tmp_path) as engine:
            if is_running:
                apply(index)
            finish_upkeep(engine.upkeep)
            assert replay(tmp_path) == read_catalog(engine) == rows


@pytest.mark.parametrize("keys", [100, pytest.param(1000, marks=pytest.mark.full)])
def test_size_and_copying_follow_the_changes(tmp_path: Path, keys: int) -> None:
    rng, row_bytes, passes = random.Random(keys), 620, 6
    with opened(tmp_path) as engine:
        for _ in range(passes * keys // 20):
            engine.write(make_rows(rng, 20, keys), {})
            while engine.upkeep.step(0.0):
                assert measure_journal(tmp_path) < 3.5 * keys * row_bytes
        assert engine.journal.last.position.passes < passes + 10  # the first ones are small
        engine.write(dict.fromkeys(b"r%d" % n for n in range(keys)), {})
        finish_upkeep(engine.upkeep)
        assert measure_journal(tmp_path) < 1000
        assert replay(tmp_path) == read_catalog(engine)


def test_writes_that_bypassed_the_journal_make_it_stale(tmp_path: Path) -> None:
    with opened(tmp_path) as engine:
        fill(engine)
    with closing(RocksDatabase(str(tmp_path / "catalog"))) as plain:
        fill(plain, 1, seed=1)
    with opened(tmp_path) as engine:
        assert replay(tmp_path) is None
        finish_upkeep(engine.upkeep)
        assert replay(tmp_path) == read_catalog(engine)


def test_an_older_catalog_is_refused_and_the_journal_kept(tmp_path: Path) -> None:
    with opened(tmp_path) as engine:
        shutil.copytree(tmp_path / "catalog", tmp_path / "older")
        fill(engine, 1)
    shutil.rmtree(tmp_path / "catalog")
    (tmp_path / "older").rename(tmp_path / "catalog")
    before = read_tree(tmp_path / "journal")
    with pytest.raises(DriveError) as raised, opened(tmp_path):
        pass
    assert raised.value.fault is DriveFault.ROLLED_BACK
    assert read_tree(tmp_path / "journal") == before


@pytest.mark.parametrize("free_bytes", [1000, 1000 * MIB])
def test_a_damaged_catalog_never_replaces_the_journal(tmp_path: Path, free_bytes: int) -> None:
    with opened(tmp_path) as engine:
        fill(engine)
        rows = read_catalog(engine)
    flip_bit(max(tmp_path.glob("catalog/*.sst"), key=os.path.getsize))
    space = mock.patch.object(FreeSpace, "refresh", return_value=(2000 * MIB, free_bytes))
    with opened(tmp_path) as engine, space, pytest.raises(DriveError):
        finish_upkeep(engine.upkeep)
    assert replay(tmp_path) == rows


def test_without_space_writes_continue_and_the_journal_returns_later(tmp_path: Path) -> None:
    with opened(tmp_path) as engine:
        fill(engine)
        with (
            mock.patch.object(os, "pwrite", side_effect=OSError(errno.ENOSPC, "full")),
            mock.patch.object(FreeSpace, "refresh", return_value=(MIB, 1000)),
        ):
            fill(engine, 5, seed=1)
            assert not JournalDirectory(str(tmp_path), DRIVE).is_current()
            finish_upkeep(engine.upkeep)
            assert measure_journal(tmp_path) == 0
            assert "MiB free" in engine.upkeep.problem
        finish_upkeep(engine.upkeep)
        assert not engine.upkeep.problem
        assert replay(tmp_path) == read_catalog(engine)


def test_nothing_is_acknowledged_after_a_failed_sync(tmp_path: Path) -> None:
    with opened(tmp_path) as engine:
        failing = mock.patch.object(os, "pwrite", side_effect=OSError(errno.EIO, "failed"))
        with failing, pytest.raises(DriveError) as raised:
            fill(engine, 1)
        assert raised.value.condemns
        with pytest.raises(DriveError):
            fill(engine, 1, seed=1)
    with opened(tmp_path) as engine:
        assert replay(tmp_path) == read_catalog(engine)


def test_a_row_with_a_wrong_checksum_is_not_copied(tmp_path: Path) -> None:
    with opened(tmp_path) as engine:
        fill(engine)
        rows = read_catalog(engine)
        engine.write_catalog({sorted(rows)[50][1:]: bytes(600)}, {})
        with pytest.raises(DriveError):
            finish_upkeep(engine.upkeep)
        assert "salvage" in engine.upkeep.problem
    assert replay(tmp_path) == rows


@pytest.mark.parametrize("batches", [1, 5])
def test_appends_do_not_hide_a_truncation(tmp_path: Path, batches: int) -> None:
    with opened(tmp_path) as engine:
        fill(engine, 12)
        assert engine.journal.is_in_place()
        DAMAGES["halved"](max(tmp_path.glob("journal/0*")))
        fill(engine, batches)
        assert not engine.journal.is_in_place()
