"""Whole nodes agree on the layout, with votes on drives that lose unsynced data."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import Unavailable
from node.base.protocol import drive_ops
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import put_node
from node.cluster.drives.members import LayoutNode, MemberState
from tests.sim.world import SimulatedCluster, simulate


def formation(world: SimulatedCluster, number: int):
    return world.boxes[number].node.formation


async def change(world: SimulatedCluster, number: int) -> ClusterLayout:
    """Makes a revision that is recognizable and harmless: it lists a node that has left."""

    def edit(layout: ClusterLayout) -> ClusterLayout:
        name = f"left{number}:1"
        return put_node(layout, LayoutNode(id=name, address=name, state=MemberState.REMOVED))

    agreement = formation(world, number).agreement
    return await world.on(number, agreement.change(edit, deadline=world.now + 20))


@pytest.mark.system
def test_majority_changes_the_layout_after_a_power_cut_and_idle_nodes_write_no_votes() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        ops = set()
        world.on_drive_op = lambda _n, _d, frame: ops.add(type(drive_ops.decode_op(frame[16:])))
        for number in (1, 2, 3, 4):
            world.power_off(number)
        for number in (1, 2, 3):
            world.power_on(number)
        await asyncio.sleep(15)
        assert drive_ops.VotesRead in ops and drive_ops.VotesWrite not in ops

        await asyncio.gather(change(world, 1), change(world, 2))
        assert formation(world, 3).bootstrap.cluster.nodes_by_id.keys() > {"left1:1", "left2:1"}

        world.power_off(1)
        with pytest.raises(Unavailable, match="node remove node1:9002 node4:9002 --lost"):
            await change(world, 3)

    assert simulate(scenario, seed=1, drives=2).anomalies == []


@pytest.mark.system
def test_diverged_layouts_are_reported_and_the_remedy_works() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        async def readiness(number: int) -> tuple[int, bool]:
            response = await world.client.request(number, "GET", "/health/ready", service="")
            return response.status, b"since revision 1" in response.body

        await world.start()
        images = {number: world.drive(number, 1).snapshot() for number in (1, 2)}
        await change(world, 3)
        await asyncio.sleep(2)
        for number in (1, 2, 3):
            world.power_off(number)
        for number, image in images.items():
            world.drive(number, 1).roll_back(image)
            world.power_on(number)
        await asyncio.sleep(10)
        await change(world, 1)
        await change(world, 2)  # a higher revision must not hide the conflict

        world.power_on(3)
        await asyncio.sleep(10)
        assert [await readiness(number) for number in (1, 3)] == [(503, True)] * 2
        assert formation(world, 3).bootstrap.cluster.revision == 1

        world.power_off(3)
        await asyncio.sleep(10)
        assert await readiness(1) == (200, False)
        world.drive(3, 1).wipe()
        world.power_on(3)
        await world.wait_healthy(90)

    assert simulate(scenario, seed=1, nodes=3, drives=1).anomalies == []


@pytest.mark.parametrize(
    ("nodes", "drives", "emptied"),
    [(1, 2, 1), (2, 1, 1), (4, 1, 2), pytest.param(4, 32, 64, marks=pytest.mark.full)],
)
def test_half_of_the_drives_are_replaced_during_a_power_cut(
    nodes: int, drives: int, emptied: int
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for number in world.boxes:
            world.power_off(number)
        for drive in [drive for box in world.boxes.values() for drive in box.drives][:emptied]:
            drive.wipe()
        for number in world.boxes:
            world.power_on(number)
        await world.wait_healthy(120)
        layout = formation(world, nodes).bootstrap.cluster
        assert sum(each.view for each in layout.sets) == emptied
        assert all(formation(world, number).agreement.has_intact_votes for number in world.boxes)

    assert simulate(scenario, seed=1, nodes=nodes, drives=drives).anomalies == []


def test_two_of_three_nodes_replace_a_drive_that_died_in_a_power_cut() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for number in (1, 3):
            world.power_off(number)
        world.drive(1, 1).wipe()
        world.power_on(1)
        bootstrap = formation(world, 2).bootstrap
        await world.until(lambda: bootstrap.cluster.sets[0].view == 1, 30)

    assert simulate(scenario, seed=1, nodes=3, drives=3).anomalies == []
