"""Tests how a node finds and enrolls its drives under a stored layout."""

from __future__ import annotations

import random
from itertools import permutations

import pytest
from msgspec.structs import replace

from node.cluster.drives.drive_matching import build_bindings
from node.cluster.drives.layout_edits import drop_drives, put_node
from node.cluster.drives.members import LayoutNode
from node.cluster.drives.startup_classification import DriveStartupState
from node.cluster.state.bootstrap import ClusterBootstrap
from tests.unit.cluster.state.bootstrap_cluster import BootstrapCluster, PowerOff

ME, PEER = "node1:9002", "node2:9002"


async def form(listed: int = 4) -> BootstrapCluster:
    """Forms a cluster with four drives per node, which then lists `listed` of them, all mounted."""
    formed = BootstrapCluster("node{1...2}:9002/disk{1...4}")
    await formed.form()
    world = BootstrapCluster(f"node{{1...2}}:9002/disk{{1...{listed}}}")
    world.content.update(formed.content)
    world.seed, world.mounts = formed.seed, {volume.path for volume in world.volumes}
    return world


async def start(world: BootstrapCluster, node: str = ME, **settings: object) -> ClusterBootstrap:
    bootstrap = world.node(node, **settings)[0]
    await bootstrap.run()
    await bootstrap.recheck_drives()
    return bootstrap


class MountsByPath:
    """Gives a node the drive at each path, in whichever order it opens them."""

    def __init__(self, world: BootstrapCluster) -> None:
        self._world, self.bootstrap = world, world.node(ME, self)[0]

    def _locate(self, index: int) -> int:
        return int(self.bootstrap.local[index].path[-1]) - 1 if self.bootstrap.local else index

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes:
        return await self._world.read(node, self._locate(drive), deadline=deadline)

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None:
        await self._world.write(node, self._locate(drive), data, deadline=deadline)


def list_serving(bootstrap: ClusterBootstrap) -> dict[str, str]:
    assert bootstrap.cluster is not None
    bindings = build_bindings(bootstrap.cluster, bootstrap.local)
    return {each.path: each.drive_id.hex() for each in bindings if each.drive_id}


@pytest.mark.parametrize("seed", range(20))
async def test_shuffled_drives_keep_their_slots_and_empty_ones_fill_the_rest(seed: int) -> None:
    rng, world = random.Random(seed), await form()
    bootstrap = await start(world)
    for _ in range(5):
        slots = world.format(ME, 0).slots_by_drive
        kept = rng.sample(range(4), rng.randint(2, 4))
        wanted = {(found := world.format(ME, n).drive_id): slots[found] for n in kept}
        disks = [world.content[ME, n] if n in kept else b"" for n in range(4)]
        for world.has_majority in (False, True):
            rng.shuffle(disks)
            world.content.update({(ME, n): disk for n, disk in enumerate(disks)})
            if rng.random() < 0.5:
                bootstrap = await start(world)
            await bootstrap.recheck_drives()
            assert world.has_majority or set(list_serving(bootstrap).values()) == set(wanted)
            disks = [world.content[ME, n] for n in range(4)]
        layout = world.format(ME, 0)
        assert wanted.items() <= layout.slots_by_drive.items() and not layout.spares
        actual = {f"/disk{n + 1}": world.format(ME, n).drive_id for n in range(4)}
        assert list_serving(bootstrap) == actual == {d.path: d.id for d in layout.drives_of(ME)}


@pytest.mark.parametrize("is_one_absent", [False, True])
async def test_listed_and_unlisted_drives_are_found_in_any_order(is_one_absent: bool) -> None:
    for order in permutations(range(4)):
        world = await form(listed=2)
        disks = [world.content[ME, n] for n in order]
        wanted = {f"/disk{at + 1}": world.format(ME, n).drive_id for at, n in enumerate(order)}
        world.content.update({(ME, at): disk for at, disk in enumerate(disks)})
        if is_one_absent:
            world.content[ME, 3] = b""
        bootstrap = MountsByPath(world).bootstrap
        await bootstrap.run()
        await bootstrap.recheck_drives()
        assert {drive.path: drive.id for drive in world.format(ME, 0).drives_of(ME)} == wanted
        if is_one_absent:
            world.content[ME, 3] = disks[3]
            await bootstrap.recheck_drives()
        assert list_serving(bootstrap) == wanted and not bootstrap.waiting_for


@pytest.mark.parametrize("writes", range(6))
async def test_interrupted_enrollment_replaces_each_drive_once(writes: int) -> None:
    world = await form()
    world.content[ME, 1] = world.content[ME, 2] = b""
    world.writes_left = writes
    with pytest.raises(PowerOff):
        await start(world)
    world.writes_left = None
    assert len(list_serving(await start(world))) == 4
    layout = world.format(ME, 0)
    assert layout.revision == 1 and layout.sets[0].view == 2


async def test_replaced_drive_is_not_taken_for_a_candidate() -> None:
    world, former = await form(), []
    for _ in range(2):
        former.append(world.content[ME, 1])
        world.content[ME, 1] = b""
        await start(world)
    for disk in former:
        world.content[ME, 1] = disk
        bootstrap = await start(world)
        assert "/disk2" not in list_serving(bootstrap) and world.content[ME, 1] == disk
        assert "already replaced" in bootstrap.waiting_for[0]


@pytest.mark.parametrize(
    ("source", "reason"), [(None, "drive add"), ((ME, 0), "copy"), ((PEER, 0), PEER)]
)
async def test_further_listed_path_is_reported_and_never_used(
    source: tuple[str, int] | None, reason: str
) -> None:
    world = await form(listed=5)
    world.content[ME, 4] = world.content[source] if source else b""
    bootstrap = await start(world)
    (problem,) = bootstrap.waiting_for
    assert "/disk5" in problem and reason in problem
    world.mounts, world.content[ME, 0] = set(), b""
    await bootstrap.recheck_drives()
    assert set(list_serving(bootstrap)) == {"/disk2", "/disk3", "/disk4"} and not world.writes


async def test_outdated_list_and_parity_do_not_matter() -> None:
    bootstrap = await start(await form(listed=2), parity=1)
    assert len(list_serving(bootstrap)) == 4 and not bootstrap.waiting_for


async def test_removed_spare_is_closed_and_not_enrolled_again() -> None:
    joining = "node3:9002"
    seed = put_node((await form()).format(ME, 0), LayoutNode(id=joining, address=joining))
    world = BootstrapCluster(f"{joining}/disk1")
    world.seed = 50
    bootstrap = world.node(joining, has_seed=True)[0]
    bootstrap.merge_peer_format(seed)
    await bootstrap.run()
    bootstrap = await start(world, joining)  # its candidate resumes without the seed
    layout = world.format(joining, 0)
    assert [drive.id for drive in layout.spares] == [layout.drive_id]
    assert layout.spares[0].is_new
    bootstrap.merge_peer_format(replace(drop_drives(layout, [layout.drive_id]), revision=9))
    await bootstrap.recheck_drives()
    for each in (bootstrap, await start(world, joining, has_seed=True)):
        assert not list_serving(each) and not each.waiting_for
        assert each.local[0].kind is DriveStartupState.CLOSED
