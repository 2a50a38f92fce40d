"""Tests drives that hold slots of several erasure sets, as they are added, replaced and rolled back."""

from __future__ import annotations

import asyncio
from collections import deque

import pytest

from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.drives.slot_masks import SLOT_FIELDS
from node.cluster.layout.controller import is_changing
from tests.sim.drive_changes import layout, node, run, settle, stored
from tests.sim.object_requests import get, put
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system

KEYS = [f"key{number}" for number in range(12)]


async def grow(world: SimulatedCluster) -> None:
    """Adds a fourth node, and checks throughout that a slot votes if it has keys, and never before it can."""
    # One node's heartbeats lag behind the status reports, from which the controller decides.
    late = world.engine(3).cluster
    build, fields = late.build_slot_fields, deque(maxlen=16)
    late.build_slot_fields = lambda: fields.append(build()) or fields[0]
    await world.join(world.add_machine(drives=1))

    def has_grown() -> bool:
        for number in (1, 2, 3):
            cluster = world.engine(number).cluster
            assert cluster.own_drives() == 1
            for view in (*cluster.views, *cluster.coming_views):
                voting = [view.slots[slot] for slot in cluster.voting_slots(view)]
                assert view in cluster.coming_views or len(voting) == view.n
                for slot in voting:
                    assert not world.room.drives[slot.path].catalogs[slot.slot_id].rebuilding
        return len(layout(world).slots_by_drive) == 4 and not is_changing(layout(world))

    await world.until(has_grown, 180)
    del late.build_slot_fields
    await settle(world)
    assert all(len(slots) > 1 for slots in layout(world).slots_by_drive.values())
    for peer in node(world).core.membership.peer_states():
        assert not any(name.startswith(SLOT_FIELDS) for name in peer.versions)


async def write(world: SimulatedCluster, body: bytes) -> None:
    for key in KEYS:
        await put(world, 1, key, body)
    await asyncio.sleep(2)  # the watermarks spread


async def check_without_node(world: SimulatedCluster, number: int, body: bytes) -> None:
    world.power_off(number)
    assert {await get(world, 2, key) for key in KEYS} == {body}
    world.power_on(number)


@pytest.mark.parametrize(
    ("loss", "workers"),
    [
        ("one slot", 1),
        pytest.param("all slots", 2, marks=pytest.mark.full),
        pytest.param("the growth", 1, marks=pytest.mark.full),
        pytest.param("the drive", 2, marks=pytest.mark.full),
    ],
)
def test_shared_drive_that_loses_writes_is_rebuilt(loss: str, workers: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        drive = world.drive(2, 1)
        await write(world, b"old")
        before, image = stored(drive).drive_id, drive.snapshot()
        await grow(world)
        if loss != "the growth":
            image = drive.snapshot()
        await write(world, b"new")
        world.power_off(2)
        if loss == "the drive":
            drive.wipe()
        elif loss == "one slot":
            sets = [world.engine(1).topology.set_for_key("bucket", key) for key in KEYS]
            slots = (s for each in sets if each.index for s in each.slots if s.path == drive.path)
            name = next(slots).slot_id.hex()
            drive.disk.root.names["slots"].names[name] = image.names["slots"].names[name]
        else:
            drive.roll_back(image)
        world.power_on(2)
        await settle(world)
        if loss == "one slot":
            assert before in layout(world).drives_by_id and name not in layout(world).places_by_slot
        else:
            assert before not in layout(world).drives_by_id
        assert len(layout(world).slots_by_drive[stored(drive).drive_id]) > 1
        await check_without_node(world, 3, b"new")

    run(scenario, nodes=3, drives=1, workers=workers)


@pytest.mark.full
def test_drive_returns_after_its_slots_were_rebuilt_elsewhere() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await write(world, b"old")
        await grow(world)
        drive = world.drive(2, 1)
        before = stored(drive).drive_id
        world.power_off(2)
        changed = layout(world)
        for slot in changed.slots_by_drive[before]:
            (free,) = changed.drives_by_id.keys() - changed.places_by_slot[slot.id][0].drives
            changed = hand_over_slot(changed, slot.id, free)
        await world.change_layout(lambda _: changed)
        await world.until(lambda: not any(s.superseded for s in layout(world).sets), 120)
        await write(world, b"new")
        world.power_on(2)
        await settle(world)
        (top,) = drive.catalogs.values()
        assert stored(drive).drive_id == before and not list(top.engine.scan(b"r", b"s"))
        await check_without_node(world, 3, b"new")

    run(scenario, nodes=3, drives=1)
