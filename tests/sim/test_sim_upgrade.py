"""A new cluster has every step of `upgrade finalize`, and an upgraded one only after the operator takes it."""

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
from node.cluster.drives.format_file import ClusterLayout, StepState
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
        _, status = await upgrade.request("GET", "/upgrade", node=3)
        assert (status["finalized"], status["piece_checksums"]) == (True, "started")
        assert list_users(world) == set(NODES) and read_versions(world) == {5}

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
    await upgrade.restart(1, level=LAYOUT)  # the third step has its own tests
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


# ---- piece checksums ---------------------------------------------------------------------------------
def read_version(drive: SimDrive) -> int:
    return json.loads(bytes(drive.disk.file(f"{drive.path}/format.json").data))["version"]


def read_versions(world: SimulatedCluster) -> set[int]:
    return {read_version(drive) for box in world.boxes.values() for drive in box.drives}


def list_users(world: SimulatedCluster) -> set[int]:
    """Returns the nodes that would write shard format 2."""
    engines = {n: box.node.engine for n, box in world.boxes.items() if box.node}
    return {n for n, engine in engines.items() if engine and engine.cluster.uses_piece_checksums}


async def wait_for_piece_checksums(world: SimulatedCluster) -> None:
    await world.until(lambda: list_users(world) == set(world.boxes), 60)
    await world.wait_healthy(90)
    assert read_versions(world) == {5}
    assert (await world.client.request(1, "GET", "/bucket/key")).body == b"old"


async def start_at_level(world: SimulatedCluster, level: int = LAYOUT) -> Upgrade:
    """Leaves a cluster that was created at `level` with every node at the newest."""
    upgrade = Upgrade(world, {1: level})
    await world.start()
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    assert (await world.client.request(1, "PUT", "/bucket/key", body=b"old")).status == 200
    await upgrade.restart(1)
    assert not list_users(world) and 5 not in read_versions(world)
    return upgrade


@pytest.mark.system
def test_piece_checksums_wait_for_every_node_start_once_and_spread() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_at_level(world)
        await upgrade.restart(3, level=LAYOUT)
        status, held = await upgrade.finalize()
        assert (status, held["layout"], held["piece_checksums"]) == (200, "started", "off")
        assert held["piece_checksum_blockers"] == ["node3:9002 runs at feature level 7"]
        await upgrade.restart(3)
        world.power_off(4)
        await asyncio.sleep(5)
        status, refusal = await upgrade.finalize()
        assert status == 400 and "node4:9002 is offline" in refusal["message"]
        assert read_versions(world) == {4}
        world.power_on(4)
        await world.wait_healthy(60)

        revision = bootstrap(world, 1).cluster.revision
        requests = (upgrade.request("POST", "/upgrade/finalize", node) for node in (1, 3))
        for status, after in (*await asyncio.gather(*requests), await upgrade.finalize()):
            assert (status, after["piece_checksums"]) == (200, "started")
        await wait_for_piece_checksums(world)
        assert bootstrap(world, 1).cluster.revision == revision + 2

        # A node that is held below the step follows it, also on an empty drive. So does a new node.
        world.power_off(2)
        world.drive(2, 1).wipe()
        upgrade.levels[2] = LAYOUT
        world.power_on(2)
        await world.wait_healthy(90)
        await world.join(world.add_machine(drives=1))
        await wait_for_piece_checksums(world)
        notices = (await upgrade.request("GET", "/cluster"))[1]["notices"]
        assert any("level 8, so a downgrade is no longer possible" in each for each in notices)

    run(scenario)


@pytest.mark.full
def test_one_command_takes_all_three_steps() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        status, after = await (await start_at_level(world, 4)).finalize()
        assert (status, after["finalized"]) == (200, True)
        assert after["layout"] == after["piece_checksums"] == "started"
        await wait_for_piece_checksums(world)

    assert simulate(scenario, seed=1, nodes=2, drives=1, console=True).anomalies == []


@pytest.mark.system
def test_piece_checksums_wait_for_a_node_that_missed_the_first_revision() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_at_level(world)
        world.power_off(3)
        assert (await upgrade.finalize())[0] == 503  # before heartbeats show it
        await asyncio.sleep(20)
        _, status = await upgrade.request("GET", "/upgrade")
        assert status["piece_checksums"] == "starting" and not list_users(world)
        assert status["piece_checksum_blockers"] == ["node3:9002 is offline"]
        world.power_on(3)
        await wait_for_piece_checksums(world)

    assert simulate(scenario, seed=1, nodes=3, drives=1, console=True).anomalies == []


@pytest.mark.parametrize(
    ("nodes", "writes"),
    [
        pytest.param(n, w, marks=() if (n, w) == (2, 4) else pytest.mark.full)
        for n in (1, 2, 3)
        for w in range(1, 6 * n + 1)
    ],
)
def test_no_node_uses_piece_checksums_while_0_3_could_open_a_drive(nodes: int, writes: int) -> None:
    """The power fails at each write of the two revisions."""

    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_at_level(world)
        count, is_due = itertools.count(1), asyncio.Event()

        def check_write(_node: int, _drive: SimDrive, frame: bytes) -> None:
            if list_users(world) and read_versions(world) != {5}:
                world.add_anomaly("piece checksums are in use beside an old format.json")
            op = drive_ops.decode_op(frame[16:])
            if (
                isinstance(op, drive_ops.FormatWrite | drive_ops.VotesWrite)
                and next(count) == writes
            ):
                is_due.set()

        world.on_drive_op = check_write
        request = asyncio.ensure_future(upgrade.finalize())
        await asyncio.wait_for(is_due.wait(), 10)
        request.cancel()
        was_in_use = bool(list_users(world))
        for node in world.boxes:
            world.power_off(node)
        for node in world.boxes:
            world.power_on(node)
        await world.wait_healthy(90)
        await asyncio.sleep(10)  # until an abandoned ballot is finished
        if bootstrap(world, 1).cluster.piece_checksums is StepState.OFF:
            assert not was_in_use and read_versions(world) == {4}
            assert (await upgrade.finalize())[0] == 200
        await wait_for_piece_checksums(world)

    assert simulate(scenario, seed=writes, nodes=nodes, drives=1, console=True).anomalies == []


@pytest.mark.system
def test_drive_that_missed_piece_checksums_stores_them_before_it_serves() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        upgrade = await start_at_level(world)
        world.power_off(1)
        (late := world.drive(1, 4)).start_delay_s = 30
        world.power_on(1)
        await world.until(world.all_serving, 20)
        assert (await upgrade.finalize())[0] == 200
        assert list_users(world) == {1} and read_version(late) == 4

        def check_admission(_node: int, drive: SimDrive, frame: bytes) -> None:
            op = drive_ops.decode_op(frame[16:])
            if isinstance(op, drive_ops.StoreWatermarks) and op.pass_rollback_check:
                admitted.append((drive, read_version(drive)))

        admitted: list[tuple[SimDrive, int]] = []
        world.on_drive_op, late.start_delay_s = check_admission, 0
        await wait_for_piece_checksums(world)
        assert admitted == [(late, 5)]

    assert simulate(scenario, seed=1, nodes=1, drives=4, console=True).anomalies == []
