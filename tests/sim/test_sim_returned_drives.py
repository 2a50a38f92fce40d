"""A drive is not given up while its set needs it, and one that was given up can serve again."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from node.base.config.feature_levels import LAYOUT
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout import changes
from tests.sim.drive_changes import layout, run
from tests.sim.drive_loss import fail_drive
from tests.sim.growth import Operator
from tests.sim.object_requests import put
from tests.sim.returned_drives import SHAPES, Owner, on_each_shape
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system


@pytest.mark.ci_cases("1x3-held-stored", "1x3-forced-stored")
@pytest.mark.parametrize("kind", ["stored", "unfinalized"])
@pytest.mark.parametrize("blank", ["held", "forced"])
@on_each_shape
def test_the_wrong_drive_is_swapped_and_put_back(
    shape: str, blank: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        owner, before = Owner(world), layout(world).cluster_wide_fields
        assert layout(world).has_layout == (kind == "stored")
        fail_drive(owner.dead, hangs=False)
        await asyncio.sleep(15)
        await owner.take_out(leaves_blank=True)
        await owner.accept(400)
        assert layout(world).cluster_wide_fields == before
        assert "DriveNeeded" in str(await owner.call("cluster"))
        needs_votes = (shape, blank, kind) == ("3x1", "forced", "stored")
        if needs_votes:
            owner.replace_dead_drive()
            await asyncio.sleep(15)
        if blank == "forced":
            await owner.accept(204, force=True)
            await world.until(lambda: layout(world).cluster_wide_fields != before, 20)
        if needs_votes:  # so the empty drives stay, and the old one gets another path
            owner.drive = world.room.drive_at(world.add_drive(owner.number))
        await owner.put_back()
        if needs_votes:
            await owner.accept(204)
            await asyncio.sleep(15)
        elif blank == "forced":
            await owner.follow_status()
        await owner.check_and_replace_dead_drive()

    if kind == "unfinalized":
        build = SimulatedCluster.settings
        monkeypatch.setattr(
            SimulatedCluster, "settings", lambda *a: replace(build(*a), feature_level=LAYOUT - 1)
        )
    run(scenario, console=True, **SHAPES[shape])


@pytest.mark.ci_cases("1x3-kept")
@pytest.mark.parametrize("tombstone", ["kept", "collected"])
@on_each_shape
def test_a_lost_drive_returns_by_itself_only_if_no_deletion_is_forgotten(
    shape: str, tombstone: str
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        owner = Owner(world)
        await put(world, 1, "deleted", b"deleted")
        await owner.take_out(leaves_blank=False)
        await world.change_layout(
            partial(changes.remove_drive, facts={}, drive_id=owner.id, lost=True)
        )
        delete = partial(world.client.request, 1, "DELETE", "/bucket/deleted")
        assert (await delete()).status == 204
        if tombstone == "collected":
            (catalog,) = world.drive(1, 1).catalogs.values()
            await world.until(lambda: not catalog.tombstones, 3600)
        owner.replace_dead_drive()  # a node needs a drive to vote
        await owner.put_back()
        if tombstone == "collected":
            await owner.follow_status()
            assert (await world.client.request(1, "GET", "/bucket/deleted")).status != 200
            assert (await delete()).status == 204
        await owner.check_and_replace_dead_drive()

    run(scenario, console=True, **SHAPES[shape])


@pytest.mark.ci_cases("1x3")
@on_each_shape
def test_an_evicted_drive_serves_again(shape: str) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        owner = Owner(world)
        spare = await owner.add_spare()
        fail_drive(owner.dead, hangs=False)
        await owner.take_out(leaves_blank=False)
        advice = " ".join((await owner.call("layout"))["problems"])
        assert "bring back" in advice and "--lost" not in advice
        await world.change_layout(lambda now: hand_over_slot(now, owner.id, spare))
        await owner.call("layout/drives/remove", {"drive": owner.id, "lost": True}, 400)
        await owner.put_back()
        await owner.follow_status()
        await owner.check_and_replace_dead_drive()

    run(scenario, console=True, **SHAPES[shape])


def test_the_drive_of_a_lost_node_returns_while_a_voter_has_only_an_empty_folder() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        owner, machine = Owner(world), world.machine
        world.machine = lambda *of: replace(machine(*of), may_be_taken=lambda _: False)
        operator = Operator(world)
        operator.switch_off(owner.number)
        await asyncio.sleep(20)
        await operator.begin(changes.remove_nodes, owner.name, lost=True)
        owner.replace_dead_drive()
        await asyncio.sleep(30)
        await owner.call("layout")  # waits for the advice
        assert set(await owner.list_remedies()) == {
            "accept NODE:PATH",
            "accept node3:9002/node3/disk1",
        }

        before, folder = layout(world).drives, {"node": "node3:9002", "path": owner.dead.path}
        assert "lets its node vote" in str(await owner.call("drives/accept", folder, 400))
        await asyncio.sleep(20)
        assert layout(world).drives == before
        path = world.add_drive(1)
        world.room.drive_at(path).roll_back(owner.drive.snapshot())
        del world.boxes[owner.number]
        await owner.call("drives/accept", {"node": "node1:9002", "path": path}, 204)
        await asyncio.sleep(30)
        await owner.check_and_replace_dead_drive()

    run(scenario, console=True, **SHAPES["3x1"])
