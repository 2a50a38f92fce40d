"""Tests the repair of a long queue in key order: its pages on real RocksDB, and its cursors in a cluster."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.services.repair.queue import drain as queue
from node.services.repair.work_assignment import TAKEOVER_DELAY_S
from node.storage_engine.catalog import repair_sweep
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.rocksdb import RocksDatabase
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.fakes.memory_drive import MemorySegments
from tests.unit.services.repair.backlogs import (
    EPOCH,
    NODE_4,
    DriveWork,
    holds,
    put_missing,
    queue_entries,
    refuse,
    refuse_bad_keys,
    run_repair,
)
from tests.unit.services.repair.repairing import at

PAGE = 256
KEYS = [b"k%05d" % number for number in range(20_000)]


def shuffled(keys: list) -> list:
    return random.Random(1).sample(keys, len(keys))


# ---- one drive ----
@pytest.fixture
def catalog(tmp_path: Path) -> Iterator[Catalog]:
    engine = RocksDatabase(str(tmp_path / "catalog"))
    yield Catalog(engine, bytes(16), lambda: 1000.0, MemorySegments())
    engine.close()


def enqueue(catalog: Catalog, keys: Iterable[bytes], missed: tuple[int, ...] = NODE_4) -> None:
    for key in keys:
        catalog.enqueue_repair(key, EPOCH, missed)


def dequeue(catalog: Catalog, keys: Iterable[bytes]) -> None:
    catalog.write_pending_batch()
    for key in keys:
        catalog.dequeue_repair(key, EPOCH)


def read_group(catalog: Catalog) -> drive_ops.RepairGroup:
    summary, _ = catalog.backlog.read_summary(drive_ops.ReadBacklog())
    return next(group for group in summary.groups if group.missed == NODE_4)


def sweep(catalog: Catalog, start: int = 0, end: int = 2**62) -> list[list[bytes]]:
    """Returns the keys of each page."""
    pages, next_key = [], b""
    while next_key is not None:
        assert len(pages) < 1000, "the sweep does not end"
        op = drive_ops.SweepRepairs(NODE_4, start, end, PAGE, next_key)
        page, _ = repair_sweep.sweep_repairs(catalog, op)
        pages.append([entry.key for entry in page.entries])
        next_key = page.next_key
    return pages


def join(pages: list[list[bytes]]) -> list[bytes]:
    return [key for page in pages for key in page]


def test_sweep_lists_only_its_group_and_positions_in_key_order(catalog: Catalog) -> None:
    own = shuffled(KEYS[:2000:2])
    enqueue(catalog, own)
    enqueue(catalog, KEYS[1:2000:2], (5,))
    head = read_group(catalog).head
    pages = sweep(catalog, head + 100, head + 700)
    assert join(pages) == sorted(own[100:700])
    assert [len(page) for page in pages] == [PAGE, PAGE, 600 - 2 * PAGE]


def test_page_passes_a_limited_number_of_other_entries(catalog: Catalog) -> None:
    others = 2 * repair_sweep.MAX_PAGE_ROWS
    enqueue(catalog, KEYS[:others], (5,))
    enqueue(catalog, [KEYS[-1]])
    assert sweep(catalog) == [[], [], [KEYS[-1]]]


def test_corrupt_entry_does_not_stop_a_sweep(catalog: Catalog) -> None:
    enqueue(catalog, KEYS[:5])
    catalog.put(b"q" + KEYS[2], b"corrupt row")
    assert join(sweep(catalog)) == KEYS[:2] + KEYS[3:5]


@pytest.mark.parametrize("arrival", [KEYS, shuffled(KEYS)], ids=["sorted", "random"])
def test_restarted_sweep_jumps_over_the_repaired_entries(catalog: Catalog, arrival: list) -> None:
    enqueue(catalog, arrival)
    dequeue(catalog, KEYS[:10_000])
    found = join(sweep(catalog))
    assert len(found) > 9900 and found == KEYS[-len(found) :]


def test_entries_among_the_repaired_ones_do_not_end_a_restarted_sweep(catalog: Catalog) -> None:
    enqueue(catalog, shuffled(KEYS))
    interrupted = set(KEYS[2000:2100] + KEYS[5000:5100])
    dequeue(catalog, (key for key in KEYS[:10_000] if key not in interrupted))
    found = join(sweep(catalog))
    assert len(found) > 9000 and found == KEYS[-len(found) :]


def test_sweep_leaves_sparse_entries_to_the_index(catalog: Catalog) -> None:
    enqueue(catalog, shuffled(KEYS))
    left = KEYS[999::1000]
    dequeue(catalog, set(KEYS).difference(left))
    assert sweep(catalog) == [[]]
    group = read_group(catalog)
    page, _ = catalog.backlog.list_repairs(drive_ops.ListRepairs(NODE_4, 0, group.tail, PAGE))
    assert sorted(entry.key for entry in page.entries) == left


# ---- a cluster ----
NAMES = [f"k{number:03}" for number in range(130)]


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "PAGE_KEYS", 10)
    monkeypatch.setattr(queue, "MIN_SWEEP_ENTRIES", 40)


async def begin_sweep(world: InProcessCluster) -> None:
    await world.bucket()
    await put_missing(world, shuffled(NAMES), 15)
    repairs = world.node(1).maintenance.repairs
    await at(world, 1, repairs.run_once(world.clock.monotonic() + 0.01))
    assert 0 < repairs.status.repaired < 80


def assert_repaired(world: InProcessCluster, names: list[str] = NAMES) -> None:
    assert not any(world.pending()) and all(holds(world, 15, name) for name in names)


@pytest.mark.usefixtures("small_pages")
def test_long_queue_is_repaired_in_key_order_and_later_entries_follow() -> None:
    pages = []

    def note_page(op: drive_ops.DriveOp) -> None:
        if isinstance(op, drive_ops.MarkAllRepaired):
            pages.append([key.decode().partition("\0")[2] for key, _ in op.versions])

    async def scenario(world: InProcessCluster) -> None:
        world.disk(0).seen = note_page
        await begin_sweep(world)
        await put_missing(world, ["a", "z"], 15)
        await run_repair(world, 1)
        assert_repaired(world, [*NAMES, "a", "z"])

    simulate(scenario)
    assert sorted(pages) == [
        ["a", "z"],
        *(NAMES[first : first + 10] for first in range(0, 130, 10)),
    ]


@pytest.mark.usefixtures("small_pages")
def test_queue_drains_after_a_power_off_during_a_sweep() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await begin_sweep(world)
        world.power_off(1)
        await world.power_on(1)
        await asyncio.sleep(4)
        work = DriveWork(world)
        await world.repair()
        assert work.ops["SweepRepairs"]
        assert_repaired(world)

    simulate(scenario)


@pytest.mark.usefixtures("small_pages")
def test_next_node_takes_over_a_sweep_and_repeats_no_entry() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await begin_sweep(world)
        assert await run_repair(world, 2) == 0
        await asyncio.sleep(TAKEOVER_DELAY_S + 1)
        work = DriveWork(world)
        assert await run_repair(world, 2) + world.node(1).maintenance.repairs.status.repaired == 130
        assert work.ops["SweepRepairs"]
        assert_repaired(world)

    simulate(scenario)


@pytest.mark.usefixtures("small_pages")
def test_entries_that_a_sweep_misses_are_repaired(monkeypatch: pytest.MonkeyPatch) -> None:
    gives_up = drive_ops.RepairSweepPage((), None), True

    async def scenario(world: InProcessCluster) -> None:
        await begin_sweep(world)
        monkeypatch.setattr(repair_sweep, "_read_page", lambda *_: gives_up)
        assert await run_repair(world, 1) < 130
        assert await run_repair(world, 1) == 130
        assert_repaired(world)

    simulate(scenario)


@pytest.mark.usefixtures("small_pages")
def test_failing_entries_do_not_stop_a_sweep() -> None:
    bad = [f"bad{number}" for number in range(25)]

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, shuffled(NAMES + bad), 15)
        world.disk(15).refuse = refuse_bad_keys
        assert await run_repair(world, 1) == 130
        world.disk(15).refuse = refuse()
        await asyncio.sleep(60)
        await run_repair(world, 1)
        assert_repaired(world, NAMES + bad)

    simulate(scenario)


@pytest.mark.usefixtures("small_pages")
def test_group_is_not_swept_among_far_more_entries_of_an_offline_node() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, NAMES[:50], 5)
        world.power_off(4)
        await world.detect_failures()
        queue_entries(world, 1000, NODE_4)
        work = DriveWork(world)
        assert await run_repair(world, 1, 2, 3) == 50 and not work.ops["SweepRepairs"]

    simulate(scenario)


@pytest.mark.usefixtures("small_pages")
def test_run_ends_on_time_while_a_sweep_passes_other_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(repair_sweep, "MAX_PAGE_ROWS", 1)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put_missing(world, [f"z{number}" for number in range(50)], 5)
        world.power_off(4)
        await world.detect_failures()
        queue_entries(world, 300, NODE_4)
        work, repairs = DriveWork(world), world.node(1).maintenance.repairs
        await at(world, 1, repairs.run_once(world.clock.monotonic() + 0.01))
        assert 0 < work.ops["SweepRepairs"] < 300
        assert await run_repair(world, 1) == 50

    simulate(scenario)
