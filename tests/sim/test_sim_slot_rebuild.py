"""A damaged slot is rebuilt alone, and never while it may be the last copy. The store is 1+1 on three drives."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from node.app.status.problems.local import list_own_problems
from node.base.errors import ClientError
from node.base.limits import ROLLBACK_WARN_AFTER_S
from node.cluster.drives.layout_sets import Slot
from node.storage_engine.catalog.watermarks import mark_rolled_back
from tests.sim.drive_changes import layout, node, run, settle
from tests.sim.filesystem import Directory
from tests.sim.object_requests import get, put
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system

KEYS = [f"key{number}" for number in range(12)]
BODY = bytes(range(256)) * 800


async def grow_and_write(world: SimulatedCluster) -> None:
    path = world.add_drive(1)
    await world.on(1, node(world).formation.drives.add(path, deadline=world.now + 10))
    await settle(world)
    for key in KEYS:
        await put(world, 1, key, BODY)
    await asyncio.sleep(2)  # the watermarks spread


def find_folder(world: SimulatedCluster, slot: Slot) -> Directory:
    path = layout(world).drives_by_id[slot.drive].path
    below = "" if slot.id == slot.drive else f"/slots/{slot.id}"
    return world.room.drives[path].disk.directory(path + below)


def list_files(folder: Directory) -> set[int]:
    return {id(f) for each in folder.names["shards"].names.values() for f in each.names.values()}


def test_one_damaged_slot_on_every_drive_loses_nothing() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await grow_and_write(world)
        before = layout(world)
        choices = itertools.product(*(each.slots for each in before.sets))
        victims = next(each for each in choices if len({slot.drive for slot in each}) == 3)
        assert any(slot.id == slot.drive for slot in victims)
        folders = [find_folder(world, slot) for slot in victims]
        files = list(map(list_files, folders))
        world.power_off(1)
        for folder in folders:
            del folder.names["catalog"]
        world.power_on(1)
        await settle(world)
        await world.until(lambda: not any(each.superseded for each in layout(world).sets), 120)
        after = layout(world)
        assert after.drives == before.drives
        assert before.places_by_slot.keys() - after.places_by_slot == {s.id for s in victims}
        new = [s for each in after.sets for s in each.slots if s.id not in before.places_by_slot]
        for slot, old in zip(new, files, strict=True):
            assert old >= list_files(find_folder(world, slot)) != set(), "the files are reused"
        assert {await get(world, 1, key) for key in KEYS} == {BODY}

    run(scenario, nodes=1, drives=2)


@pytest.mark.ci_cases("-1")
@pytest.mark.parametrize("index", [0, -1])
def test_last_copy_is_kept_until_the_printed_remedy_restores_it(index: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await grow_and_write(world)
        before = layout(world)
        lost, salvaged = (find_folder(world, slot) for slot in before.sets[index].slots)
        paths = [before.drives_by_id[drive].path for drive in before.sets[index].drives]
        world.power_off(1)
        del lost.names["catalog"]
        mark_rolled_back(salvaged.names["catalog"].rows)
        world.power_on(1)
        await asyncio.sleep(ROLLBACK_WARN_AFTER_S + 15)
        admin, me = node(world).local_admin, node(world).core.settings.node
        remedies = {each.subject: each.remedy for each in list_own_problems(node(world))}
        assert f"drive salvage --last-copy {paths[0]}`" in remedies[me + paths[0]]
        assert f"drive accept {me}{paths[1]}`" in remedies[me + paths[1]]
        for path in paths:
            with pytest.raises(ClientError):
                await world.on(1, admin.put_drive_into_service(path, rebuild=True, force=True))
        assert layout(world).sets == before.sets
        await world.on(1, admin.put_drive_into_service(paths[1], rebuild=False))
        await settle(world)
        assert {await get(world, 1, key) for key in KEYS} == {BODY}
        assert not list(list_own_problems(node(world)))

    run(scenario, nodes=1, drives=2)
