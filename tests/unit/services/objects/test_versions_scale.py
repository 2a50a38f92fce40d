"""Compares the rows that drives read for the versions of one key, at a size and at ten times that size."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from node.base.model.versions import next_version_id
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import SYSTEM_BUCKET, RecordKind
from node.base.protocol.register import EntryRow, KeyRegister, RegisterEntry
from node.services.objects.version_names import noncurrent_record_name
from tests.fakes.catalog_rows import count_work
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.buckets.listings import delete_together, list_page
from tests.unit.services.objects.versioning import delete, get, put, versioned

SIZE, PAGE = 100, 10


async def count_rows(world: InProcessCluster, request: Awaitable[object]) -> int:
    """Returns the rows scanned plus the drive operations, which read a few rows each."""
    with count_work(world) as work:
        await request
        await asyncio.sleep(0.1)  # until the commit notifications have arrived
    return work.rows + work.ops.total() - work.ops["HealthCheck"]


async def add_versions(world: InProcessCluster, count: int) -> list[str]:
    """Gives the key "k" a current version, and stores delete markers below it. Returns all ids, newest first."""
    await world.bucket()
    await versioned(world)
    ids = [await put(world, "k", b"current")]
    now_ns = int(world.clock.now() * 1e9)
    for number in range(1, count):
        epoch, mtime_ns = ep.make_epoch(1, number.to_bytes(16)), now_ns - number * 10**9
        ids.append(next_version_id(epoch, mtime_ns, None))
        marker = records.replace(
            records.new_tombstone(epoch, ep.ZERO, mtime_ns, 0),
            kind=RecordKind.MARKER,
            version_id=ids[-1],
        )
        entry = RegisterEntry(epoch, True, EntryRow(epoch, ep.ZERO, records.encode(marker), b""))
        key = records.catalog_key(SYSTEM_BUCKET, noncurrent_record_name("bucket", "k", ids[-1]))
        for node in world.up():
            node.drives[0].catalog.store_key_state(key, KeyRegister(epoch, (entry,)))
    await asyncio.sleep(1)
    return ids


async def check_page(world: InProcessCluster, marker: str, expected: list[str]) -> None:
    page = await list_page(world, ("k" if marker else "", marker), limit=PAGE)
    assert [one.version_id for one in page.versions] == expected[:PAGE]


Costs = dict[str, float]
Measurement = Callable[[InProcessCluster, list[str]], Awaitable[Costs]]


async def measure_pages(world: InProcessCluster, ids: list[str]) -> Costs:
    middle = len(ids) // 2
    return {
        "first": await count_rows(world, check_page(world, "", ids)),
        "middle": await count_rows(world, check_page(world, ids[middle], ids[middle + 1 :])),
    }


async def measure_deletes(world: InProcessCluster, ids: list[str], doomed: list[str]) -> Costs:
    """Deletes `doomed` in order, the last few singly, and then uses what is left among their tombstones."""
    costs: Costs = {"batch": 0}
    bulk, singles = doomed[:-5], doomed[-5:]
    for at in range(0, len(bulk), 40):
        rows = [("k", version) for version in bulk[at : at + 40]]
        costs["batch"] += await count_rows(world, delete_together(world, rows)) / len(bulk)
    left = sorted(set(ids) - set(doomed))
    costs["single"] = sum(
        [await count_rows(world, delete(world, "k", one, at=1)) for one in singles]
    )
    # The first listing on a drive steps over the tombstones, which adds to the cost of each delete.
    costs["first page"] = await count_rows(world, check_page(world, "", left)) / len(doomed)
    costs["page"] = await count_rows(world, check_page(world, "", left))
    costs["put"] = await count_rows(world, put(world, "k", b"new"))
    costs["get"] = await count_rows(world, get(world, "k"))
    return costs


MEASUREMENTS: dict[str, Measurement] = {
    "pages": measure_pages,
    "newest first": lambda w, ids: measure_deletes(w, ids, ids[:-5]),
    "oldest first": lambda w, ids: measure_deletes(w, ids, ids[:4:-1]),
    "noncurrent only": lambda w, ids: measure_deletes(w, ids, ids[1:-5]),
}


@pytest.mark.system
@pytest.mark.parametrize("name", MEASUREMENTS)
def test_ten_times_the_versions_cost_at_most_twice_the_rows(name: str) -> None:
    costs: list[Costs] = []
    for size in (SIZE, 10 * SIZE):

        async def scenario(world: InProcessCluster, size: int = size) -> None:
            costs.append(await MEASUREMENTS[name](world, await add_versions(world, size)))

        simulate(scenario, drives=1)
    small, large = costs
    assert all(small.values())
    assert {what: (small[what], n) for what, n in large.items() if n > 2 * small[what]} == {}
