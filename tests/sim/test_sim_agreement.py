"""Whole nodes agree on the layout, with votes on drives that lose unsynced data."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from node.base.errors import Unavailable
from node.base.protocol import drive_ops
from node.cluster.drives.format_file import DriveFormat
from node.cluster.drives.layout_edits import put_node
from tests.sim.world import SimulatedCluster, simulate


def formation(world: SimulatedCluster, number: int):
    return world.boxes[number].node.formation


async def change(world: SimulatedCluster, number: int) -> DriveFormat:
    """Makes a revision that is recognizable and harmless: the node renames its site."""

    def edit(layout: DriveFormat) -> DriveFormat:
        return put_node(layout, replace(layout.members[number - 1], site=f"site{number}"))

    agreement = formation(world, number).agreement
    return await world.on(number, agreement.change(edit, deadline=world.now + 20))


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
        sites = [node.site for node in formation(world, 3).bootstrap.cluster.members]
        assert sites == ["site1", "site2", "", ""]

        world.power_off(1)
        with pytest.raises(Unavailable, match="node remove node1:9002 node4:9002 --lost"):
            await change(world, 3)

    assert simulate(scenario, seed=1, drives=2).anomalies == []
