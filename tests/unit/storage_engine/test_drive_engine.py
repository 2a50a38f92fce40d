"""Tests the catalog's RocksDB engine: read cost, compaction priority and corruption."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import rocksdict

from node.base.limits import COMPACTION_NICE, KIB, MIB
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.errors import DriveError

ROWS = 12_000
READS = 200


def bytes_read() -> int:
    """Returns the bytes that this process has read, from the page cache or a device."""
    fields = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(fields["rchar"])


def row(number: int) -> bytes:
    return b"r%0500d" % number  # long keys give a large index with few rows


def test_a_read_of_a_large_catalog_fetches_a_few_blocks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened, database = [], rocksdict.Rdict
    monkeypatch.setattr(rocksdict, "Rdict", lambda *how: opened.append(database(*how)) or opened[0])
    engine = RocksDatabase(str(tmp_path / "catalog"))
    for first in range(12):
        engine.write({row(n): os.urandom(4 * KIB) for n in range(first, ROWS, 12)}, {})
    opened[0].compact_range(None, None)
    numbers = range(0, ROWS, ROWS // READS)
    for wanted in (row, lambda number: row(number) + b"-"):  # existing and missing rows
        before = bytes_read()
        for number in numbers:
            assert (engine.get(wanted(number)) is None) == (wanted is not row)
        assert (bytes_read() - before) / len(numbers) < 64 * KIB
    engine.close()


def test_a_read_costs_the_same_with_ten_times_as_many_files(tmp_path: Path) -> None:
    """Reading from a file that is not open would fetch its footer, properties, index and filter again."""
    costs = []
    for files in (20, 200):
        engine = RocksDatabase(str(tmp_path / f"catalog{files}"), rocksdict.Cache(64 * MIB))
        for number in range(files):
            engine.write({row(number): b"value"}, {})
            engine.row_files.compact(row(number), row(number))
        assert len(engine.row_files.list_tables()) == files
        for _ in range(2):  # the first round fills the caches
            before = bytes_read()
            assert all(engine.get(row(number)) for number in range(files))
        costs.append((bytes_read() - before) // files)
        engine.close()
    assert max(costs) < 16  # only the counter itself is read


def test_compaction_runs_at_low_priority(tmp_path: Path) -> None:
    engine = RocksDatabase(str(tmp_path / "catalog"))
    nice: dict[str, set[int]] = {}
    for task in Path("/proc/self/task").iterdir():
        name = task.joinpath("comm").read_text().strip()
        nice.setdefault(name, set()).add(os.getpriority(os.PRIO_PROCESS, int(task.name)))
    engine.close()
    own = os.getpriority(os.PRIO_PROCESS, 0)
    assert nice["rocksdb:low"] == {min(own + COMPACTION_NICE, 19)}
    assert nice["rocksdb:high"] == {own}


def test_scan_raises_on_an_unreadable_block(tmp_path: Path) -> None:
    """The scan must not end as if there were no more rows."""
    folder = tmp_path / "catalog"
    engine = RocksDatabase(str(folder))
    engine.write({row(n): os.urandom(KIB) for n in range(1000)}, {})
    engine.close()
    engine = RocksDatabase(str(folder))  # the log has become a table
    assert sum(1 for _ in engine.scan(row(10), row(990))) == 980
    engine.close()
    (table,) = folder.glob("*.sst")
    content = bytearray(table.read_bytes())
    content[len(content) // 2] ^= 1
    table.write_bytes(content)
    engine = RocksDatabase(str(folder))
    with pytest.raises(DriveError, match="Corruption"):
        list(engine.scan(b"r", b"s"))
    engine.close()
