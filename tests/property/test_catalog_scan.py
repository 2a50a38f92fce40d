"""Compares the listings of a drive's catalog with a sorted dictionary."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.repair_ops import RepairOps
from tests.property.catalog_listing import OBJECT, TOMBSTONE, UNDECIDED, Listing

names = st.text(alphabet="ab/é", min_size=1, max_size=5)
contents = st.dictionaries(
    names, st.sampled_from([OBJECT, OBJECT, TOMBSTONE, UNDECIDED]), max_size=25
)


@pytest.fixture(scope="module")
def listing() -> Iterator[Listing]:
    root = Path(tempfile.mkdtemp(dir="/dev/shm" if os.path.isdir("/dev/shm") else None))
    one = Listing(root)
    yield one
    one.engine.close()
    shutil.rmtree(root)


def model(
    keys: dict[str, str], prefix: bytes, after: bytes, delimiter: bytes
) -> list[tuple[bytes, int, bool]]:
    """Returns the expected (key or common prefix, kind, committed) entries.

    A common prefix appears once, at its first committed object. Earlier tombstones and in-doubt keys appear singly.
    """
    kinds = {OBJECT: 1, TOMBSTONE: 2, UNDECIDED: 1}
    listed: list[tuple[bytes, int, bool]] = []
    seen: set[bytes] = set()
    for key, kind in sorted((k.encode(), v) for k, v in keys.items()):
        if not key.startswith(prefix) or key <= after:
            continue
        cut = key.find(delimiter, len(prefix)) if delimiter else -1
        group = key[: cut + len(delimiter)] if cut >= 0 else b""
        if group and (group in seen or group == after):
            continue
        if group and kind == OBJECT:
            seen.add(group)
            listed.append((group, 0, False))
        else:
            listed.append((key, kinds[kind], kind != UNDECIDED))
    return listed


@example({"a": TOMBSTONE, "ba": TOMBSTONE, "bba": UNDECIDED}, "", "a", "", 1)
@example({"a/": TOMBSTONE, "a/b": OBJECT, "b": OBJECT}, "", "/", "", 1)
@settings(max_examples=150, deadline=None, database=None)
@given(
    contents,
    st.sampled_from(["", "a", "a/", "b", "a/é"]),
    st.sampled_from(["", "/", "a"]),
    st.sampled_from(["", "a", "a/", "a/a", "b", "é", "a/b/"]),
    st.integers(1, 6),
)
def test_concatenated_pages_match_the_model(
    listing: Listing, keys: dict[str, str], prefix: str, delimiter: str, after: str, limit: int
) -> None:
    bucket = listing.bucket(keys)
    op = drive_ops.Scan(bucket, prefix.encode(), after.encode(), delimiter.encode(), limit, True)
    found = listing.pages(op)
    expected = model(keys, op.prefix, op.after, op.delimiter)
    assert [(e.key, e.kind, e.decided) for e in found] == expected
    for entry in found:
        if entry.kind == 1:
            assert (entry.size, entry.mtime_ns) == (len(entry.key.decode()), 7)
            assert rec.decode(entry.record).etag == entry.etag == entry.key.decode()
    page, _ = listing.scans.list_objects(op)
    assert isinstance(page, drive_ops.ListingPage)
    same, _ = listing.scans.list_objects(rec.replace(op, known=drive_ops.listing_page_digest(page)))
    assert isinstance(same, drive_ops.DigestMatch)


def test_page_digest_matches_only_the_same_writes(listing: Listing) -> None:
    here, there = {"a": OBJECT, "b": UNDECIDED, "c": TOMBSTONE}, {"a": OBJECT, "b": OBJECT}
    pages = []
    for keys in (here, there, here | {"d": OBJECT}):
        page, _ = listing.scans.list_objects(drive_ops.Scan(listing.bucket(keys)))
        assert isinstance(page, drive_ops.ListingPage)
        pages.append(page)
    bucket = f"bucket{listing.number:05d}"
    more = drive_ops.ListingPage(pages[-1].entries, True)
    for other in (*pages[:-1], more):
        answer, _ = listing.scans.list_objects(
            drive_ops.Scan(bucket, known=drive_ops.listing_page_digest(other))
        )
        assert answer == pages[-1]


def test_raw_page_digest_matches_only_the_same_writes(listing: Listing) -> None:
    keys = {"a": OBJECT, "b": UNDECIDED, "c": TOMBSTONE}
    older, start = (listing.bucket(keys).encode() for _ in range(2))
    other, _ = listing.scans.list_catalog_entries(drive_ops.ListEntries(older))
    page, _ = listing.scans.list_catalog_entries(drive_ops.ListEntries(start))
    assert isinstance(page, drive_ops.CatalogPage) and isinstance(other, drive_ops.CatalogPage)
    for known, same in (
        (page, True),
        (drive_ops.CatalogPage(page.entries, page.floor, True), False),
        (drive_ops.CatalogPage(page.entries[:-1], page.floor, False), False),
        (other, False),
    ):
        answer, _ = listing.scans.list_catalog_entries(
            drive_ops.ListEntries(start, known=drive_ops.catalog_page_digest(known))
        )
        assert isinstance(answer, drive_ops.CatalogPage) and answer.same == same
        assert answer.entries == (() if same else page.entries)
        assert answer.floor == page.floor
    first, _ = listing.scans.list_catalog_entries(drive_ops.ListEntries(start, 2))
    assert isinstance(first, drive_ops.CatalogPage) and first.more
    again, _ = listing.scans.list_catalog_entries(
        drive_ops.ListEntries(start, 2, known=drive_ops.catalog_page_digest(first))
    )
    assert isinstance(again, drive_ops.CatalogPage) and again.same

    # A corrupt row changes the digest.
    key = page.entries[0].key
    engine = listing.catalog.engine
    value = engine.get(row_format.REGISTER + key)
    assert value is not None
    engine.write({row_format.REGISTER + key: value[:-9] + bytes((value[-9] ^ 1,)) + value[-8:]}, {})
    corrupt, _ = listing.scans.list_catalog_entries(
        drive_ops.ListEntries(start, known=drive_ops.catalog_page_digest(page))
    )
    assert isinstance(corrupt, drive_ops.CatalogPage) and not corrupt.same
    assert (corrupt.entries[0].key, corrupt.entries[0].newest) == (key, b"")


def test_raw_entries_and_pending_work_are_paginated(listing: Listing) -> None:
    bucket = listing.bucket({f"k{i}": UNDECIDED if i % 3 else OBJECT for i in range(20)})
    start = bucket.encode() + b"\0"
    walked: list[drive_ops.CatalogEntry] = []
    after = start
    while not walked or walked[-1].key < start + b"k9":
        page, _ = listing.scans.list_catalog_entries(drive_ops.ListEntries(after, 7))
        assert isinstance(page, drive_ops.CatalogPage)
        walked.extend(page.entries)
        after = page.entries[-1].key
    mine = {e.key[len(start) :].decode(): e for e in walked if e.key.startswith(start)}
    assert sorted(mine) == sorted(f"k{i}" for i in range(20))
    assert all(e.alone and e.kind == 1 for e in mine.values())
    assert {k for k, e in mine.items() if not e.decided} == {f"k{i}" for i in range(20) if i % 3}

    queued = rec.catalog_key(bucket, "k0")
    listing.keys.enqueue_repair(drive_ops.EnqueueRepair(queued, mine["k0"].newest, (4, 2)))
    listing.keys.enqueue_repair(drive_ops.EnqueueRepair(queued, mine["k0"].newest, (3,)))
    repair_ops = RepairOps(listing.catalog)
    pending: list[drive_ops.PendingEntry] = []
    after = start
    while True:
        one, _ = repair_ops.list_in_doubt(drive_ops.ListPending(after, 3))
        assert isinstance(one, drive_ops.PendingPage)
        pending.extend(one.entries)
        if not one.more:
            break
        after = one.entries[-1].key
    ours = [e for e in pending if e.key.startswith(start)]
    assert {e.key for e in ours} == {rec.catalog_key(bucket, f"k{i}") for i in range(20) if i % 3}
    while not listing.catalog.backlog.is_counted:
        listing.catalog.backlog.count_next_page()
    repairs, _ = listing.catalog.backlog.list_repairs(
        drive_ops.ListRepairs((2, 3, 4), 0, 2**62, 10)
    )
    assert [e.key for e in repairs.entries] == [queued]
    depth = one.depth_repair
    listing.keys.mark_repaired(drive_ops.MarkRepaired(queued, mine["k0"].newest))
    listing.keys.mark_repaired(drive_ops.MarkRepaired(queued, mine["k0"].newest))
    after_repair, _ = repair_ops.list_in_doubt(drive_ops.ListPending(start, 100))
    assert isinstance(after_repair, drive_ops.PendingPage)
    assert after_repair.depth_repair == depth - 1
