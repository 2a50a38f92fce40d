"""Tests nodes that join, leave and change their addresses (docs/decisions/0052)."""

import asyncio
import json
import random
from dataclasses import replace

import pytest
from msgspec.structs import replace as replace_fields

from node.app.admin.pool_commands import PoolCommands
from node.base.errors import ClientError, TargetDown
from node.cluster.drives.layout_edits import drop_drives, put_node, set_drive_states
from node.cluster.drives.members import MemberState
from node.cluster.layout.controller import is_changing
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.node_identity import rename_volumes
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
        replacing = PoolCommands(others[0], others[0].status_exchange).replace_node
        with pytest.raises(ClientError, match="needs no replacement"):
            await world.on(1, replacing("node2:9002", "other:7000", deadline=world.now + 5))
        assert others == [world.boxes[number].node for number in (1, 3)]

    assert simulate(scenario, seed=1, nodes=3, drives=1, workers=workers).anomalies == []


@pytest.mark.parametrize(
    ("addresses", "everywhere"),
    [
        ({n: f"node{n}:7000" for n in (1, 2, 3, 4)}, True),
        ({n: f"node{n % 4 + 1}:9002" for n in (1, 2, 3, 4)}, True),
        ({n: f"new{n}:9002" for n in (1, 2, 3)}, False),
    ],
    ids=["all", "rotation", "majority with only their own entries"],
)
def test_several_nodes_move_together(addresses: dict[int, str], everywhere: bool) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        move(world, addresses, everywhere=everywhere)
        await check_every_node(world)

    assert simulate(scenario, seed=2, drives=1).anomalies == []


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 16))]
)
def test_cluster_converges_after_random_moves_and_power_cuts(seed: int) -> None:
    rng = random.Random(seed)

    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        for _ in range(4):
            moving = rng.sample(list(world.boxes), rng.randint(1, 3))
            taken = {box.address for box in world.boxes.values() if box.number not in moving}
            free = [at for n in range(1, 6) if (at := f"node{n}:9002") not in taken]
            for number in moving:
                world.power_off(number)
                world.power_on(number)
            addresses = dict(zip(moving, rng.sample(free, len(moving)), strict=True))
            world.change_addresses(addresses, everywhere=True)
            await asyncio.sleep(rng.uniform(2, 8))
        await check_every_node(world)

    assert simulate(scenario, seed=seed, nodes=3, drives=1).anomalies == []


@pytest.mark.parametrize(
    "addresses", [{1: "other:9002"}, {1: "node2:9002", 2: "node1:9002"}], ids=["renamed", "swapped"]
)
def test_moved_node_loses_all_drives_and_keeps_its_id(addresses: dict[int, str]) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        move(world, addresses, everywhere=True)
        await check_every_node(world)
        namesake = world.boxes[2].node
        world.power_off(1)
        world.drive(1, 1).wipe()
        world.power_on(1)
        await check_every_node(world)
        assert world.boxes[2].node is namesake

    assert simulate(scenario, seed=3, nodes=3, drives=1).anomalies == []


def test_offline_node_catches_up_from_a_member_that_it_never_knew() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        world.power_off(3)
        await world.join(world.add_machine(drives=1))
        move(world, {1: "new1:9002", 2: "new2:9002"})
        await world.until(lambda: is_connected(world, 1, 2, 4), 60)
        world.power_off(1)
        world.power_off(2)
        world.power_on(3)
        await world.until(lambda: is_connected(world, 3, 4), 60)
        assert world.boxes[3].node.core.peer_table.peers["node1:9002"] == "new1:9002"

    assert simulate(scenario, seed=4, nodes=3, drives=1).anomalies == []


def test_workers_of_a_single_node_serve_a_node_that_joins() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        await world.join(world.add_machine(drives=1))
        links = world.boxes[2].node.core.peers.data_links.values()
        await world.until(lambda: any(link.is_usable for link in links), 30)
        await world.until(lambda: world.boxes[2].node.health.check_write_ready()[0], 30)
        assert (await world.client.request(2, "GET", "/bucket/key")).body == b"old"

    assert simulate(scenario, seed=5, nodes=1, drives=1, workers=2).anomalies == []


def declare_node2_lost(layout):
    node = replace_fields(layout.nodes_by_id["node2:9002"], state=MemberState.LOST)
    drives = [drive.id for drive in layout.drives_of(node.id)]
    return set_drive_states(put_node(layout, node), drives, MemberState.LOST)


@pytest.mark.parametrize("is_frozen", [False, True], ids=["powered off", "frozen"])
def test_lost_half_of_a_mirror_returns_and_serves_nothing(is_frozen: bool) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        await put(world, 1, "large", bytes(1_200_000))
        box, core = world.boxes[2], world.boxes[1].node.core

        def list_shards() -> list[str]:
            return [path for path, _ in world.drive(2, 1).disk.files() if "shards/" in path]

        def knows() -> bool:
            return bool(box.node) and "node invite" in str(box.node.health.check_write_ready())

        async def read_until_it_knows() -> None:
            for _ in range(100):
                if box.node and box.served(9000):
                    assert (await world.client.request(2, "GET", "/bucket/key")).status == 503
                await asyncio.sleep(0.1)
            assert knows()

        shards = list_shards()
        (world.freeze if is_frozen else world.power_off)(2)
        await world.until(lambda: core.membership.is_offline(box.name), 10)
        await world.change_layout(declare_node2_lost, lost=[box.name])
        await world.on(1, check_former_peer(core, box.name))
        (world.thaw if is_frozen else world.power_on)(2)
        if is_frozen:
            await world.until(knows, 10)
        await read_until_it_knows()
        assert core.node_names == ("node1:9002",)
        samples = (s for family in core.metrics.registry.collect() for s in family.samples)
        assert [sample for sample in samples if box.name in sample.labels.values()] == []
        world.power_off(1)
        world.power_off(2)
        world.power_on(2)
        await read_until_it_knows()
        assert shards and list_shards() == shards

    assert simulate(scenario, seed=6, nodes=2, drives=1).anomalies == []


async def check_former_peer(core, name: str) -> None:
    deadline = core.clock.monotonic() + 5
    assert core.membership.is_offline(name) and not core.peers.is_connected(name)
    core.peers.send_one_way(name, RpcMethod.FINISH, b"")
    with pytest.raises(TargetDown):
        await core.peers.call(name, RpcMethod.INFO, b"", deadline=deadline)
    with pytest.raises(TargetDown):
        await core.peers.open_upload(name, b"", deadline=deadline)
    with pytest.raises(TargetDown):
        await anext(core.peers.open_download(name, b"", deadline=deadline))


@pytest.mark.parametrize("via", [1, 3])
def test_running_node_learns_that_it_was_removed(via: int) -> None:
    def remove(layout):
        node = replace_fields(layout.nodes_by_id["node3:9002"], state=MemberState.REMOVED)
        return drop_drives(put_node(layout, node), [d.id for d in layout.drives_of(node.id)])

    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        await world.join(world.add_machine(drives=1))
        await world.until(lambda: is_connected(world), 30)
        await world.change_layout(remove, via)
        box = world.boxes[3]
        await world.until(lambda: "node invite" in str(box.node.health.check_write_ready()), 10)
        await world.until(lambda: world.boxes[2].node.core.node_names == world.names[:2], 10)
        await put(world, 2, "key", b"new")

    assert simulate(scenario, seed=6, nodes=2, drives=1).anomalies == []


def add_copy_of_node2(world: SimulatedCluster, *, keeps_name: bool) -> int:
    copy = world.boxes[world.add_machine(drives=1)]
    copy.drives[0].roll_back(world.drive(2, 1).snapshot())
    if keeps_name:
        settings, volumes = world.settings, rename_volumes(copy.volumes, {copy.name: "node2:9002"})
        own = replace(settings(copy), node="node2:9002", volumes=volumes)
        world.settings = lambda box: own if box is copy else settings(box)
    return copy.number


def take_refused_machine(world: SimulatedCluster) -> str:
    name, _, reason = world.anomalies.pop().partition(": ")
    assert "DuplicateNodeError" in reason
    return name


@pytest.mark.parametrize("keeps_name", [False, True], ids=["own address", "same settings"])
def test_copy_of_a_running_node_is_refused(keeps_name: bool) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        membership = world.boxes[1].node.core.membership
        changes = membership.changes
        world.power_on(add_copy_of_node2(world, keeps_name=keeps_name))
        await world.until(lambda: bool(world.anomalies), 30)
        assert take_refused_machine(world) == "node4:9002"
        await put(world, 2, "key", b"new")
        assert membership.changes == changes

    assert simulate(scenario, seed=7, nodes=3, drives=1).anomalies == []


def test_peers_refuse_a_copy_that_cannot_reach_its_original() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        membership = world.boxes[1].node.core.membership
        changes = membership.changes
        world.power_on(add_copy_of_node2(world, keeps_name=False))
        world.network.block("node4:9002", "node2:9002")
        await world.until(lambda: membership.refused.get("wrong_address", 0) > 10, 30)
        await put(world, 2, "key", b"new")
        assert membership.changes == changes

    assert simulate(scenario, seed=7, nodes=3, drives=1).anomalies == []


@pytest.mark.parametrize(("keeps_name", "refused"), [(False, 2), (True, 4)])
def test_one_of_two_exits_if_a_copy_started_while_the_original_was_frozen(
    keeps_name: bool, refused: int
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        world.freeze(2)
        world.power_on(add_copy_of_node2(world, keeps_name=keeps_name))
        await asyncio.sleep(10)
        world.thaw(2)
        await world.until(lambda: bool(world.anomalies), 30)
        assert take_refused_machine(world) == world.boxes[refused].name
        world.power_off(refused)
        world.kill(2)  # the remedy, if it still runs
        await world.until(lambda: world.boxes[1].node.core.peers.is_connected("node2:9002"), 30)

    assert simulate(scenario, seed=8, nodes=3, drives=1).anomalies == []


def test_sites_can_be_named_changed_and_dropped() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await start_with_object(world)
        move(world, {1: "other:9002"}, everywhere=True)
        for sites in (("a", "b"), ("c", "a"), ("", "")):
            for box in world.boxes.values():
                box.volumes = tuple(
                    replace(v, site=s) for v, s in zip(box.volumes, sites, strict=True)
                )
                world.kill(box.number)
            await world.until(world.all_serving, 30)
            await world.until(lambda sites=sites: list_stored_sites(world) == sites, 30)
            named = {name: site for name, site in zip(world.names, sites, strict=True) if site}
            assert world.engine(2).topology.sites == named

    def list_stored_sites(world: SimulatedCluster) -> tuple[str, ...]:
        return tuple(n.site for n in world.boxes[2].node.formation.bootstrap.cluster.members)

    assert simulate(scenario, seed=9, nodes=2, drives=1).anomalies == []


@pytest.mark.full
def test_moved_cluster_adds_a_pool_removes_it_and_adds_its_names_again() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        async def run(method: str, path: str, **body: object) -> dict:
            response = await world.client.request(
                1,
                method,
                f"/admin/v1/pools{path}",
                headers={"content-type": "application/json"},
                body=json.dumps(body).encode() if method == "POST" else b"",
                port=9001,
            )
            assert response.status == 200, response.body
            await world.until(lambda: not is_changing(node.formation.bootstrap.cluster), 300)
            return json.loads(response.body)

        await start_with_object(world)
        move(world, {1: "new1:9002", 2: "new2:9002"}, everywhere=True)
        added = [world.boxes[world.add_machine(drives=1)] for _ in range(2)]
        listed = (*world.boxes[1].volumes, *(replace(box.volumes[0], pool=1) for box in added))
        for box in world.boxes.values():
            box.volumes = listed
        await world.until(lambda: is_connected(world, 1, 2), 60)
        node = world.boxes[1].node
        for _ in range(2):
            for box in added:
                box.drives[0].wipe()
                world.power_on(box.number)
            await world.until(lambda: len(node.core.membership.online_peers()) == 3, 30)
            await world.until(lambda: node.health.check_write_ready()[0], 30)
            pool = (await run("POST", ""))["pools"][-1]["number"]
            await check_every_node(world)
            await run("POST", f"/{pool}/drain", force=True)
            await run("DELETE", f"/{pool}")
            await world.until(lambda: not any(box.serving for box in added), 300)
            for box in added:
                world.power_off(box.number)
            assert node.core.node_names == world.names[:2]

    assert simulate(scenario, seed=10, nodes=2, drives=1, console=True).anomalies == []
