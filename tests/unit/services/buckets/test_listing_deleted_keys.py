"""Tests listings among deleted keys and over many erasure sets: their results under faults, and their counted work."""

from __future__ import annotations

import random
from typing import Any

import pytest

from node.base.errors import QuorumLost
from node.base.model.listings import ListRequest, ObjectListing
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.record import RecordKind
from node.services.buckets import listing, paged_scan
from tests.fakes.catalog_rows import Work, count_work, write_keys
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.buckets.listings import oracle

READ_QUORUM = 8


async def fetch_page(world: InProcessCluster, at: int = 1, **options: Any) -> ObjectListing:
    return await world.on(
        at, lambda o, d: o.list_objects("bucket", ListRequest(**options), deadline=d)
    )


async def fetch_all_pages(world: InProcessCluster, **options: Any) -> list[ObjectListing]:
    """Follows the markers, and requests each page from the next node."""
    pages = [await fetch_page(world, **options)]
    while (after := pages[-1].next_after) is not None:
        assert "\0" not in after, "XML cannot carry it"
        pages.append(await fetch_page(world, 1 + len(pages) % 4, after=after, **options))
        assert pages[-1].next_after is None or pages[-1].next_after > after
    return pages


def list_names(pages: list[ObjectListing]) -> list[str]:
    names: list[str] = []
    for page in pages:
        merged = [o.key for o in page.objects] + ["group " + p for p in page.common_prefixes]
        names += sorted(merged, key=lambda name: name.removeprefix("group "))
    return names


@pytest.mark.ci_cases(0, 14, 23, 167)
@pytest.mark.parametrize("seed", [*range(8), 14, 23, 167])
def test_pages_match_the_model_with_stale_drives_and_no_time(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(listing, "MAX_SKIPPED_ROWS", rng.choice([1, 3, 20]))
    monkeypatch.setattr(paged_scan, "LIST_PAGE_S", rng.choice([0.0, 0.0, 0.01, 10.0]))
    names = sorted({"".join(rng.choices("ab/é", k=rng.randint(1, 5))) for _ in range(150)})

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        live: set[str] = set()
        for kind in (RecordKind.OBJECT, *rng.choices(list(RecordKind), k=4), RecordKind.TOMBSTONE):
            first = rng.randrange(len(names))
            keys = rng.choice([names[first : first + 60], rng.sample(names, min(90, len(names)))])
            stale = rng.sample(range(16), rng.choice([0, 1, 4, 7]))
            write_keys(world, keys, kind, misses=lambda _, slot, stale=stale: slot in stale)
            live = live | set(keys) if kind is RecordKind.OBJECT else live - set(keys)
            prefix, delimiter = rng.choice(["", "", "a", "a/"]), rng.choice(["", "/", "/", "b/"])
            limit = rng.choice([2, 7, 1000])
            pages = await fetch_all_pages(world, prefix=prefix, delimiter=delimiter, limit=limit)
            assert list_names(pages) == oracle(live, prefix, delimiter), (prefix, delimiter, limit)
            assert all(len(p.objects) + len(p.common_prefixes) <= limit for p in pages)

    simulate(scenario, seed=seed, drives=12 if seed % 2 else 4, has_layout=seed % 4 == 1)


@pytest.mark.ci_cases("d/{:05}--2", "d{:05}/-/-2")
@pytest.mark.system
@pytest.mark.parametrize(
    ("pattern", "delimiter", "kind"),
    [
        ("d/{:05}", "", RecordKind.TOMBSTONE),
        ("d/{:05}", "/", RecordKind.TOMBSTONE),
        ("d{:05}/", "/", RecordKind.TOMBSTONE),
        ("d/{:05}", "/", RecordKind.MARKER),
    ],
)
def test_skipping_deleted_keys_is_less_work_than_listing_them(
    pattern: str, delimiter: str, kind: RecordKind
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = [*map(pattern.format, range(4500))]
        write_keys(world, [*keys, "last"])
        with count_work(world) as listed:
            assert len(list_names(await fetch_all_pages(world))) == len(keys) + 1
        write_keys(world, keys, kind)
        with count_work(world) as skipped:
            page = await fetch_page(world, delimiter=delimiter, limit=1)
        assert list_names([page]) == ["last"] and page.next_after is None
        assert skipped.rows <= listed.rows
        assert skipped.ops.total() <= listed.ops.total() / 2

    simulate(scenario)


def test_node_that_missed_the_deletes_costs_no_lookups() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = [f"{n:05}" for n in range(3000)]
        write_keys(world, [*keys, "last"])
        write_keys(world, keys, RecordKind.TOMBSTONE, misses=lambda _, slot: slot < 4)
        with count_work(world) as work:
            assert list_names([await fetch_page(world, limit=1)]) == ["last"]
        assert work.ops["Read"] == 0 and work.ops["Scan"] <= 6 * READ_QUORUM

    simulate(scenario)


def test_slow_drives_truncate_the_page_before_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "MAX_SKIPPED_ROWS", 10)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        write_keys(world, [f"d/{n:04}" for n in range(1500)], RecordKind.TOMBSTONE)
        write_keys(world, ["d/last"])
        for disk in world.all_disks():
            disk.delay_s = 0.2
        began = world.clock.monotonic()
        page = await fetch_page(world, delimiter="/")
        assert world.clock.monotonic() - began < paged_scan.LIST_PAGE_S + 1
        assert not list_names([page]) and page.next_after is not None
        assert list_names(await fetch_all_pages(world, delimiter="/")) == ["group d/"]

    simulate(scenario)


def test_lost_quorum_truncates_a_page_that_has_made_progress(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listing, "MAX_SKIPPED_ROWS", 10)

    def refuse_later_scans(op: drive_ops.DriveOp) -> DriveFault | None:
        return DriveFault.IO if isinstance(op, drive_ops.Scan) and op.after >= b"19" else None

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        write_keys(world, [f"{n:02}" for n in range(50)], RecordKind.TOMBSTONE)
        for disk in world.all_disks():
            disk.refuse = refuse_later_scans
        assert (await fetch_page(world)).next_after == "19"
        with pytest.raises(QuorumLost):
            await fetch_page(world, after="19")

    simulate(scenario)


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_upload_listing_continues_after_empty_pages(
    delimiter: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = ["a", "a", "b/", "b/", "b/1", "b/2", "b/3", "c/1", "c/2", "d", "d", "d"]
        remaining = []
        for number, key in enumerate(keys):
            upload = await world.on(
                1, lambda o, d, k=key: o.create_upload("bucket", k, NewObjectMetadata(), deadline=d)
            )
            if number in (4, 6, 10, 11):
                remaining.append((key, upload.upload_id))
            else:
                await world.on(
                    1,
                    lambda o, d, u=upload: o.abort_upload("bucket", u.key, u.upload_id, deadline=d),
                )
        await world.repair()
        monkeypatch.setattr(listing, "MAX_SKIPPED_ROWS", 1)
        monkeypatch.setattr(paged_scan, "LIST_PAGE_S", 0.0)
        options = {"after": "", "after_id": "", "delimiter": delimiter}
        pages = []
        while options["after"] or not pages:
            page = await world.on(
                1, lambda o, d: o.list_uploads("bucket", ListRequest(**options), deadline=d)
            )
            options.update(after=page.next_key or "", after_id=page.next_upload_id or "")
            pages.append(page)
        assert not pages[0].uploads and not pages[0].common_prefixes
        uploads = [(one.key, one.upload_id) for page in pages for one in page.uploads]
        prefixes = [name for page in pages for name in page.common_prefixes]
        assert (uploads, prefixes) == ((remaining[2:], ["b/"]) if delimiter else (remaining, []))

    simulate(scenario)


def measure_first_page(sets: int) -> Work:
    found = []

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = [f"{n:05}" for n in range(2500)]
        write_keys(world, keys)
        with count_work(world) as work:
            assert list_names([await fetch_page(world)]) == keys[:1000]
        found.append(work)

    simulate(scenario, drives=4 * sets)
    return found[0]


def test_page_over_24_sets_reads_less_than_twice_the_rows_of_two() -> None:
    few, many = measure_first_page(2), measure_first_page(24)
    assert many.rows <= 1.5 * few.rows
    assert many.messages <= 2 * few.messages <= 4
    assert many.ops["Scan"] <= (24 + 2) * READ_QUORUM  # the fixed cost of a set, and rare refills


def test_keys_that_are_all_in_one_set_are_listed_in_one_round() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        engine = world.node(1).engine
        names = (f"{n:05}" for n in range(10_000))
        keys = [key for key in names if engine.cluster.set_for_key("bucket", key).index == 3]
        write_keys(world, keys)
        with count_work(world) as work:
            entries, _ = await world.on(
                1,
                lambda o, d: o.lister.list_entries(
                    "bucket", prefix=b"", after=b"", limit=1000, deadline=d
                ),
            )
        assert [entry.key.decode() for entry in entries][:1000] == keys[:1000]
        assert work.ops["Scan"] == (6 + 1) * READ_QUORUM

    simulate(scenario, drives=4 * 6)
