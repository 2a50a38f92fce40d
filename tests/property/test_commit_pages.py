"""A batch of commits has the same replies and leaves the same rows, whether it runs as a page or one by one."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.bucket_labels import CATALOG_PREFIX
from node.storage_engine.catalog.batched_ops import run_batch_as_page, run_batched_ops
from node.storage_engine.catalog.commit_pages import accept_plain_commits
from node.storage_engine.catalog.deleted_runs import DeletedRun
from node.storage_engine.catalog.row_format import REGISTER
from node.storage_engine.catalog.superseded_commits import SupersededEpochs
from node.storage_engine.errors import DriveError
from tests.property.catalog_drive import SMALL, drive, epoch, record

PREFIXES = [b"a\0"] * 12 + [b"fenced\0", CATALOG_PREFIX, b"long\0" * 1000]


def make_batch(ops):
    return drive_ops.Batch(tuple(map(drive_ops.encode, ops)))


def generate_batches(rng):
    """Most commits follow their key's previous one. The others are stale, repeated or damaged."""
    keys = [rng.choice(PREFIXES) + b"%d" % number for number in range(200)]
    numbers, latest = count(1), {}
    yield make_batch([drive_ops.BucketFence("fenced", 0), drive_ops.AdoptView(1)])
    for turn in range(80):
        commits, outcomes = [], []
        for key in rng.choices(keys[2 * turn :][:25], k=rng.randint(2, 6)):
            new, is_delete = epoch(next(numbers), 1), rng.random() < (0.6 if key in latest else 0.1)
            base = latest.get(key, epoch(ep.epoch_number(new) - 1, 1))
            base, latest[key] = base if rng.random() < 0.85 else ep.ZERO, new
            shard = b"" if is_delete else rng.choice([b"", SMALL, SMALL, 30 * SMALL])
            data = record(new, base, tombstone=is_delete, shard=shard)
            if not is_delete and rng.random() < 0.1:  # its shard file is missing
                parts = (rec.Part(1, 3, bytes(16), 1),)
                data = rec.encode(rec.replace(rec.decode(data), inline=False, parts=parts))
            data = data[:-1] if rng.random() < 0.02 else data
            commits.append(drive_ops.Commit(key, data, shard, int(rng.random() < 0.95)))
            kinds = [drive_ops.MarkCommitted] * 5 + [drive_ops.Discard, drive_ops.Fence]
            outcomes.append(rng.choice(kinds)(key, new))
        for _ in range(rng.choice((1, 1, 2))):
            yield make_batch(commits)
            yield make_batch(outcomes)


def read_state(one):
    catalog = one.catalog
    catalog.write_pending_batch()
    rows = dict(one.engine.scan(b"", b"\xff"))
    for key, register in catalog.cached_registers.items():
        assert register == catalog.load_key_state(key)
    unsynced = list(filter(catalog.is_unsynced, rows))
    runs = [(run.start, run.end) for run in catalog.deleted_runs.runs]
    return rows, unsynced, runs, catalog.in_doubt, catalog.alone, catalog.tombstones


def refuse_space(*_):
    raise DriveError(drive_ops.DriveFault.NO_SPACE, "full")


def set_condition(one, condition, floor):
    one.catalog.durable = one.catalog.written
    one.catalog.deleted_runs.runs = [DeletedRun(REGISTER, b"s", REGISTER, 10**9)]
    one.catalog.advance_epoch_floor(floor)
    one.catalog.rebuilding = condition == "rebuilding"
    one.space.reserve_space = refuse_space if condition == "full" else lambda *_: None


@pytest.mark.parametrize("seed", range(4))
def test_a_page_equals_its_single_commits(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SupersededEpochs, "complete_history_ms", 0)  # it follows the clock
    rng, deletes = Random(seed), []

    def accept(commits):
        accepted = accept_plain_commits(paged.catalog, paged.space, commits)
        deletes.extend(rec.is_tombstone(op.record) for op in commits if op.key in accepted)
        return accepted

    with drive() as paged, drive() as single:
        for number, batch in enumerate(generate_batches(rng)):
            condition = rng.choice(["rebuilding", "full"] + [""] * 15) if number else ""
            for one in (paged, single):
                set_condition(one, condition, epoch(number // 2, 0))
            assert run_batch_as_page(paged.run, accept, batch) == run_batched_ops(single.run, batch)
            assert read_state(paged) == read_state(single)
    assert set(deletes) == {False, True}
