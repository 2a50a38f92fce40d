"""Takes a drive out of a simulated store, puts it back and follows the remedies that status prints."""

from __future__ import annotations

import asyncio
import json
import re
from functools import partial
from typing import Any
from unittest import mock

import pytest

from node.cluster.layout import changes
from tests.sim.drive_changes import OBJECTS, layout, node, settle, stored
from tests.sim.drive_loss import fail_drive
from tests.sim.object_requests import get, keys
from tests.sim.world import SimulatedCluster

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
