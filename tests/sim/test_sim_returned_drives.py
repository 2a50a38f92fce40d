"""A drive is not given up while its set needs it, and one that was given up can serve again."""

from __future__ import annotations

import asyncio
import json
import re
from dataclasses import replace
from functools import partial
from typing import Any
from unittest import mock

import pytest

from node.base.config.feature_levels import LAYOUT
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout import changes
from tests.sim.drive_changes import OBJECTS, layout, node, run, settle, stored
from tests.sim.drive_loss import fail_drive
from tests.sim.object_requests import get, keys, put
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system
SHAPES = {"1x3": {"nodes": 1, "drives": 3}, "3x1": {"nodes": 3, "drives": 1}}
on_each_shape = pytest.mark.parametrize("shape", SHAPES)


class Owner:
    """Handles the drives of a 2+1 store. The last one dies, and the one before it is taken out and returns."""

    def __init__(self, world: SimulatedCluster) -> None:
        self.world, self.has_new_drive = world, False
        places = [(number, drive) for number, box in world.boxes.items() for drive in box.drives]
        (self.number, self.drive), (self.dead_number, self.dead) = places[-2:]
        self.id, self.name = stored(self.drive).drive_id, f"node{self.number}:9002"

    async def call(self, path: str, body: object = None, status: int = 200) -> Any:
        response = await self.world.client.request(
            1,
            "GET" if body is None else "POST",
            f"/admin/v1/{path}",
            headers={"content-type": "application/json"},
            body=b"" if body is None else json.dumps(body).encode(),
            port=9001,
        )
        assert response.status == status, response.body
        return json.loads(response.body or "{}")

    async def accept(self, status: int, **more: bool) -> None:
        await self.call(
            "drives/accept", {"node": self.name, "path": self.drive.path, **more}, status
        )

    async def list_remedies(self) -> list[str]:
        return re.findall(r"`holdfast drive (accept [^`]+)`", str(await self.call("cluster")))

    async def take_out(self, *, leaves_blank: bool) -> None:
        self.world.power_off(self.number)
        self.image = self.drive.snapshot()
        self.drive.wipe()
        if not leaves_blank:
            fail_drive(self.drive, hangs=False)
        self.world.power_on(self.number)
        await asyncio.sleep(20)

    async def put_back(self) -> None:
        self.world.power_off(self.number)
        self.drive.wipe()
        self.drive.roll_back(self.image)
        self.world.power_on(self.number)
        await asyncio.sleep(30)

    async def follow_status(self) -> None:
        assert set(await self.list_remedies()) == {f"accept {self.name}{self.drive.path}"}
        await self.accept(204)
        await asyncio.sleep(15)
        before, cluster = layout(self.world).drives, self.world.engine(1).cluster
        is_rebuilt = len(cluster.voting_slots(cluster.views[0])) == 3
        await self.accept(204 if is_rebuilt else 400)  # until then, the drive is needed
        assert layout(self.world).drives == before and stored(self.drive).drive_id == self.id

    async def check_and_replace_dead_drive(self) -> None:
        assert {key: await get(self.world, 1, key) for key in await keys(self.world, 1)} == OBJECTS
        assert not await self.list_remedies()
        if not self.has_new_drive:
            self.replace_dead_drive()

    def replace_dead_drive(self) -> None:
        self.world.power_off(self.dead_number)
        self.dead.wipe()
        self.has_new_drive = True
        self.world.power_on(self.dead_number)

    async def add_spare(self) -> str:
        world, path = self.world, self.world.add_drive(self.number)
        with mock.patch.object(
            world.maintenance(1).layout.watch, "list_drives_to_use", lambda _: []
        ):
            drives = node(world, self.number).formation.drives
            await world.on(self.number, drives.add(path, deadline=world.now + 10))
            await world.change_layout(partial(changes.cancel, facts={}))
        await settle(world)
        return stored(world.room.drive_at(path)).drive_id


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
