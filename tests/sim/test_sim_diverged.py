"""Copies of a store that were used separately meet again, and neither replaces the other."""

import asyncio
from functools import partial

import pytest
from msgspec.structs import replace

from node.app.launch.prepare import Launch
from node.app.status.problems.copies import list_copy_problems
from node.base.errors import ClientError
from node.cluster.drives.lineage import Lineage
from node.cluster.layout.changes import remove_nodes, set_code
from node.cluster.state.copy_check import CONFIRM_WITHIN_S, Origin
from tests.sim.drive_changes import layout, node, stored
from tests.sim.growth import Operator
from tests.sim.object_requests import get, keys, put
from tests.sim.world import simulate

pytestmark = pytest.mark.system
BODY = bytes(range(256)) * 1200


def run(story, **cluster):
    async def scenario(world):
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        await put(world, 1, "old", BODY)
        await story(world, Operator(world))

    assert simulate(scenario, seed=1, **cluster).anomalies == []


def list_reported(world, number=1):
    return [each.subject for each in list_copy_problems(node(world, number).formation.bootstrap)]


async def take_snapshots(world):
    await asyncio.sleep(5)
    return {drive: drive.snapshot() for box in world.boxes.values() for drive in box.drives}


async def restore(world, images, numbers=(1,)):
    for number, box in world.boxes.items():
        if box.powered:
            world.power_off(number)
    for drive, image in images.items():
        drive.roll_back(image)
    for number in numbers:
        world.power_on(number)
    await asyncio.sleep(20)


async def work_on(world):
    await put(world, 1, "new", BODY)
    assert (await world.client.request(1, "DELETE", "/bucket/old")).status == 204


async def check_work(world):
    await asyncio.sleep(20)
    assert await keys(world, 1) == ["new"] and await get(world, 1, "new") == BODY


def test_added_drive_of_an_abandoned_history_becomes_a_spare():
    async def story(world, operator):
        images = await take_snapshots(world)
        await operator.add_drive(1)
        await operator.change(set_code, 1, 1)
        await restore(world, images)
        await work_on(world)
        await world.on(1, node(world).formation.drives.add("/node1/disk2", deadline=world.now + 30))
        await check_work(world)
        assert [drive.path for drive in layout(world).spares] == ["/node1/disk2"]

    run(story, nodes=1, drives=1)


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.full)])
def test_node_of_an_abandoned_history_is_reported(nodes):
    async def story(world, operator):
        images, restored = await take_snapshots(world), list(world.boxes)
        await operator.add_node()
        await operator.change(set_code, *((1, 1) if nodes == 1 else (2, 2)))
        await restore(world, images, restored)
        await work_on(world)
        before = stored(world.drive(nodes + 1, 1))
        world.power_on(nodes + 1)
        await check_work(world)
        after = stored(world.drive(nodes + 1, 1))  # its node notes whom it has served without
        assert list_reported(world) == [""] and replace(after, lineage=before.lineage) == before
        world.power_off(nodes + 1)
        await world.until(lambda: not list_reported(world), 100)

    run(story, nodes=nodes, drives=1)


@pytest.mark.ci_cases("20")
@pytest.mark.parametrize("delay_s", [0, 20, None])
def test_restored_node_waits_for_its_peers_before_it_follows_a_newer_one(delay_s):
    async def story(world, operator):
        images = await take_snapshots(world)
        await operator.add_node()
        await operator.change(set_code, 2, 2)
        newer = layout(world).revision
        await restore(world, images, (1, 2, 3))
        await work_on(world)
        for number in (1, 2, 3):
            world.power_off(number)
        world.power_on(4)
        await asyncio.sleep(10)
        world.power_on(1)
        if delay_s is None:  # they may have taken part in the move, and be dead now
            await asyncio.sleep(CONFIRM_WITHIN_S + 10)
            assert layout(world).revision == newer
            return
        await asyncio.sleep(delay_s)
        world.power_on(2)
        world.power_on(3)
        await asyncio.sleep(CONFIRM_WITHIN_S)
        assert all(stored(drive).revision < newer for drive in images)
        await check_work(world)
        assert list_reported(world) == [""]

    run(story, nodes=3, drives=1)


def list_contested(world, number):
    return [each.remedy for each in world.maintenance(number).partial_restore.list_problems()]


async def accept(world, number, drive, **options):
    admin = node(world, number).local_admin
    await world.on(number, admin.put_drive_into_service(drive.path, rebuild=False, **options))


async def restore_all_but_the_last_node(world):
    """Returns the drives' data from before the restore. The abandoned history has the higher epochs."""
    *restored, last = world.boxes
    images = await take_snapshots(world)
    for key in 3 * ("abandoned", "old", "new"):
        await put(world, 1, key, b"abandoned")
    await world.client.request(1, "DELETE", "/bucket/new")
    newer = await take_snapshots(world)
    for drive in world.boxes[last].drives:
        del images[drive], newer[drive]
    await restore(world, images, restored)
    await work_on(world)
    await put(world, 1, "small", b"inline")
    return newer


@pytest.mark.ci_cases("restart-3-1", "stop-3-1")
@pytest.mark.parametrize(("nodes", "drives"), [(3, 1), (4, 1), (4, 2)])
@pytest.mark.parametrize("then", ["start", "restart", "stop"])
def test_writes_since_a_restore_survive_a_newer_node_with_the_same_layout(then, nodes, drives):
    async def story(world, _):
        await restore_all_but_the_last_node(world)
        if then == "restart":
            await restore(world, {}, world.boxes)
        else:
            world.power_on(nodes)
        await asyncio.sleep(10)
        chosen = [(n, drive) for n in range(1, nodes) for drive in world.boxes[n].drives]
        for number, drive in chosen:
            command = f"`holdfast drive accept node{number}:9002{drive.path}`"
            assert command in " ".join(list_contested(world, number))
        if then == "stop":
            world.power_off(nodes)
        await accept(world, *chosen[0])
        await asyncio.sleep(10)
        assert not any("lost acknowledged writes; rebuilding" in line for line in world.log)
        if then != "stop":
            assert "accept the remaining drives" in list_contested(world, nodes)[0]
            with pytest.raises(ClientError, match="was not chosen"):
                await accept(world, nodes, world.drive(nodes, 1))
        for each in chosen[1:]:
            await accept(world, *each)
        if then == "stop":  # the choice outlasts a power cut
            await restore(world, {}, world.boxes)
        await asyncio.sleep(20)
        await world.wait_healthy(90)
        assert not any(list_contested(world, number) for number in world.boxes)
        assert not stored(world.drive(1, 1)).lineage.unmet_peers
        world.power_off(2)
        assert await keys(world, 1) == ["new", "small"]
        assert [await get(world, 1, key) for key in ("new", "small")] == [BODY, b"inline"]

    run(story, nodes=nodes, drives=drives)


def test_partial_restore_can_be_undone_after_the_copies_have_met():
    async def story(world, _):
        newer = await restore_all_but_the_last_node(world)
        world.power_on(3)
        await asyncio.sleep(10)
        assert "put back this drive's data" in list_contested(world, 1)[0]
        await restore(world, newer, world.boxes)
        for number, drive in enumerate(newer, 1):
            await accept(world, number, drive)
        await world.wait_healthy(90)
        assert await keys(world, 1) == ["abandoned", "old"]
        assert await get(world, 1, "abandoned") == b"abandoned"

    run(story, nodes=3, drives=1)


async def restore_beside_an_outdated_node(world):
    """The last node and the restored ones write one history. Those and the second last then write another."""
    *restored, outdated, last = world.boxes
    images = await take_snapshots(world)
    world.power_off(outdated)
    await asyncio.sleep(20)
    for key in 3 * ("abandoned", "new", "small"):
        await put(world, 1, key, b"abandoned")
    await world.client.request(1, "DELETE", "/bucket/small")
    newer = await take_snapshots(world)
    drives = [drive for number in restored for drive in world.boxes[number].drives]
    await restore(world, {drive: images[drive] for drive in drives}, (*restored, outdated))
    await work_on(world)
    await put(world, 1, "small", b"inline")
    world.power_on(last)
    await asyncio.sleep(30)
    assert not any("lost acknowledged writes; rebuilding" in line for line in world.log)
    return {drive: newer[drive] for drive in drives}


@pytest.mark.ci_cases("False-3-1")
@pytest.mark.parametrize(("nodes", "drives"), [(3, 1), (3, 2), (4, 1)])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_restored_node_and_an_outdated_one_are_a_copy_too(is_restarted, nodes, drives):
    async def story(world, _):
        await restore_beside_an_outdated_node(world)
        if is_restarted:
            await restore(world, {}, world.boxes)
        assert "to keep the restored copy, accept" in list_contested(world, nodes)[0]
        with pytest.raises(ClientError, match="would mix two copies"):
            await accept(world, nodes, world.drive(nodes, 1))
        for number in range(1, nodes - 1):
            for drive in world.boxes[number].drives:
                command = f"`holdfast drive accept node{number}:9002{drive.path}`"
                assert command in " ".join(list_contested(world, number))
                await accept(world, number, drive)
        await asyncio.sleep(20)
        await world.wait_healthy(90)
        assert not any(list_contested(world, number) for number in world.boxes)
        world.power_off(1)
        assert await keys(world, nodes) == ["new", "small"]
        assert [await get(world, nodes, key) for key in ("new", "small")] == [BODY, b"inline"]

    run(story, nodes=nodes, drives=drives)


def test_copy_of_a_suspended_node_can_be_kept():
    async def story(world, _):
        newer = await restore_beside_an_outdated_node(world)
        assert "accept with --force each drive that stops" in list_contested(world, 3)[0]
        world.power_off(2)
        world.drive(2, 1).wipe()
        await restore(world, newer, world.boxes)
        for number in (3, 1):  # the first exposes the second
            await accept(world, number, world.drive(number, 1), force=True)
            await asyncio.sleep(10)
        await world.wait_healthy(120)
        assert await keys(world, 1) == ["abandoned", "new", "old"]
        assert await get(world, 2, "new") == b"abandoned"

    run(story, nodes=3, drives=1)


@pytest.mark.ci_cases("2-1")
@pytest.mark.parametrize(("nodes", "drives"), [(2, 1), (1, 2)])
def test_mirror_halves_that_expose_each_other_are_reported_as_copies(nodes, drives):
    async def story(world, _):
        images, other = await take_snapshots(world), world.drive(nodes, drives)
        await put(world, 1, "abandoned", BODY)
        newer = await take_snapshots(world)
        await restore(world, images, world.boxes)
        await work_on(world)
        await asyncio.sleep(5)
        await restore(world, {other: newer[other]}, world.boxes)
        remedies = [each for number in world.boxes for each in list_contested(world, number)]
        assert len(remedies) == 2 and all("`holdfast recover`" in each for each in remedies)
        await accept(world, 1, world.drive(1, 1))
        await world.wait_healthy(90)
        await check_work(world)
        assert not any(list_contested(world, number) for number in world.boxes)

    run(story, nodes=nodes, drives=drives)


@pytest.mark.ci_cases("True")
@pytest.mark.parametrize("is_restored", [True, False])
def test_lost_node_is_reported_if_it_may_be_the_newer_one(is_restored):
    async def story(world, operator):
        images = await take_snapshots(world)
        await put(world, 1, "later", BODY)
        operator.switch_off(2)
        if is_restored:
            await restore(world, {world.drive(1, 1): images[world.drive(1, 1)]})
        await asyncio.sleep(20)
        await operator.begin(remove_nodes, "node2:9002", lost=True)
        await operator.change(set_code, 1, 0)
        await restore(world, {}, (1, 2))
        await asyncio.sleep(70)
        assert list_reported(world) == ["node2:9002"] * is_restored
        world.power_off(2)
        await world.until(lambda: not list_reported(world), 100)

    run(story, nodes=2, drives=1)


def test_drive_of_a_clone_is_not_rebuilt_as_an_outdated_one():
    async def story(world, _):
        images, third = await take_snapshots(world), world.drive(1, 3)
        await restore(world, images)
        await put(world, 1, "cloned", BODY)
        clone, before = await take_snapshots(world), stored(third)
        await restore(world, images)
        await work_on(world)
        await restore(world, {third: clone[third]})
        await check_work(world)
        assert list_reported(world) == ["node1:9002/node1/disk3"] and stored(third) == before

        world.power_off(1)
        third.wipe()
        world.power_on(1)
        await world.wait_healthy(90)
        assert not list_reported(world)

    run(story, nodes=1, drives=3)


@pytest.mark.parametrize("writes", [1, 40])  # fewer and more than the drive that it displaces
def test_diverged_drive_that_is_swapped_into_a_running_node_is_kept(writes):
    async def story(world, _):
        images, second = await take_snapshots(world), world.drive(1, 2)
        for number in range(writes):
            await put(world, 1, f"abandoned-{number}", b"small")
        await world.on(1, node(world).formation.bootstrap.record_stop())
        abandoned, before = second.snapshot(), stored(second)
        await restore(world, images)
        await work_on(world)
        client = node(world).core.drive_clients[1]
        client.stop()
        second.power_off()
        second.roll_back(abandoned)
        world.boxes[1].proc.soon(client.start)
        await check_work(world)
        assert list_reported(world) == ["node1:9002/node1/disk2"] and stored(second) == before

    run(story, nodes=1, drives=2)


@pytest.mark.parametrize("remedy", ["put back", "accept"])
def test_former_drive_alone_is_not_taken_for_the_store(remedy):
    async def story(world, _):
        first, second = world.boxes[1].drives
        former = await take_snapshots(world)
        world.power_off(1)
        first.wipe()
        blank = first.snapshot()
        world.power_on(1)
        await world.wait_healthy(90)
        await work_on(world)
        current = await take_snapshots(world)
        await restore(world, {first: former[first]})  # the node sees it
        for images in ({second: blank}, {}):
            await restore(world, images)
            assert list_reported(world) == ["node1:9002/node1/disk1"] and not layout(world).revision
        if remedy == "accept":
            await world.on(
                1, node(world).local_admin.put_drive_into_service(first.path, rebuild=False)
            )
            await world.wait_healthy(90)
        await restore(world, {} if remedy == "accept" else current)
        assert await keys(world, 1) == ["old" if remedy == "accept" else "new"]
        assert not list_reported(world)

    run(story, nodes=1, drives=2)


def test_halves_that_declared_each_other_lost_both_keep_serving():
    async def story(world, _):
        for number, other in ((1, 2), (2, 1)):
            operator = Operator(world)
            operator.switch_off(other)
            if number == 2:
                world.power_on(2)
            await asyncio.sleep(20)
            await operator.begin(remove_nodes, f"node{other}:9002", lost=True)
            await operator.change(set_code, 1, 0)
            await put(world, number, f"on-{number}", BODY)
        world.power_on(1)
        await asyncio.sleep(70)
        for number in (1, 2):
            assert await keys(world, number) == ["old", f"on-{number}"]
            assert list_reported(world, number) == [""]

    run(story, nodes=2, drives=1)


@pytest.mark.parametrize("is_copy", [False, True])
def test_only_the_original_changes_cold_data(monkeypatch, is_copy):
    """The simulation has no folders to compare, so the test supplies what a launch would find."""
    origin = Origin(lineage=Lineage(is_copy=is_copy))
    monkeypatch.setattr("tests.sim.world.Launch", partial(Launch, origin=origin))

    async def story(world, _operator):
        assert node(world).maintenance.engine.cold.may_change_targets is not is_copy

    run(story, nodes=1, drives=1)
