"""Tests that a Scan on a real RocksDB catalog does bounded work among collected tombstones and other unlisted rows."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.storage_engine.catalog import listing_scan, row_format
from node.storage_engine.errors import DriveError
from tests.property.catalog_listing import OBJECT, TOMBSTONE, Listing

HORIZON = ep.first_epoch_of_revision(1)


@pytest.fixture
def drive(tmp_path: Path) -> Iterator[Listing]:
    one = Listing(tmp_path)
    yield one
    one.engine.close()


def scan_all(drive: Listing, op: drive_ops.Scan) -> list[drive_ops.ListingPage]:
    pages: list[drive_ops.ListingPage] = []
    while not pages or pages[-1].more:
        page, _ = drive.scans.list_objects(op)
        assert isinstance(page, drive_ops.ListingPage)
        same, _ = drive.scans.list_objects(
            rec.replace(op, known=drive_ops.listing_page_digest(page))
        )
        assert isinstance(same, drive_ops.DigestMatch)
        assert not page.more or page.end > op.after
        pages.append(page)
        op = rec.replace(op, after=page.end)
    return pages


@pytest.mark.parametrize("delimiter", [b"", b"/"])
@pytest.mark.parametrize("is_flushed", [False, True])
def test_collected_keys_are_crossed_in_steps(
    drive: Listing, delimiter: bytes, is_flushed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing_scan, "MAX_GARBAGE_BYTES", 64 * 1024)
    drive.catalog.garbage.step_bytes = 4096
    deleted = {f"d/{n:04}": TOMBSTONE for n in range(3000)}
    bucket = drive.bucket({"a": OBJECT, **deleted, "z": OBJECT})
    drive.catalog.write_pending_batch()
    for key in deleted:
        name = rec.catalog_key(bucket, key)
        epoch = drive.catalog.load_key_state(name).highest
        drive.keys.purge_tombstones([(name, epoch)])
    drive.catalog.write_pending_batch()
    if is_flushed:
        drive.engine.row_files.flush()
    pages = scan_all(drive, drive_ops.Scan(bucket, delimiter=delimiter, max_skipped=100))
    assert [entry.key for page in pages for entry in page.entries] == [b"a", b"z"]
    ends = [int(page.end.removeprefix(b"d/")) for page in pages[:-1]]
    assert max(b - a for a, b in zip([0, *ends], [*ends, 3000], strict=True)) < 500
    # A caller that sets no limit cannot continue after an empty page.
    [whole] = scan_all(drive, drive_ops.Scan(bucket, delimiter=delimiter))
    assert [entry.key for entry in whole.entries] == [b"a", b"z"]


def test_promises_and_hidden_tombstones_count_as_skipped(drive: Listing) -> None:
    bucket = drive.bucket({f"t{n}": TOMBSTONE for n in range(5)} | {"z": OBJECT})
    for n in range(5):
        epoch = ep.make_epoch(1, bytes(ep.ATTEMPT_BYTES))
        drive.keys.fence(drive_ops.Fence(rec.catalog_key(bucket, f"p{n}"), epoch))
    pages = scan_all(drive, drive_ops.Scan(bucket, max_skipped=4, hide_below=HORIZON))
    assert [(len(p.entries), p.end, p.hidden) for p in pages] == [
        (0, b"p3", 0),
        (0, b"t2", 3),
        (1, b"", 2),
    ]


def test_tombstone_of_a_newer_placement_is_not_hidden(drive: Listing) -> None:
    bucket = drive.bucket({"t": TOMBSTONE})
    [page] = scan_all(drive, drive_ops.Scan(bucket, hide_below=ep.first_epoch_of_revision(0)))
    assert [entry.key for entry in page.entries] == [b"t"]


def test_object_that_is_corrupted_into_a_tombstone_fails_the_scan(drive: Listing) -> None:
    bucket = drive.bucket({"key": OBJECT})
    drive.catalog.write_pending_batch()
    row = row_format.REGISTER + rec.catalog_key(bucket, "key")
    value = bytearray(drive.engine.get(row) or b"")
    value[value.index(rec.HEAD) + rec.KIND_AT] = rec.RecordKind.TOMBSTONE
    drive.engine.write({row: bytes(value)}, {})
    with pytest.raises(DriveError):
        drive.scans.list_objects(drive_ops.Scan(bucket, hide_below=HORIZON))


@pytest.mark.parametrize("limit", [2, 100])
def test_proven_prefixes_hide_nothing_between_them(drive: Listing, limit: int) -> None:
    keys = ["a/", "a/1", "b/é", "b0", "c/1", "d/1", "d/2", "e/1"]
    op = drive_ops.Scan(drive.bucket(dict.fromkeys(keys, OBJECT)), delimiter=b"/", limit=limit)
    proven = (b"a/", b"b/", b"d/", b"e/")
    plain, _ = drive.scans.list_objects(op)
    entries = [drive_ops.ListingEntry(e.key, 0) if e.key in proven else e for e in plain.entries]
    page, _ = drive.scans.list_objects(rec.replace(op, proven=proven))
    assert page == rec.replace(plain, entries=tuple(entries))


@pytest.mark.parametrize("seed", range(6))
def test_folders_of_any_size_are_listed_like_their_keys(drive: Listing, seed: int) -> None:
    rng = random.Random(seed)
    sizes = rng.choice([(1, 2), (0, 1, 7, 8, 9), (0, 1, 1, 1, 30)])
    keys = []
    for name in range(60):
        keys += [f"{name}/{n}" for n in range(rng.choice(sizes))] or [f"{name}"]
    names = sorted({"".join(key.partition("/")[:2]).encode() for key in keys})
    proven = tuple(name for name in names if name.endswith(b"/") and rng.random() < 0.9)
    bucket = drive.bucket(dict.fromkeys(keys, OBJECT))
    drive.bucket({"0/other": OBJECT})
    for limit in (1, 17, 100):
        op = drive_ops.Scan(bucket, delimiter=b"/", limit=limit, proven=proven)
        page, _ = drive.scans.list_objects(op)
        assert [entry.key for entry in page.entries] == names[:limit]
        assert page.more == (limit < len(names))
