"""A slot that a layout has dropped is deleted if, and only if, the cluster has had all its objects."""

import asyncio
from itertools import combinations

import pytest

from node.app.status.problems.local import list_own_problems
from node.base.limits import GIB
from node.base.protocol.unverified_slots import SlotOrigin
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout.changes import cancel, remove_drive, set_code
from node.services.rebalance.slot_verifier import has_enough_witnesses
from node.storage_engine import closed_catalog
from tests.sim.growth import Operator
from tests.sim.kept_slots import list_kept
from tests.sim.world import simulate
from tests.wrong_layout import drop_set_without_moving

pytestmark = pytest.mark.system
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in (2, 3))]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(closed_catalog, "PAGE_ROWS", 5)


def operate(story, *, seed=1, **cluster):
    async def scenario(world):
        for drive in world.room.drives.values():
            drive.disk.limit(8 * GIB)
        await world.start()
        await world.client.request(1, "PUT", "/bucket")
        operator = Operator(world)
        await write(operator, range(8))
        await story(operator, world)

    simulate(scenario, seed=seed, **cluster)


async def write(operator, keys):
    for key in keys:
        body = operator.rng.randbytes(operator.rng.choice((10, 9000, 400_000)))
        response = await operator.world.client.request(1, "PUT", f"/bucket/{key}", body=body)
        assert response.status == 200


def list_reported(world):
    found = list_own_problems(world.boxes[1].node)
    return [each.summary for each in found if each.code == "UnverifiedDataKept"]


async def expect_kept(world, count):
    await world.until(lambda: world.all_serving() and len(list_reported(world)) == count, 90)
    kept = list_kept(world)
    assert len(kept) == count and all(each in " ".join(list_reported(world)) for each in kept)


@pytest.mark.ci_cases("1", "3")
@pytest.mark.parametrize("drives", [1, 2, 3, 4])
def test_a_layout_that_wrongly_drops_a_set_deletes_nothing(drives):
    async def story(operator, world):
        world.power_off(1)
        for drive in world.room.drives.values():
            file = drive.disk.root.names["format.json"]
            file.data[:] = drop_set_without_moving(bytes(file.data))
        world.power_on(1)
        await expect_kept(world, drives)
        for folder in list_kept(world):
            world.room.rmtree(folder, True)
        await expect_kept(world, 0)

    operate(story, nodes=1, drives=drives)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("set_is_dropped", [False, True])
def test_a_drive_that_missed_deletions_frees_its_slot(set_is_dropped, seed):
    async def story(operator, world):
        for number in (1, 2):
            await operator.add_drive(number, capacity_bytes=8 * GIB)
            await operator.change(cancel)
        away, spare = map(operator.find_drive, ("/node3/disk1", "/node1/disk2"))
        (slot,) = operator.layout.slots_by_drive[away]
        operator.switch_off(3)
        await asyncio.sleep(15)
        await write(operator, operator.rng.sample(range(8), 3))
        for key in operator.rng.sample(range(8), 3):
            assert (await world.client.request(1, "DELETE", f"/bucket/{key}")).status == 204
        await operator.change(lambda layout, _: hand_over_slot(layout, slot.id, spare))
        if set_is_dropped:
            await operator.change(set_code, 1, 1)
        world.power_on(3)
        await world.until(lambda: any("node3" in each for each in list_kept(world)), 60)
        await world.until(lambda: not list_kept(world), 90)

    operate(story, seed=seed, nodes=3, drives=1)


def test_half_of_a_mirror_is_kept_if_a_restored_cluster_has_moved_on_without_it():
    async def story(operator, world):
        await operator.add_node()
        await operator.add_node()
        await operator.change(set_code, 1, 1)
        await asyncio.sleep(5)
        images = {n: world.drive(n, 1).snapshot() for n in (2, 3, 4)}
        await write(operator, range(8, 24))
        operator.switch_off(1)
        for number, image in images.items():
            world.power_off(number)
            world.drive(number, 1).roll_back(image)
        for number in images:
            world.power_on(number)
        await asyncio.sleep(20)
        for slot in operator.layout.slots_by_drive[operator.find_drive("/node1/disk1")]:
            used = operator.layout.places_by_slot[slot.id][0].drives
            spare = next(each.id for each in operator.layout.drives if each.id not in used)
            await operator.change(
                lambda layout, _, s=slot, d=spare: hand_over_slot(layout, s.id, d)
            )
        await operator.change(set_code, 2, 1)
        world.power_on(1)
        await world.until(lambda: world.all_serving() and list_reported(world), 120)
        await asyncio.sleep(60)
        assert list_reported(world)

    operate(story, nodes=2, drives=1)


@pytest.mark.parametrize("other_half", ["intact", "outdated", "corrupt"])
def test_a_lost_half_of_a_mirror_is_added_again(other_half):
    async def story(operator, world):
        async def restart(change):
            world.power_off(1)
            change()
            world.power_on(1)
            await world.until(world.all_serving, 60)
            await asyncio.sleep(15)

        first, second = world.drive(1, 1), world.drive(1, 2)
        await operator.add_drive(1, capacity_bytes=8 * GIB)
        await operator.change(cancel)
        third = world.drive(1, 3)
        snapshots = {drive: drive.snapshot() for drive in (first, second, third)}
        await world.client.request(1, "PUT", "/bucket/new", body=bytes(9000))
        await world.client.request(1, "PUT", "/bucket/large", body=bytes(900_000))
        await asyncio.sleep(5)
        newest = second.snapshot()
        if other_half == "outdated":
            await restart(lambda: [drive.roll_back(at) for drive, at in snapshots.items()])
        await operator.change(remove_drive, operator.find_drive(second.path), lost=True)
        assert (await world.client.request(1, "DELETE", "/bucket/0")).status == 204
        await restart(lambda: second.roll_back(newest))
        for drive in (first, third) if other_half == "corrupt" else ():
            corrupt_large_files(drive.disk.root)
        adding = world.boxes[1].node.formation.drives.add(second.path, deadline=world.now + 30)
        await world.on(1, adding)
        await operator.begin(cancel)
        if other_half == "intact":
            await world.until(lambda: not list_kept(world), 90)
        else:
            await expect_kept(world, 1)

    operate(story, nodes=1, drives=2)


def corrupt_large_files(folder):
    for entry in folder.names.values():
        if hasattr(entry, "names"):
            corrupt_large_files(entry)
        elif len(entry.data) > 900_000:
            entry.data[500_000] ^= 1


@pytest.mark.parametrize("n", range(1, 7))
def test_witnesses_suffice_if_each_majority_of_the_set_includes_one(n):
    peers = tuple(map(str, range(1, n)))
    majorities = list(combinations(("own", *peers), n // 2 + 1))
    for count in range(n):
        witnesses = {"stranger", *peers[:count]}
        expected = all(witnesses.intersection(each) for each in majorities)
        assert has_enough_witnesses(SlotOrigin(peers=peers), witnesses) == expected
