"""A new cluster uses segment files and the stored layout, and an upgraded one only after the operator finalizes it."""

from __future__ import annotations

import asyncio
import itertools
import json
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from node.base.config.feature_levels import LAYOUT, NEWEST
from node.base.model.operation_pairs import Operation, State, find_obstacle
from node.base.protocol import drive_ops
from node.cluster.drives.format_file import ClusterLayout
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


@pytest.mark.system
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
        await upgrade.restart(3, level=6)
        await asyncio.sleep(20)
        _, before = await upgrade.request("GET", "/upgrade")
        assert (before["finalized"], before["blockers"], upgrade.switched) == (False, [], set())

        # Node 4 misses the decision, and the others lose power as soon as it is acknowledged.
        world.power_off(4)
        status, after = await upgrade.finalize()
        assert (status, after["finalized"]) == (200, True)
        assert after["layout"] == "off" and "node3:9002" in after["layout_blockers"][0]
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


@pytest.mark.system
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
        await upgrade.restart(2, level=6)
        assert "/node2/disk1" in upgrade.switched
        (notice,) = (await upgrade.request("GET", "/cluster"))[1]["notices"]
        assert "feature level 6" in notice and "downgrade is no longer possible" in notice

    run(scenario)


def bootstrap(world: SimulatedCluster, node: int) -> Any:
    return world.boxes[node].node.formation.bootstrap


async def start_without_layout(world: SimulatedCluster) -> Upgrade:
    upgrade = Upgrade(world, {1: 6})
    await world.start()
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    assert (await world.client.request(1, "PUT", "/bucket/key", body=b"old")).status == 200
    await upgrade.restart(1, level=LAYOUT)  # test_sim_piece_checksums.py has the third step
    _, status = await upgrade.request("GET", "/upgrade")
    assert (status["finalized"], status["layout"], status["layout_blockers"]) == (True, "off", [])
    return upgrade


async def wait_for_one_layout(world: SimulatedCluster) -> ClusterLayout:
    await world.wait_healthy(90)
    await world.until(lambda: all(bootstrap(world, n).cluster.has_layout for n in world.boxes), 30)
    await world.wait_healthy(90)
    assert len({bootstrap(world, n).cluster.cluster_wide_fields for n in world.boxes}) == 1
    assert (await world.client.request(1, "GET", "/bucket/key")).body == b"old"
    return bootstrap(world, 1).cluster


@pytest.mark.system
def test_layout_waits_for_every_node_and_for_pool_changes_and_starts_once() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_without_layout(world)
        world.power_off(4)
        assert (await upgrade.finalize())[0] == 503  # before heartbeats show it
        await asyncio.sleep(5)
        assert (await upgrade.finalize())[0] == 400
        world.power_on(4)
        await world.wait_healthy(60)

        # Only node 2 knows of the change yet.
        moving = msgspec.structs.replace(
            bootstrap(world, 2).cluster, revision=1, placement=1, former_weights=(1,)
        )
        await world.on(2, bootstrap(world, 2).commit_next_format_revision(moving))
        status, refusal = await upgrade.finalize()
        assert status == 400
        assert str(find_obstacle(Operation.FINALIZE, State.LAYOUT_CHANGE)) in refusal["message"]
        assert not any(bootstrap(world, node).cluster.voters for node in NODES)
        ended = msgspec.structs.replace(moving, revision=2, placement=2, former_weights=None)
        await world.on(2, bootstrap(world, 2).commit_next_format_revision(ended))
        await asyncio.sleep(2)

        requests = (upgrade.request("POST", "/upgrade/finalize", node) for node in (1, 3))
        for status, after in await asyncio.gather(*requests):
            assert (status, after["layout"]) == (200, "started")
        layout = await wait_for_one_layout(world)
        assert (layout.revision, layout.pools) == (3, ended.pools)

    run(scenario)


@pytest.mark.parametrize(
    ("nodes", "writes"),
    [
        pytest.param(n, w, marks=() if (n, w) in ((2, 3), (2, 8)) else pytest.mark.full)
        for n in (2, 3)
        for w in range(1, 4 * n + 1)
    ],
)
def test_finalizing_survives_a_power_cut_that_destroys_a_drive(nodes: int, writes: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_without_layout(world)
        count, is_due = itertools.count(1), asyncio.Event()

        def count_write(_node: int, _drive: SimDrive, frame: bytes) -> None:
            op = drive_ops.decode_op(frame[16:])
            if (
                isinstance(op, drive_ops.FormatWrite | drive_ops.VotesWrite)
                and next(count) == writes
            ):
                is_due.set()

        world.on_drive_op = count_write
        request = asyncio.ensure_future(upgrade.finalize())
        await asyncio.wait_for(is_due.wait(), 10)
        request.cancel()
        for node in world.boxes:
            world.power_off(node)
        world.drive(2, 1).wipe()
        for node in world.boxes:
            world.power_on(node)
        await world.wait_healthy(90)
        if not bootstrap(world, 1).cluster.voters:
            assert writes <= nodes and (await upgrade.finalize())[0] == 200
        assert (await wait_for_one_layout(world)).sets[0].view == 1

    assert simulate(scenario, seed=writes, nodes=nodes, drives=1, console=True).anomalies == []


@pytest.mark.system
def test_first_layout_includes_a_drive_replacement_in_progress() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_without_layout(world)
        world.power_off(2)
        world.drive(2, 1).wipe()
        mounted, machine = asyncio.Event(), world.machine
        world.machine = lambda *of: replace(machine(*of), may_be_taken=lambda _: mounted.is_set())
        world.power_on(2)
        await asyncio.sleep(20)
        files = world.boxes[2].node.formation.format_files
        write, is_writing = files.write, asyncio.Event()

        async def write_late(*arguments: Any, deadline: float) -> None:
            files.write = write
            is_writing.set()
            await asyncio.sleep(1.5)
            await write(*arguments, deadline=deadline)

        files.write = write_late
        mounted.set()
        await asyncio.wait_for(is_writing.wait(), 60)
        assert (await upgrade.finalize())[0] == 200
        layout = await wait_for_one_layout(world)
        assert (layout.revision, layout.sets[0].view) == (1, 1)

    run(scenario)
