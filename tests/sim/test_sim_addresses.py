"""Tests nodes that join, leave and change their addresses (docs/decisions/0052)."""

import pytest

from tests.sim.object_requests import put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


def is_connected(world: SimulatedCluster, *numbers: int) -> bool:
    """Returns whether these nodes have links to each other, and have stored each other's addresses."""
    boxes = [world.boxes[number] for number in numbers or world.boxes]
    if not all(box.serving for box in boxes):
        return False
    wanted = {(box.name, box.address) for box in boxes}
    return all(
        wanted <= {(node.id, node.address) for node in box.node.formation.bootstrap.cluster.members}
        and all(box.node.core.peers.is_connected(b.name) for b in boxes if b is not box)
        for box in boxes
    )


async def start_with_object(world: SimulatedCluster) -> None:
    await world.start()
    assert (await world.client.request(1, "PUT", "/bucket")).status == 200
    await put(world, 1, "key", b"old")


async def check_every_node(world: SimulatedCluster) -> None:
    await world.until(lambda: is_connected(world), 60)
    await world.wait_healthy(120)
    for number, box in world.boxes.items():
        assert box.node.core.node_names == world.names
        assert (await world.client.request(number, "GET", "/bucket/key")).body == b"old"
        await put(world, number, f"key{number}", b"new")


def move(world: SimulatedCluster, addresses: dict[int, str], *, everywhere: bool = False) -> None:
    for number in addresses:
        world.kill(number)
    world.change_addresses(addresses, everywhere=everywhere)


@pytest.mark.parametrize("workers", [1, 2])
def test_one_node_moves_and_no_other_is_touched(workers: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        others = [world.boxes[number].node for number in (1, 3)]
        move(world, {2: "other:7000"})
        await check_every_node(world)
        assert others == [world.boxes[number].node for number in (1, 3)]

    assert simulate(scenario, seed=1, nodes=3, drives=1, workers=workers).anomalies == []
