"""Tests of the markers of ListObjectVersions while versions are deleted, and of pages that run out of time."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from node.base.protocol.record import SYSTEM_BUCKET, RecordKind
from node.services.buckets.listing import KeyLister
from tests.fakes.catalog_rows import write_keys
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.buckets.listings import Row, delete_together, list_page
from tests.unit.services.objects.versioning import delete, put, versioned


def test_deleting_each_page_before_the_next_misses_no_version() -> None:
    """The version after the marker has become the current one by then."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        written = [("k", await put(world, "k", b"")) for _ in range(8)]
        seen: list[Row] = []
        markers = ("", "")
        while not seen or markers[0]:
            page = await list_page(world, markers, limit=3)
            rows = [(one.key, one.version_id) for one in page.versions]
            await delete_together(world, rows)
            seen, markers = seen + rows, (page.next_key, page.next_version)
        assert seen == written[::-1]

    simulate(scenario, drives=1)


def test_version_that_becomes_noncurrent_during_a_page_is_listed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise lifecycle takes the new delete marker for the key's only version, and undoes the delete."""
    monkeypatch.setattr("node.services.buckets.listing.MAX_SKIPPED_ROWS", 2)
    list_entries = KeyLister.list_entries

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        write_keys(world, [f"a{n}" for n in range(5)], RecordKind.TOMBSTONE)
        version = await put(world, "k", b"")
        scanned, deleted = asyncio.Event(), asyncio.Event()

        async def pause_after_noncurrent_scan(
            lister: KeyLister, bucket: str, **options: Any
        ) -> Any:
            found = await list_entries(lister, bucket, **options)
            if bucket == SYSTEM_BUCKET and not scanned.is_set():
                scanned.set()
                await deleted.wait()
            return found

        monkeypatch.setattr(KeyLister, "list_entries", pause_after_noncurrent_scan)
        listing = asyncio.create_task(list_page(world, ("", "")))
        await scanned.wait()
        await world.delete("k")
        deleted.set()
        marker, *older = (await listing).versions
        assert marker.is_delete_marker and [one.version_id for one in older] == [version]

    simulate(scenario, drives=1)


async def write_history(world: InProcessCluster, rng: random.Random) -> list[Row]:
    """Writes and deletes versions, with a null version at any place. Returns those left, in listing order."""
    await versioned(world)
    left: dict[str, list[str]] = {}
    for key in ("a", "a/", "a/x", "b/x", "b/y", "c", "d"):
        left[key] = [await put(world, key, b"") for _ in range(rng.randrange(9))]
    await versioned(world, "Suspended")
    for key in rng.sample(sorted(left), 4):
        left[key].append(await put(world, key, b""))
    await versioned(world)
    for key, ids in left.items():
        ids += [await put(world, key, b"") for _ in range(rng.randrange(9))]
        for version in rng.sample(ids, int(len(ids) * rng.choice((0.3, 0.8, 1)))):
            await delete(world, key, version)
            ids.remove(version)
    await asyncio.sleep(1)
    return [(key, version) for key, ids in left.items() for version in reversed(ids)]


@pytest.mark.system
@pytest.mark.ci_cases(0, 1)
@pytest.mark.parametrize("seed", range(4))
def test_pages_without_time_list_every_version_once(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.services.buckets.paged_scan.LIST_PAGE_S", 0.0)
    monkeypatch.setattr("node.services.buckets.listing.MAX_SKIPPED_ROWS", 2)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        history = await write_history(world, random.Random(seed))
        short_pages = 0
        for delimiter, limit in (("", 1), ("", 2), ("/", 1), ("/", 3)):
            rolled_up = (
                (key[:2], "") if delimiter and "/" in key else (key, version)
                for key, version in history
            )
            expected = list(dict.fromkeys(rolled_up))
            seen: list[Row] = []
            markers = ("", "")
            for _ in range(200):
                page = await list_page(world, markers, delimiter=delimiter, limit=limit)
                rows = [(one.key, one.version_id) for one in page.versions]
                rows += [(prefix, "") for prefix in page.common_prefixes]
                seen += sorted(rows, key=lambda row: row[0])
                markers = page.next_key, page.next_version
                if not page.next_key:
                    break
                short_pages += len(rows) < limit
            assert (seen, markers) == (expected, ("", ""))
        assert short_pages

    simulate(scenario, drives=1)
