"""Tests that the cache of deleted runs never hides a key of a real RocksDB catalog, and that it saves the steps."""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import listing_row_digest
from node.storage_engine.catalog import deleted_runs, listing_scan
from node.storage_engine.catalog.scans import ScanOps
from tests.contract.drive_harness import object_record, tombstone
from tests.contract.storage_engine.catalog_drive import Drive

HORIZON = ep.first_epoch_of_revision(1)


class Bucket:
    """Changes the keys of one drive through its operations, and remembers which are live."""

    def __init__(self, drive: Drive) -> None:
        self.drive = drive
        self.live: set[bytes] = set()
        self.tombstones: dict[bytes, bytes] = {}
        self._epoch = ep.ZERO
        drive.catalog.garbage.step_bytes = 4096

    def write(self, key: bytes, *, is_live: bool) -> None:
        base, name = self._epoch, b"b\0" + key
        epoch = self._epoch = ep.make_epoch(ep.epoch_number(base) + 1, bytes(ep.ATTEMPT_BYTES))
        record = object_record(epoch, base) if is_live else tombstone(epoch, base)
        vote, _ = self.drive.keys.commit(drive_ops.Commit(name, record))
        assert isinstance(vote, drive_ops.CommitVote) and vote.accepted
        self.drive.keys.mark_committed(drive_ops.MarkCommitted(name, epoch))
        self.live.discard(key)
        self.tombstones.pop(key, None)
        if is_live:
            self.live.add(key)
        else:
            self.tombstones[key] = epoch

    def collect(self, keys: list[bytes]) -> None:
        self.drive.catalog.write_pending_batch()  # so that RocksDB has rows to delete
        for key in keys:
            self.drive.keys.purge_tombstones([(b"b\0" + key, self.tombstones.pop(key))])

    def scan(
        self, prefix: bytes = b"", after: bytes = b"", hide_below: bytes = HORIZON
    ) -> tuple[list[bytes], int]:
        """Returns the listed keys and the number of pages."""
        keys: list[bytes] = []
        for pages in range(1, 1000):
            op = drive_ops.Scan("b", prefix, after, max_skipped=50, hide_below=hide_below)
            page, _ = ScanOps(self.drive.catalog).list_objects(op)
            assert isinstance(page, drive_ops.ListingPage)
            keys += [entry.key for entry in page.entries]
            if not page.more:
                return keys, pages
            after = page.end or keys[-1]
        raise AssertionError("the scan does not advance")


@pytest.fixture
def bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    monkeypatch.setattr(listing_scan, "MAX_GARBAGE_BYTES", 16 * 1024)
    drive = Drive(tmp_path)
    yield Bucket(drive)
    drive.engine.close()


@pytest.mark.parametrize("seed", range(3))
def test_scans_list_exactly_the_live_keys(
    bucket: Bucket, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deleted_runs, "MIN_RUN_ROWS", 2)
    monkeypatch.setattr(deleted_runs, "MAX_RUNS", 8)
    monkeypatch.setattr(listing_scan, "_MAX_DELETED_RUN", 10)
    monkeypatch.setattr(listing_scan, "UNTRACKED_ROWS", seed)
    rng = random.Random(seed)
    names = sorted(b"%d" % number for number in range(400))  # some are prefixes of others
    for _ in range(600):
        at = rng.randrange(len(names))
        some = names[at : at + rng.choice((1, 1, 5, 60))]
        action = rng.choice(("put", "delete", "collect"))
        if action == "collect":
            bucket.collect([key for key in some if key in bucket.tombstones])
        else:
            for key in some[:2] if action == "put" else some:
                bucket.write(key, is_live=action == "put")
        prefix, after = rng.choice((b"", b"", b"1", b"23")), rng.choice((b"", rng.choice(names)))
        shows_tombstones = rng.random() < 0.1
        expected = bucket.live | (bucket.tombstones.keys() if shows_tombstones else set())
        hide_below = ep.make_epoch(0, b"\1" * 16) if shows_tombstones else HORIZON
        listed, _ = bucket.scan(prefix, after, hide_below)
        assert listed == sorted(k for k in expected if k.startswith(prefix) and k > after)
        assert len(bucket.drive.catalog.deleted_runs.runs) <= 8


@pytest.mark.parametrize("collected", ["never", "before the first scan", "after the first scan"])
def test_deleted_keys_are_stepped_over_once(bucket: Bucket, collected: str) -> None:
    deleted = [b"m%04d" % number for number in range(2000)]
    for key in deleted:
        bucket.write(key, is_live=False)
    if collected == "before the first scan":
        bucket.collect(deleted)
    assert bucket.scan()[1] > 10
    if collected == "after the first scan":
        bucket.collect(deleted)
    assert bucket.scan() == ([], 1)
    for key in (b"a", b"m1000", b"z"):
        bucket.write(key, is_live=True)
    assert bucket.scan() == ([b"a", b"m1000", b"z"], 1)


@pytest.mark.parametrize(("limit", "last_key"), [(20, b"095"), (1000, b"z")])
def test_a_row_digest_matches_until_a_covered_key_changes(
    bucket: Bucket, limit: int, last_key: bytes
) -> None:
    for number in range(200):
        bucket.write(b"%03d" % number, is_live=number % 5 == 0)
    run = ScanOps(bucket.drive.catalog).list_objects
    scan = partial(drive_ops.Scan, "b", limit=limit, hide_below=HORIZON)
    in_doubt = ep.make_epoch(1000, bytes(ep.ATTEMPT_BYTES))
    base = bucket.tombstones[b"002"]
    for change in (
        lambda: bucket.write(last_key, is_live=True),
        lambda: bucket.write(b"0", is_live=True),
        lambda: bucket.write(b"001", is_live=True),
        lambda: bucket.write(b"005", is_live=False),
        lambda: bucket.drive.keys.commit(
            drive_ops.Commit(b"b\0" + b"002", object_record(in_doubt, base))
        ),
    ):
        digest = listing_row_digest(run(scan(wants_writes=True))[0])
        assert run(scan(known_rows=digest))[0] == drive_ops.DigestMatch()
        change()
        assert run(scan(known_rows=digest))[0] == run(scan())[0]


@pytest.mark.parametrize("deleted", [[], [20], [number for number in range(200) if number % 5]])
def test_a_shortened_page_has_the_row_digest_of_a_shorter_scan(bucket: Bucket, deleted) -> None:
    for number in range(200):
        bucket.write(b"%03d" % number, is_live=number not in deleted)
    run = ScanOps(bucket.drive.catalog).list_objects
    scan = partial(drive_ops.Scan, "b", hide_below=HORIZON, wants_writes=True, may_be_cut=True)
    whole, _ = run(scan())
    for size in range(10, 40):
        digest = listing_row_digest(replace(whole, entries=whole.entries[:size], more=True))
        assert digest == listing_row_digest(run(scan(limit=size))[0])
        assert run(scan(known_rows=digest))[0] == drive_ops.DigestMatch()


def test_an_iterator_that_ends_early_gives_no_row_digest(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(300):  # later scans seek past the first 100, and read the rows separately
        bucket.write(b"%03d" % number, is_live=number % 5 == 0 and number >= 100)
    run, engine = ScanOps(bucket.drive.catalog).list_objects, bucket.drive.engine
    scan = partial(drive_ops.Scan, "b", limit=30, hide_below=HORIZON)

    def fetch_digest():
        return listing_row_digest(run(scan(wants_writes=True))[0])

    digest, scan_values = fetch_digest(), engine.scan_values
    assert digest and fetch_digest() == digest
    monkeypatch.setattr(engine, "scan_values", lambda *a, **k: list(scan_values(*a, **k))[:-1])
    assert fetch_digest() is None
    assert run(scan(known_rows=digest))[0] == run(scan())[0]
