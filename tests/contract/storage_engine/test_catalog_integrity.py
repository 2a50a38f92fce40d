"""The check before recovery passes every undamaged catalog, whatever RocksDB last did with its logs and tables."""

import random
from pathlib import Path

import pytest

from node.storage_engine.catalog.integrity import verify_catalog
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.catalog.synced_sequence import read_synced_sequence


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.full) for n in range(2, 30))]
)
def test_no_false_alarm(tmp_path: Path, seed: int) -> None:
    rng, path, synced = random.Random(seed), str(tmp_path), 0
    for _ in range(20):
        engine = RocksDatabase(path)
        for _ in range(rng.randrange(8)):
            batch = {b"k%d" % rng.randrange(3): rng.choice((None, None, b"v", bytes(40_000)))}
            files = rng.choice((engine.row_files, engine.shard_files))
            match rng.choice(("write", "write", "write", "flush", "flush", "compact")):
                case "write":
                    engine.write(
                        *rng.choice([(batch, {}), (batch, batch), ({}, batch)][: 1 + seed % 3])
                    )
                    engine.sync_wal()
                    synced = engine.latest_sequence_number()
                case "flush":
                    files.flush()
                case "compact":
                    files.compact(None, None)
        if rng.random() < 0.7:
            engine.cancel_compactions()  # the logs stay as a crash leaves them
        engine.close()
        assert read_synced_sequence(path) == synced
        verify_catalog(path, synced)
