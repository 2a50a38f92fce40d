"""Tests erasure sets whose lost drives leave less than a write quorum, or a write that no quorum can decide."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from node.base.errors import OutcomeUnknown, QuorumLost, Undecided
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.quorum.cluster import LASTING_FAILURE_S
from node.services.repair.shard_count import ShardCounter
from tests.crash import checkers
from tests.crash.cluster import CrashCluster
from tests.crash.drive_loss import REQUESTS, fail_drives, finish_rebuild, on_layout, replace_drives
from tests.crash.run import send_request, simulate_scenario
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.small_layouts import Layout

HALVES = [Layout(1, 2), Layout(1, 4), Layout(2, 1)]
OLD, NEW = make_data(3000, 1), make_data(3000, 2)


async def lose_half(world: CrashCluster, layout: Layout) -> list[tuple[int, int]]:
    await asyncio.sleep(5)
    fail_drives(world, lost := layout.places[: layout.parity])
    for _ in range(2):  # a health check, and then a heartbeat
        await asyncio.sleep(31)
        world.publish_topology()
    return lost


@pytest.mark.parametrize("name", [name for name in REQUESTS if name != "delete-absent"])
@pytest.mark.parametrize(
    "layout", [HALVES[0], *(pytest.param(h, marks=pytest.mark.full) for h in HALVES[1:])], ids=str
)
def test_refused_request_changes_nothing(layout: Layout, name: str) -> None:
    scenario = on_layout(name, layout)

    async def run(world: CrashCluster) -> None:
        await scenario.prepare(world)
        await lose_half(world, layout)
        assert not (await send_request(world, scenario)).acknowledged
        assert not any(drive.catalog.in_doubt for node in world.up() for drive in node.drives)
        assert await scenario.observe(world, 1) == next(iter(scenario.states.values()))

    simulate_scenario(run, scenario)


@pytest.mark.parametrize("reads_first", [False, True])
@pytest.mark.parametrize("layout", HALVES, ids=str)
def test_refused_writes_of_an_earlier_release_are_decided(
    layout: Layout, reads_first: bool
) -> None:
    """Earlier releases sent every write to the remaining drives."""

    async def run(world: CrashCluster) -> None:
        await world.bucket()
        for key in ("kept", "overwritten", "deleted"):
            await world.put(key, OLD)
        lost = await lose_half(world, layout)
        with mock.patch("node.cluster.quorum.coordinator.check_write_quorum"):
            for key in ("new", *["overwritten"] * 20, "deleted"):
                with pytest.raises(OutcomeUnknown):
                    await (world.delete(key) if key == "deleted" else world.put(key, NEW))
        if reads_first and layout.nodes == 1:
            assert await world.get("overwritten") == NEW
        elif reads_first:
            with pytest.raises(Undecided):
                await world.get("overwritten")
        await replace_drives(world, lost)
        with pytest.raises(QuorumLost):
            await world.put("early", NEW)
        await finish_rebuild(world)
        await world.put("late", NEW)
        found = {key: await world.get(key) for key in await world.keys()}
        assert found == {"kept": OLD, "overwritten": NEW, "new": NEW, "late": NEW}
        await checkers.check_redundancy(world)

    simulate_with(CrashCluster, run, nodes=layout.nodes, drives=layout.drives)


@pytest.mark.parametrize("fault", [DriveFault.IO, DriveFault.REBUILDING])
def test_write_is_not_discarded_while_a_holder_may_return(fault: DriveFault) -> None:
    """A drive also replies REBUILDING until its rollback check has finished."""

    async def run(world: CrashCluster) -> None:
        await world.bucket()
        await world.put("k", OLD)
        await asyncio.sleep(5)
        for slot in range(4):
            missed = drive_ops.Commit if slot == 3 else drive_ops.MarkCommitted
            world.disk(slot).refuse = lambda op, m=missed: fault if isinstance(op, m) else None
        await world.put("k", NEW)
        await replace_drives(world, [(1, 0)])
        for slot in (1, 2, 3):
            world.disk(slot).refuse = lambda _op, s=slot: fault if s == 1 else None
        engine = world.node(1).engine
        view, resolve = engine.cluster.views[0], engine.data_path.repairer.resolve_in_doubt
        with pytest.raises(Undecided):
            await world.on(1, lambda _, d: resolve(view, b"bucket\0k", deadline=d))
        world.disk(1).refuse = lambda _op: None
        await finish_rebuild(world)
        assert await world.get("k") == NEW

    simulate_with(CrashCluster, run, nodes=1, drives=4)


def test_record_without_its_file_does_not_hide_the_other_copy() -> None:
    async def run(world: CrashCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(1_500_000))
        await replace_drives(world, await lose_half(world, Layout(1, 2)))
        world.disk(0).refuse = lambda op: (
            DriveFault.NO_SPACE if isinstance(op, drive_ops.StageOpen) else None
        )
        node = world.node(1)
        await world.spawn(node.process, node.maintenance.rebuilder.run_once())
        await asyncio.sleep(3)
        assert not world.rebuilding()
        cluster = node.engine.cluster
        count = ShardCounter(cluster).count_keys(cluster.views[0], [b"bucket\0k"])
        assert [each.holders for each in await world.spawn(node.process, count)] == [{1}]

    simulate_with(CrashCluster, run, nodes=1, drives=2)


@pytest.mark.parametrize("remedy", ["reconnect", "replace"])
def test_rebuild_with_one_spare_for_two_failed_drives_waits(remedy: str) -> None:
    async def run(world: CrashCluster) -> None:
        await world.bucket()
        await world.put("k", OLD)
        first, second = await lose_half(world, Layout(1, 4))
        await replace_drives(world, [first])
        with pytest.raises(AssertionError, match=remedy):
            await finish_rebuild(world)
        assert await world.get("k") == OLD
        if remedy == "replace":
            await replace_drives(world, [second])
        else:
            world.disk(1).refuse = lambda _op: None
        await finish_rebuild(world)
        await world.put("late", NEW)
        await checkers.check_redundancy(world)
        assert await world.get("k") == OLD

    simulate_with(CrashCluster, run, nodes=1, drives=4)


@pytest.mark.parametrize("is_node_online", [True, False])
def test_two_nodes_serve_a_write_in_flight_only_if_the_drive_is_known_to_have_failed(
    is_node_online: bool,
) -> None:
    async def run(world: CrashCluster) -> None:
        await world.bucket()
        await world.put("k", OLD)
        fail_drives(world, [(2, 0)])
        with pytest.raises(OutcomeUnknown):
            await world.put("k", NEW)
        for _ in range(3):
            await asyncio.sleep(5)
            world.publish_topology()
        with pytest.raises(Undecided):
            await world.get("k")
        if not is_node_online:
            world.power_off(2)
        await asyncio.sleep(LASTING_FAILURE_S)
        if is_node_online:
            assert await world.keys(at=2) == ["k"] and await world.get("k") == NEW
        else:
            with pytest.raises(Undecided):
                await world.get("k")
        world.disk(1).refuse = lambda _op: None
        await world.power_on_all()
        await finish_rebuild(world)
        assert await world.get("k", at=2) == NEW
        await checkers.check_redundancy(world)

    simulate_with(CrashCluster, run, nodes=2, drives=1)
