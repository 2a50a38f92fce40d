"""A cluster grows, shrinks and recovers under load without losing a write, whenever its nodes fail."""

import asyncio
from dataclasses import replace

import pytest

from node.base.config.drive_reserve import DriveReserve
from node.base.limits import GIB, MIB
from node.cluster.layout import steps
from node.cluster.layout.changes import cancel, remove_drive, remove_nodes, set_code
from tests.sim.drive_loss import fail_drive
from tests.sim.growth import Operator
from tests.sim.kept_slots import list_kept
from tests.sim.scenario import BUCKET
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system
DRIVE_DELAY_S, NODE_DELAY_S = 20.0, 45.0
SMALL_DRIVE_BYTES = 32 * MIB


def operate(story, *, seed=1, has_faults=False, capacity_bytes=8 * GIB, **cluster):
    async def scenario(world):
        for drive in world.room.drives.values():
            drive.disk.limit(capacity_bytes)
        await world.start()
        operator = Operator(world, has_faults=has_faults)
        await operator.clients.prepare()
        async with operator.clients.run_clients("client"):
            await story(operator)
        await operator.check_objects()
        # A drive that has left is closed, and keeps what its node had not verified by then.
        members = tuple(f"{drive.path}/" for drive in operator.layout.drives)
        await world.until(lambda: not any(p.startswith(members) for p in list_kept(world)), 60)

    assert simulate(scenario, seed=seed, **cluster).anomalies == []


async def grow_and_shrink(operator):
    await operator.add_drive(1, capacity_bytes=8 * GIB)
    await operator.change(set_code, 1, 1)
    await operator.add_drive(1, capacity_bytes=12 * GIB)
    await operator.wait_for_end()
    assert len(operator.slot_paths) == 3
    for _ in range(3):
        await operator.add_node(capacity_bytes=16 * GIB)
    await operator.change(set_code, 2, 1)
    assert len(operator.layout.voters) == 4
    assert operator.has_faults or operator.clients.failures == []

    operator.switch_off(2)
    await operator.change(remove_nodes, "node2:9002", lost=True)
    assert "/node2/disk1" not in operator.slot_paths

    lost_at = len(operator.clients.failures)
    operator.clients.nodes = [1]
    await operator.change(remove_nodes, "node3:9002", "node4:9002")
    for number in (3, 4):
        operator.switch_off(number)
    await operator.begin(set_code, 1, 1)
    await operator.change(remove_drive, operator.find_drive("/node1/disk1"))
    assert sorted(drive.path for drive in operator.layout.drives) == operator.slot_paths
    assert operator.layout.nodes == operator.layout.voters == ("node1:9002",)
    later = operator.clients.failures[lost_at:]
    assert operator.has_faults or [each for each in later if " at 2:" not in each] == []


async def cancel_a_fourth_node(operator):
    """Some keys stay in their set, and others return to it."""
    before = operator.slot_paths
    await operator.add_node(capacity_bytes=8 * GIB)
    await operator.world.until(lambda: operator.layout.former_ranges, 60)
    await operator.change(cancel)
    assert operator.slot_paths == before and len(operator.layout.sets) == 1


async def grow_when_full(operator):
    world, rng, stored = operator.world, operator.rng, {}
    for number in range(1000):
        path, body = f"/{BUCKET}-full/{number}", rng.randbytes(rng.choice((90_000, 700_000)))
        if not number:
            await world.client.request(1, "PUT", f"/{BUCKET}-full")
        if (response := await world.client.request(1, "PUT", path, body=body)).status != 200:
            break
        stored[path] = body
    assert response.status == 507 and len(stored) > 20
    await operator.add_node(capacity_bytes=SMALL_DRIVE_BYTES)
    await operator.wait_for_end()
    assert len(operator.slot_paths) == 4
    for name, content in stored.items():
        assert (await world.client.request(4, "GET", name)).body == content
    until = world.now + 300
    while (await world.client.request(1, "PUT", path, body=body)).status != 200:
        assert world.now < until, "the old drives have not freed any space"
        await asyncio.sleep(5)


def test_planned_changes_fail_no_request():
    operate(grow_and_shrink, nodes=1, drives=1, workers=2)


@pytest.mark.ci_cases("cancel_a_fourth_node-1", "cancel_a_fourth_node-7", "grow_when_full-1")
@pytest.mark.parametrize("seed", range(1, 21))
@pytest.mark.parametrize("story", [grow_and_shrink, cancel_a_fourth_node, grow_when_full])
def test_nodes_freeze_and_lose_power_at_each_revision(story, seed, monkeypatch):
    options = {"nodes": 1 if story is grow_and_shrink else 3, "workers": 2 if seed % 4 == 3 else 1}
    if story is grow_when_full:
        options["capacity_bytes"] = SMALL_DRIVE_BYTES
        # The default for such a small drive would be less than a new slot needs.
        monkeypatch.setattr(DriveReserve, "reserved_bytes", lambda *_: SMALL_DRIVE_BYTES // 2)
    if story is cancel_a_fourth_node:
        monkeypatch.setattr(steps, "MIN_STEP_BYTES", 1)
        monkeypatch.setattr(steps, "STEPS_FOR_ALL_KEYS", 2)
    operate(story, seed=seed, has_faults=True, drives=1, **options)


@pytest.fixture
def short_delays(monkeypatch):
    build = SimulatedCluster.settings
    delays = {"drive_failure_delay_s": DRIVE_DELAY_S, "node_failure_delay_s": NODE_DELAY_S}
    monkeypatch.setattr(SimulatedCluster, "settings", lambda *a: replace(build(*a), **delays))


async def expect_recovery(operator, delay_s, path):
    await asyncio.sleep(delay_s - 1)
    assert path in operator.slot_paths
    await operator.world.until(lambda: path not in operator.slot_paths, 30)
    await operator.wait_for_end()


@pytest.mark.usefixtures("short_delays")
def test_the_other_drives_complete_a_mirror():
    async def story(operator):
        await operator.add_drive(1, capacity_bytes=8 * GIB)
        await operator.wait_for_end()
        operator.fail_drive(1, 1)
        await expect_recovery(operator, DRIVE_DELAY_S, "/node1/disk1")

    operate(story, nodes=1, drives=2)


@pytest.mark.usefixtures("short_delays")
def test_the_leader_fails_during_a_step_and_gets_data_again_when_it_returns():
    async def story(operator):
        await operator.add_node(capacity_bytes=8 * GIB)
        await operator.world.until(lambda: operator.layout.former_ranges, 60)
        operator.switch_off(1)
        await expect_recovery(operator, NODE_DELAY_S, "/node1/disk1")
        operator.world.power_on(1)
        operator.running.append(1)
        operator.clients.nodes.append(1)
        await operator.world.until(lambda: "/node1/disk1" in operator.slot_paths, 90)
        await operator.wait_for_end()

    operate(story, nodes=3, drives=1)


@pytest.mark.usefixtures("short_delays")
def test_no_drive_is_given_up_while_its_set_has_no_write_quorum():
    async def story(operator):
        await operator.add_drive(1, capacity_bytes=8 * GIB)
        await operator.change(cancel)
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


@pytest.mark.parametrize(
    ("nodes", "seed"),
    [(1, 1), (2, 2), *(pytest.param(1 + n // 7, n, marks=pytest.mark.full) for n in range(3, 11))],
)
def test_the_survivor_of_a_mirror_drops_its_parity(nodes, seed):
    async def story(operator):
        lost = 1 + seed % 2
        assert operator.layout.sets[0].is_mirror
        await asyncio.sleep(5)
        if nodes == 1:
            operator.fail_drive(1, lost)
            edit, name = remove_drive, operator.find_drive(f"/node1/disk{lost}")
        else:
            operator.switch_off(lost)
            edit, name = remove_nodes, f"node{lost}:9002"
        await asyncio.sleep(15)
        await operator.begin(edit, name, lost=True)
        await operator.change(set_code, 1, 0)
        assert len(operator.layout.drives) == len(operator.layout.places_by_slot) == 1

    operate(story, seed=seed, has_faults=True, nodes=nodes, drives=3 - nodes, workers=1 + seed % 3)
