"""Tests drives that are added, replaced, moved and removed under a stored layout."""

from __future__ import annotations

import asyncio
from functools import partial
from unittest import mock

import pytest
from msgspec.structs import replace

from node.base.errors import ClientError, Unavailable
from node.cluster.drives import layout_edits
from node.cluster.drives.dispatcher import peek_operation_name
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import MemberState
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout import changes
from tests.sim.drive import SimDrive
from tests.sim.drive_changes import OBJECTS, layout, node, run, settle, stored, swap
from tests.sim.object_requests import put
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system


async def add(world: SimulatedCluster, path: str) -> str:
    await world.on(1, node(world).formation.drives.add(path, deadline=world.now + 10))
    return stored(world.room.drive_at(path)).drive_id


async def restart(world: SimulatedCluster) -> None:
    world.power_off(1)
    world.power_on(1)
    await settle(world)


async def add_spare(world: SimulatedCluster, path: str) -> str:
    """Adds a drive, and keeps the controller from planning with it."""
    with mock.patch.object(world.maintenance(1).layout.watch, "list_drives_to_use", lambda _: []):
        added = await add(world, path)
        assert layout(world).drives_by_id[added].is_new
        await world.change_layout(partial(changes.cancel, facts={}))
    return added


async def hand_over(world: SimulatedCluster, old: str, new: str) -> None:
    def edit(now: ClusterLayout) -> ClusterLayout:
        for slot in now.slots_by_drive.get(old, ()):
            now = hand_over_slot(now, slot.id, new)
        return layout_edits.set_drive_states(now, [old], MemberState.LOST)

    await world.change_layout(edit)


@pytest.mark.parametrize("workers", [1, 2])
def test_added_drive_takes_over_and_the_lost_one_returns_as_a_spare(workers: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        old, before = world.drive(1, 1), stored(world.drive(1, 1)).drive_id
        spare = await add_spare(world, world.add_drive(1))
        await settle(world)
        dispatcher = node(world).core.dispatcher
        assert dispatcher.online_drives_bitmask() == 0b111
        assert dispatcher.rebuilding_drives_bitmask() == 0b100
        assert not node(world).status_exchange.is_any_drive_rebuilding()
        assert not world.maintenance(1).rebuilder.is_due()
        last = stored(old)
        await hand_over(world, before, spare)
        with pytest.raises(ClientError, match="degraded"):
            await add(world, old.path)
        for step in (settle, restart):
            await step(world)
            await put(world, 1, "mirrored", OBJECTS["large"])
            assert old.process is not None and not old.process.is_running
            assert node(world).core.dispatcher.online_drives_bitmask() == 0b110
            seen = stored(old).lineage.later_revision  # all that a former drive is told
            assert stored(old) == replace(last, lineage=replace(last.lineage, later_revision=seen))
            assert seen > last.revision
        again = await add_spare(world, old.path)
        assert [drive.id for drive in layout(world).spares] == [again] != [before]
        await hand_over(world, spare, again)

    run(scenario, nodes=1, drives=2, workers=workers)


def test_enrollment_waits_for_a_majority() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        for number in world.boxes:
            world.power_off(number)
        world.drive(1, 2).wipe()
        world.power_on(1)
        await asyncio.sleep(12)
        candidate = stored(world.drive(1, 2))
        assert candidate.replaces in layout(world).slots_by_drive
        assert node(world).formation.bootstrap.waiting_for
        with pytest.raises(Unavailable):
            await add(world, world.add_drive(1))
        world.power_on(2)
        world.power_on(3)
        await world.until(lambda: candidate.drive_id in layout(world).slots_by_drive, 30)
        assert len(layout(world).drives) == 7

    run(scenario, nodes=3, drives=2)


@pytest.mark.parametrize(
    "step", [pytest.param(n, marks=() if n in (2, 8) else pytest.mark.full) for n in range(1, 13)]
)
def test_power_cut_during_enrollment(step: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await add_spare(world, world.add_drive(1))
        old = stored(world.drive(1, 1)).drive_id
        world.power_off(1)
        world.drive(1, 1).wipe()
        world.power_on(1)
        writes = 0

        def cut(_number: int, _drive: SimDrive, frame: bytes) -> None:
            nonlocal writes
            if peek_operation_name(frame[16:]) in ("FormatWrite", "VotesWrite"):
                writes += 1
                if writes == step:
                    world.power_off(1)

        world.on_drive_op = cut
        await world.until(lambda: not world.boxes[1].powered, 30)
        world.power_on(1)
        await settle(world)
        ids = {stored(drive).drive_id for drive in world.boxes[1].drives}
        assert ids == set(layout(world).drives_by_id) and old not in ids
        assert len(layout(world).spares) == 1

    run(scenario, seed=step, nodes=1, drives=2)


@pytest.mark.parametrize("change", ["swap while running", "swap", "reorder", "swap and replace"])
def test_drives_are_found_by_id(change: str) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        box = world.boxes[1]
        if change != "swap while running":
            world.power_off(1)
        if change == "reorder":
            box.volumes = world.volumes[::-1]
        else:
            swap(world, *box.drives[:2])
        if change == "swap and replace":
            box.drives[0].wipe()
        if not box.powered:
            world.power_on(1)
        await settle(world)
        await settle(world)
        paths = {drive.id: drive.path for drive in layout(world).drives}
        assert paths == {stored(drive).drive_id: drive.path for drive in box.drives}
        assert layout(world).sets[0].view == (change == "swap and replace")

    run(scenario, nodes=1, drives=3)


def test_joined_node_outlives_its_only_listed_drive() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.join(world.add_machine(drives=1))
        listed = world.drive(2, 1)
        for _ in range(2):
            await settle(world)
            (spare,) = layout(world).spares
            path = world.add_drive(2)
            await world.on(2, node(world, 2).formation.drives.add(path, deadline=world.now + 10))
            await world.change_layout(partial(layout_edits.drop_drives, ids=[spare.id]))
        await settle(world)
        assert [drive.path for drive in stored(listed).spares] == [path]
        world.power_off(2)
        world.power_on(2)
        await settle(world)
        assert node(world, 2).core.drive_paths == (path,)

    run(scenario, nodes=1, drives=1)


def test_removed_drive_keeps_naming_its_successor_and_can_be_added_again() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        listed, path = world.drive(1, 1), world.add_drive(1)
        old, new = stored(listed).drive_id, await add_spare(world, path)
        await settle(world)
        facts = node(world).status_exchange.collect_drive_facts()
        await world.change_layout(partial(changes.remove_drive, facts=facts, drive_id=old))
        await settle(world)
        await restart(world)
        assert node(world).core.drive_paths == (path,)
        assert list(stored(listed).drives_by_id) == [new]
        assert await add_spare(world, listed.path) != old

    run(scenario, nodes=1, drives=1)
