"""A cluster grows, shrinks and recovers under load without losing a write, whenever its nodes fail."""

import asyncio
from dataclasses import replace

import pytest

from node.cluster.layout.changes import remove_drive, remove_node, set_code
from tests.sim.drive_loss import fail_drive
from tests.sim.growth import Operator
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system
DRIVE_DELAY_S, NODE_DELAY_S = 20.0, 45.0


def operate(story, *, seed=1, has_faults=False, **cluster):
    async def scenario(world):
        await world.start()
        operator = Operator(world, has_faults=has_faults)
        await operator.clients.prepare()
        async with operator.clients.run_clients("client"):
            await story(operator)
        await operator.check_objects()

    assert simulate(scenario, seed=seed, **cluster).anomalies == []


async def grow_and_shrink(operator):
    for _ in range(2):
        await operator.add_drive(1)
    await operator.change(set_code, 1, 1)
    assert operator.slot_paths == ["/node1/disk2", "/node1/disk3"]
    for _ in range(2):
        await operator.add_node()
    await operator.change(set_code, 2, 1)
    assert operator.slot_paths == ["/node1/disk1", "/node2/disk1", "/node3/disk1"]
    await operator.add_node()
    assert operator.has_faults or operator.clients.failures == []

    operator.switch_off(2)
    await operator.change(remove_node, "node2:9002", lost=True)
    assert operator.slot_paths == ["/node1/disk1", "/node3/disk1", "/node4/disk1"]

    lost_at = len(operator.clients.failures)
    await operator.change(set_code, 1, 1)
    operator.clients.nodes = [1]
    for number in (3, 4):
        await operator.change(remove_node, f"node{number}:9002")
        operator.switch_off(number)
    await operator.change(remove_drive, operator.find_drive("/node1/disk1"))
    assert sorted(drive.path for drive in operator.layout.drives) == operator.slot_paths
    assert operator.layout.nodes == operator.layout.voters == ("node1:9002",)
    later = operator.clients.failures[lost_at:]
    assert operator.has_faults or [each for each in later if " at 2:" not in each] == []


async def add_sets_and_empty_one(operator):
    """Some keys stay in their set, and others move twice."""
    for number in (1, 2, 3, 1, 2, 3):
        await operator.add_drive(number)
    await operator.change(set_code, 2, 1)
    assert len(operator.slot_paths) == 9
    await operator.change(remove_drive, operator.find_drive("/node2/disk2"))
    assert len(operator.slot_paths) == 6 and len(operator.layout.spares) == 2


def test_planned_changes_fail_no_request():
    operate(grow_and_shrink, nodes=1, drives=1, workers=2)


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 21))]
)
@pytest.mark.parametrize(("story", "nodes"), [(grow_and_shrink, 1), (add_sets_and_empty_one, 3)])
def test_nodes_freeze_and_lose_power_at_each_revision(story, nodes, seed):
    workers = 2 if seed % 4 == 3 else 1
    operate(story, seed=seed, has_faults=True, nodes=nodes, drives=1, workers=workers)


@pytest.fixture
def short_delays(monkeypatch):
    build = SimulatedCluster.settings
    delays = {"drive_failure_delay_s": DRIVE_DELAY_S, "node_failure_delay_s": NODE_DELAY_S}
    monkeypatch.setattr(SimulatedCluster, "settings", lambda *a: replace(build(*a), **delays))


async def expect_takeover(operator, delay_s, path):
    await asyncio.sleep(delay_s - 1)
    assert path not in operator.slot_paths
    await operator.world.until(lambda: path in operator.slot_paths, 20)
    await operator.wait_for_end()


@pytest.mark.usefixtures("short_delays")
def test_a_spare_completes_a_mirror():
    async def story(operator):
        await operator.add_drive(1)
        fail_drive(operator.world.drive(1, 1), hangs=False)
        await expect_takeover(operator, DRIVE_DELAY_S, "/node1/disk3")

    operate(story, nodes=1, drives=2)


@pytest.mark.usefixtures("short_delays")
def test_a_spare_node_takes_over_and_the_failed_leader_returns():
    async def story(operator):
        await operator.add_node(drives=2)
        operator.switch_off(1)
        await expect_takeover(operator, NODE_DELAY_S, "/node4/disk2")
        operator.world.power_on(1)
        operator.clients.nodes.append(1)
        await asyncio.sleep(15)
        operator.clients.nodes.remove(1)
        await operator.change(remove_node, "node1:9002")

    operate(story, nodes=3, drives=2)


@pytest.mark.usefixtures("short_delays")
def test_no_drive_is_given_up_while_its_set_has_no_write_quorum():
    async def story(operator):
        await operator.add_drive(1)
        world, before = operator.world, operator.slot_paths
        for disk in (1, 2):
            fail_drive(world.drive(1, disk), hangs=False)
        await world.until(lambda: world.maintenance(1).layout.takeover_problems, 3 * DRIVE_DELAY_S)
        assert "too many drives" in world.maintenance(1).layout.takeover_problems[0]
        world.power_off(1)
        for disk in (1, 2):
            world.drive(1, disk).disk.before = world.drive(1, 3).disk.before
        world.power_on(1)
        await operator.wait_for_end()
        assert operator.slot_paths == before

    operate(story, nodes=1, drives=4)
