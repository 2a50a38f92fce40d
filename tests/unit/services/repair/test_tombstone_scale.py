"""Tests of tombstone collection in bulk: its cost, cursor, grace period, status and effect on clients."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable

import pytest

from node.base.config.feature_levels import SCALE
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, COLLECT_INTERVAL_S
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import EntryRow, KeyRegister, RegisterEntry
from node.cluster.shards.upload_bodies import BytesBody
from node.cluster.state.heartbeat_fields import LEVEL
from node.services.repair.tombstones.ranges import COLLECT_PAGE
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.repair.tombstone_collection import (
    absent,
    repaired,
    run_collector,
    tombstones,
)

DUE_S = COLLECT_AFTER_S + COLLECT_GRACE_S + 5
COORDINATOR = 2
SMALL_PAGE = 10


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.repair.tombstones.passes.COLLECT_PAGE", SMALL_PAGE)


def add_tombstones(world: InProcessCluster, numbers: Iterable[int]) -> None:
    """Stores committed tombstones on all drives. As in a queue, their epochs rise with their keys."""
    catalogs = [drive.catalog for node in world.up() for drive in node.drives]
    for number in numbers:
        key, epoch = b"bucket\0k%06d" % number, ep.make_epoch(2, number.to_bytes(16))
        record = records.encode(records.new_tombstone(epoch, ep.ZERO, 0, 1))
        entry = RegisterEntry(epoch, True, EntryRow(epoch, ep.ZERO, record, b""))
        for catalog in catalogs:
            catalog.store_key_state(key, KeyRegister(epoch, (entry,)))
            catalog.index_tombstone(key, known=False)
    for catalog in catalogs:
        catalog.write_pending_batch()
        catalog.engine.sync_wal()


def publish_range_slots(world: InProcessCluster) -> None:
    for node in world.up():
        world.run_in(node.process, node.maintenance.publish_heartbeat_values)


def record_ops(world: InProcessCluster) -> list[drive_ops.DriveOp]:
    seen: list[drive_ops.DriveOp] = []
    for disk in world.all_disks():
        disk.seen = seen.append
    return seen


def get_blocker(world: InProcessCluster) -> str:
    reports = [r for node in world.up() for r in node.engine.scheduler.build_reports()]
    return "".join(report.blocked for report in reports if report.job == "tombstones")


def test_one_run_collects_any_number_in_pages_on_all_nodes() -> None:
    ops_by_size: dict[int, int] = {}
    senders: set[str] = set()

    async def scenario(world: InProcessCluster) -> None:
        publish_range_slots(world)
        for size in (COLLECT_PAGE, 10 * COLLECT_PAGE):
            add_tombstones(world, range(size))
            await asyncio.sleep(DUE_S)
            seen = record_ops(world)
            world.on_send = lambda sender, _, what: senders.update(
                [sender] * (what == "JOB answer")
            )
            await run_collector(world)
            assert tombstones(world) == [0] * 4
            ops_by_size[size] = sum(not isinstance(op, drive_ops.HealthCheck) for op in seen)
        assert senders == set(world.names) - {world.node(COORDINATOR).name}
        assert world.node(COORDINATOR).engine.scheduler.build_reports() == []

    simulate(scenario, drives=1)
    assert ops_by_size[10 * COLLECT_PAGE] <= 10 * ops_by_size[COLLECT_PAGE]
    assert ops_by_size[10 * COLLECT_PAGE] < 120  # a page needs two on each drive and one to find it


def test_young_tombstones_are_skipped_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.repair.tombstones.collector.SKIPPED_PER_S", 1)

    async def scenario(world: InProcessCluster) -> None:
        await asyncio.sleep(COLLECT_GRACE_S + 5)
        add_tombstones(world, range(1000))
        seen = record_ops(world)
        for _ in range(int(2 * DUE_S / COLLECT_INTERVAL_S)):
            await run_collector(world, COORDINATOR)
            await asyncio.sleep(COLLECT_INTERVAL_S)
        assert tombstones(world) == [0] * 4
        starts = [op for op in seen if isinstance(op, drive_ops.ListTombstones) and not op.after]
        assert len(starts) == 3  # when new, when almost due, and when due

    simulate(scenario, drives=1)


@pytest.mark.system
@pytest.mark.usefixtures("small_pages")
def test_pass_resumes_at_its_cursor_after_a_power_off() -> None:
    async def scenario(world: InProcessCluster) -> None:
        add_tombstones(world, range(60 * SMALL_PAGE))
        await asyncio.sleep(DUE_S)
        for disk in world.all_disks():
            disk.delay_s = 0.1
        running = asyncio.ensure_future(run_collector(world, COORDINATOR))
        await world.until(lambda: tombstones(world)[0] <= 10 * SMALL_PAGE)
        (report,) = world.node(COORDINATOR).engine.scheduler.build_reports()
        assert 0 < report.done < report.total == 60 * SMALL_PAGE and report.rate_per_s > 0
        world.power_off(COORDINATOR)
        await running
        await world.power_on(COORDINATOR)
        await asyncio.sleep(COLLECT_GRACE_S + 5)
        seen = record_ops(world)
        await run_collector(world)
        lists = [op.after for op in seen if isinstance(op, drive_ops.ListTombstones)]
        assert b"bucket\0k000100" < min(lists) < b"bucket\0k000600"
        assert tombstones(world)[COORDINATOR - 1] == 0

    simulate(scenario, drives=1)


@pytest.mark.parametrize("clock_step_s", [0, 3600])
def test_grace_period_starts_when_the_last_drive_gets_the_tombstone(
    clock_step_s: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        await repaired(world)
        late = world.disk(3)
        late.refuse = lambda op: (
            DriveFault.IO if isinstance(op, drive_ops.Commit | drive_ops.Repair) else None
        )
        await world.delete("k")
        await asyncio.sleep(DUE_S)
        await run_collector(world)
        assert "1 tombstones" in get_blocker(world)
        late.refuse = lambda op: None
        for node in world.up():
            await world.spawn(node.process, node.maintenance.repairs.run_once())
        await world.until(lambda: tombstones(world) == [1] * 4)
        catalog = world.node(4).drives[0].catalog
        monkeypatch.setattr(catalog, "wall", lambda: world.clock.now() + clock_step_s)
        repaired_at = world.clock.monotonic()
        for _ in range(40):
            for node in world.up():
                await world.spawn(node.process, node.maintenance.repairs.run_once())
            await run_collector(world)
            if not any(tombstones(world)):
                break
            await asyncio.sleep(COLLECT_INTERVAL_S)
        assert tombstones(world) == [0] * 4 and not get_blocker(world)
        assert world.clock.monotonic() - repaired_at >= COLLECT_GRACE_S
        await absent(world, "k")

    simulate(scenario, drives=1)


def test_tombstones_are_collected_while_a_node_is_pinned() -> None:
    async def scenario(world: InProcessCluster) -> None:
        add_tombstones(world, range(3))
        world.node(3).membership.set_heartbeat_value(LEVEL, SCALE - 1)
        await asyncio.sleep(DUE_S)
        await run_collector(world)
        assert tombstones(world) == [0] * 4 and not get_blocker(world)

    simulate(scenario, drives=1)


@pytest.mark.usefixtures("small_pages")
def test_continuous_collection_costs_writers_the_retries_of_one_floor_change() -> None:
    """Every page holds higher epochs than the last, so a floor that only followed them would rise 100 times."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        publish_range_slots(world)
        add_tombstones(world, range(100 * SMALL_PAGE))
        await asyncio.sleep(DUE_S)
        seen = record_ops(world)
        collecting = asyncio.ensure_future(run_collector(world))

        async def write_new_keys(at: int, conditions: Conditions) -> int:
            written = 0
            while not collecting.done():
                await world.on(
                    at,
                    lambda o, d, key=f"new{at}-{written}": o.put(
                        "bucket",
                        key,
                        BytesBody(b""),
                        NewObjectMetadata(),
                        conditions=conditions,
                        deadline=d,
                    ),
                )
                written += 1
            return written

        kinds = [Conditions(), Conditions(if_none_match=("*",))] * 2
        counts = await asyncio.gather(*map(write_new_keys, range(1, 5), kinds, strict=False))
        assert tombstones(world) == [0] * 4 and min(counts) >= 5
        attempts = {(op.key, op.record) for op in seen if isinstance(op, drive_ops.Commit)}
        by_writer = Counter(int(key.removeprefix(b"bucket\0new")[:1]) for key, _ in attempts)
        retries = [by_writer[at] - written for at, written in enumerate(counts, start=1)]
        # A node that guesses the floor reads it again after five wrong guesses.
        assert max(retries[0::2]) <= 5 and max(retries[1::2]) <= 1
        assert len({node.drives[0].catalog.floor for node in world.up()}) == 1

    simulate(scenario, drives=1)
