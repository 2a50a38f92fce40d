"""Drives switch to segment files in a new cluster, and in an upgraded one only after the operator finalizes it."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from typing import Any

from node.base.config.feature_levels import NEWEST
from node.base.protocol import drive_ops
from tests.sim.drive import SimDrive
from tests.sim.world import SimulatedCluster, simulate

CONSOLE_PORT = 9001
NODES = (1, 2, 3, 4)
DRIVES = {f"/node{node}/disk1" for node in NODES}


class Upgrade:
    """Sets the feature level that each node starts with, and records the drives that are told to switch."""

    def __init__(self, world: SimulatedCluster, levels: dict[int, int]) -> None:
        self.world, self.levels = world, levels
        self.switched: set[str] = set()
        self.written_before_switch: set[str] = set()
        settings = world.settings
        world.settings = lambda box: replace(
            settings(box), feature_level=levels.get(box.number, NEWEST)
        )
        world.on_drive_op = self._record_op

    def _record_op(self, _node: int, drive: SimDrive, frame: bytes) -> None:
        op = drive_ops.decode_op(frame[16:])
        if isinstance(op, drive_ops.EnableSegments):
            self.switched.add(drive.path)
        elif isinstance(op, drive_ops.Commit | drive_ops.Batch) and drive.path not in self.switched:
            self.written_before_switch.add(drive.path)

    async def restart(self, node: int, level: int = NEWEST) -> None:
        self.levels[node] = level
        self.world.kill(node)
        await asyncio.sleep(1)
        await self.world.wait_healthy(60)

    async def request(self, method: str, path: str, node: int = 1) -> tuple[int, dict[str, Any]]:
        client = self.world.client
        response = await client.request(node, method, f"/admin/v1{path}", port=CONSOLE_PORT)
        return response.status, json.loads(response.body)

    async def finalize(self) -> tuple[int, dict[str, Any]]:
        return await self.request("POST", "/upgrade/finalize")


def run(scenario: Any) -> None:
    assert simulate(scenario, seed=1, drives=1, console=True).anomalies == []


def test_new_cluster_uses_segments_before_its_first_write() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = Upgrade(world, {})
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        assert upgrade.switched == DRIVES and not upgrade.written_before_switch
        assert (await upgrade.request("GET", "/upgrade", node=3))[1]["finalized"] is True

    run(scenario)


def test_upgraded_cluster_switches_only_when_finalized_with_every_node_ready() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = Upgrade(world, {3: 4})
        await world.start()
        world.power_off(4)
        await asyncio.sleep(5)
        status, refusal = await upgrade.finalize()
        assert status == 400
        assert "node3:9002 runs at feature level 4, node4:9002 is offline" in refusal["message"]

        world.power_on(4)
        await upgrade.restart(3)
        await asyncio.sleep(20)
        _, before = await upgrade.request("GET", "/upgrade")
        assert (before["finalized"], before["blockers"], upgrade.switched) == (False, [], set())

        # Node 4 misses the decision, and the others lose power as soon as it is acknowledged.
        world.power_off(4)
        status, after = await upgrade.finalize()
        assert (status, after["finalized"]) == (200, True)
        for node in (1, 2, 3):
            world.power_off(node)
        upgrade.switched.discard("/node2/disk1")
        world.drive(2, 1).wipe()
        for node in NODES:
            world.power_on(node)
        await world.until(lambda: upgrade.switched == DRIVES, 60)
        await world.wait_healthy(60)
        await asyncio.sleep(15)  # until the drive checks and the status reports have caught up
        status, again = await upgrade.finalize()
        assert (status, again["converted_drives"], again["drives"]) == (200, 4, 4)

    run(scenario)


def test_held_node_does_not_switch_and_reports_that_a_downgrade_is_impossible() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = Upgrade(world, {})
        await world.start()
        world.power_off(2)
        world.drive(2, 1).wipe()
        upgrade.switched.clear()
        upgrade.levels[2] = 3
        world.power_on(2)
        await world.wait_healthy(60)
        await asyncio.sleep(15)
        assert "/node2/disk1" not in upgrade.switched
        for node in (1, 2):
            (notice,) = (await upgrade.request("GET", "/cluster", node))[1]["notices"]
            assert notice.startswith("node2:9002") and "downgrade is no longer possible" in notice
        await upgrade.restart(2)
        assert "/node2/disk1" in upgrade.switched

    run(scenario)
