"""Tests cluster bootstrap: initializing, joining, waiting, and drives that must never be written to."""

from __future__ import annotations

import asyncio
import json

import pytest

from node.base.errors import ClientError, DriveFailed, HoldfastError
from node.cluster.drives.format_file import BootstrapState, FormatError
from node.cluster.drives.startup_classification import DriveStartupState, find_node_replacements
from node.cluster.state.topology import build_topology
from tests.unit.cluster.state.bootstrap_cluster import (
    WITHOUT_LAYOUT,
    BootstrapCluster,
    PowerOff,
    count_replacements,
)

DRIVES = [(f"node{node}:9002", drive) for node in range(1, 5) for drive in range(4)]


async def test_four_nodes_bootstrap_one_cluster() -> None:
    world = BootstrapCluster()
    cluster = await world.form()
    formats = [world.format(*drive) for drive in DRIVES]
    assert {value.cluster_id for value in formats} == {cluster.cluster_id}
    assert len({value.drive_id for value in formats}) == 16
    assert all(value.state is BootstrapState.FORMED for value in formats)
    assert [(value.node, value.drive) for value in formats] == DRIVES
    assert (cluster.first_pool.parity, cluster.durability) == (8, "strict")


async def test_single_node_bootstraps_without_peers() -> None:
    world = BootstrapCluster("/data/disk{1...4}")
    cluster = await world.form()
    assert cluster.first_pool.parity == 2
    assert cluster.first_pool.nodes == ("local:9002",)


async def test_first_node_waits_until_every_drive_responds() -> None:
    world = BootstrapCluster()
    world.offline = {"node3:9002"}
    bootstrap, clock, log = world.node("node1:9002")
    task = asyncio.create_task(bootstrap.run())
    await clock.wait_for_sleeps(30)
    assert world.writes == 0
    assert not task.done()
    (lines,) = log.awaited()  # logged once in 15 s, because nothing changed
    assert "node3:9002/data/disk1: does not respond" in lines[0]
    assert "and 3 more of this node" in lines[0] and len(lines) == 1
    world.offline.add("node4:9002")
    await clock.wait_for_sleeps(clock.sleeps + 3)
    assert len(log.awaited()) == 2
    await clock.wait_for_sleeps(clock.sleeps + 150)  # each sleep is 0.5 s
    assert len(log.awaited()) == 3
    world.offline.clear()
    await task
    assert all(world.content.values())


async def test_only_the_first_node_bootstraps() -> None:
    world = BootstrapCluster()
    world.offline = {"node1:9002"}
    bootstrap, clock, _ = world.node("node2:9002")
    task = asyncio.create_task(bootstrap.run())
    await clock.wait_for_sleeps(20)
    task.cancel()
    assert world.writes == 0
    assert "node1:9002 forms the cluster" in bootstrap.waiting_for[-1]


@pytest.mark.parametrize("writes", range(32))
async def test_bootstrap_resumes_after_a_power_off_at_every_write(writes: int) -> None:
    world = BootstrapCluster()
    world.writes_left = writes
    with pytest.raises(PowerOff):
        await world.node("node1:9002")[0].run()
    world.writes_left = None
    before = {drive: world.format(*drive).drive_id for drive in DRIVES if world.content[drive]}
    cluster = await world.form()
    after = {drive: world.format(*drive).drive_id for drive in DRIVES}
    assert before.items() <= after.items()
    assert all(world.format(*drive).cluster_id == cluster.cluster_id for drive in DRIVES)
    assert all(world.format(*drive).state is BootstrapState.FORMED for drive in DRIVES)
    assert count_replacements(cluster) == 0


async def test_partial_bootstrap_is_not_taken_as_complete() -> None:
    world = BootstrapCluster()
    world.writes_left = 10
    with pytest.raises(PowerOff):
        await world.node("node1:9002")[0].run()
    world.writes_left = None
    bootstrap, clock, _ = world.node(
        "node2:9002"
    )  # its drives are formatted, two of node3's are not
    task = asyncio.create_task(bootstrap.run())
    await clock.wait_for_sleeps(5)
    assert not task.done()
    task.cancel()


async def test_a_formatted_node_starts_without_any_peer() -> None:
    world = BootstrapCluster()
    cluster = await world.form()
    world.offline = {"node1:9002", "node2:9002", "node3:9002"}
    bootstrap, clock, _ = world.node("node4:9002")
    assert (await bootstrap.run()).pools == cluster.pools
    assert clock.sleeps == 0


async def test_a_hung_drive_does_not_keep_its_node_from_starting() -> None:
    world = BootstrapCluster()
    await world.form()
    world.broken["node2:9002", 1] = HoldfastError("deadline")
    bootstrap, _, _ = world.node("node2:9002")
    await bootstrap.run()
    kinds = [finding.kind for finding in bootstrap.local]
    assert kinds == [
        DriveStartupState.OURS,
        DriveStartupState.SILENT,
        DriveStartupState.OURS,
        DriveStartupState.OURS,
    ]


async def test_missing_directory_is_reported_with_a_remedy() -> None:
    world = BootstrapCluster()
    world.broken["node1:9002", 1] = DriveFailed("not_found", "reading the directory: ENOENT")
    bootstrap, clock, _ = world.node("node1:9002")
    task = asyncio.create_task(bootstrap.run())
    await clock.wait_for_sleeps(2)
    assert bootstrap.waiting_for == (
        "node1:9002/data/disk2: no such directory: mount the drive there, or create the directory",
    )
    task.cancel()


async def test_empty_disk_does_not_replace_the_only_drive() -> None:
    world = BootstrapCluster("node1:9002/data")
    bootstrap, _, _ = world.node("node1:9002")
    await bootstrap.run()
    original, world.content["node1:9002", 0] = world.content["node1:9002", 0], b""
    world.mounts = {"/data"}
    await bootstrap.recheck_drives()
    assert world.content["node1:9002", 0] == b"" and bootstrap.left_empty == {0}
    world.content["node1:9002", 0] = original
    await bootstrap.recheck_drives()
    assert not bootstrap.waiting_for


async def test_empty_directory_is_not_used_until_accepted() -> None:
    world = BootstrapCluster()
    await world.form()
    world.content["node2:9002", 1] = b""
    bootstrap, _, _ = world.node("node2:9002")
    await bootstrap.run()
    assert world.content["node2:9002", 1] == b""
    assert "`holdfast drive accept node2:9002/data/disk2`" in bootstrap.waiting_for[0]
    assert bootstrap.left_empty == {1}
    await bootstrap.accept_empty_drive(1)
    assert not bootstrap.left_empty


async def test_drives_that_are_about_to_be_formatted_need_no_operator() -> None:
    """Peers remember a drive's reported state, and `drive accept` has another meaning for a rolled-back drive."""
    world = BootstrapCluster()
    bootstrap, clock, _ = world.node("node2:9002")
    waiting = asyncio.create_task(bootstrap.run())
    await clock.wait_for_sleeps(2)
    assert bootstrap.is_drive_empty(1) and not bootstrap.left_empty
    await world.node("node1:9002")[0].run()
    await waiting
    world.content["node2:9002", 1] = b""
    world.mounts = {"/data/disk2"}
    meanwhile = []
    world.on_write = lambda: meanwhile.append(bootstrap.left_empty)
    await bootstrap.recheck_drives()
    assert meanwhile and not any(meanwhile)


async def test_an_empty_drive_that_is_a_mount_gets_a_new_id() -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    old = await world.form()
    world.content["node2:9002", 1] = b""
    world.mounts = {"/data/disk2"}
    bootstrap, _, _ = world.node("node2:9002")
    cluster = await bootstrap.run()
    fresh = world.format("node2:9002", 1)
    assert fresh.drive_id != old.drive_id_at("node2:9002", 1)
    assert count_replacements(cluster) == 1
    assert bootstrap.local[1].kind is DriveStartupState.OURS
    # The node's other drives record the new id, and peers learn it.
    assert world.format("node2:9002", 0).drive_id_at("node2:9002", 1) == fresh.drive_id
    other, _, _ = world.node("node1:9002")
    await other.run()
    seen = []
    other.add_format_listener(lambda found, _: seen.append(found.drive_id_at("node2:9002", 1)))
    other.merge_peer_format(cluster)
    assert seen[-1] == fresh.drive_id
    await other.recheck_drives()
    assert world.format("node1:9002", 3).drive_id_at("node2:9002", 1) == fresh.drive_id


async def test_drive_replacements_learned_during_a_write_are_kept() -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    await world.form()
    bootstrap, _, _ = world.node("node1:9002")
    cluster = await bootstrap.run()
    first = cluster.replace_drive("node2:9002", 1, "0a" * 16)
    second = first.replace_drive("node3:9002", 2, "0b" * 16)
    bootstrap.merge_peer_format(first)
    seen = []
    bootstrap.add_format_listener(lambda found, _: seen.append(count_replacements(found)))
    world.on_write = lambda: bootstrap.merge_peer_format(second)
    await bootstrap.recheck_drives()
    assert seen == [1, 2]
    assert bootstrap.cluster is not None
    assert bootstrap.cluster.drive_id_at("node3:9002", 2) == "0b" * 16


async def test_a_drive_is_accepted_by_name() -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    await world.form()
    world.content["node2:9002", 3] = b""
    bootstrap, _, _ = world.node("node2:9002")
    await bootstrap.run()
    seen = []
    bootstrap.add_format_listener(lambda _, local: seen.append(local[3].kind))
    finding = await bootstrap.accept_empty_drive(3)
    assert finding.kind is DriveStartupState.OURS
    assert world.format("node2:9002", 3).state is BootstrapState.FORMED
    assert seen == [DriveStartupState.EMPTY, DriveStartupState.OURS]
    assert bootstrap.waiting_for == ()


async def test_a_foreign_drive_cannot_be_accepted() -> None:
    world = BootstrapCluster()
    await world.form()
    world.broken["node2:9002", 3] = DriveFailed("foreign", "found photos")
    bootstrap, _, _ = world.node("node2:9002")
    await bootstrap.run()
    with pytest.raises(ClientError, match="found photos"):
        await bootstrap.accept_empty_drive(3)
    with pytest.raises(ClientError, match="drives 1 to 4"):
        await bootstrap.accept_empty_drive(4)


async def test_the_older_drive_of_a_slot_is_refused() -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    await world.form()
    older = world.content["node2:9002", 1]
    world.content["node2:9002", 1] = b""
    world.mounts = {"/data/disk2"}
    await world.node("node2:9002")[0].run()
    world.content["node2:9002", 1] = older
    bootstrap, _, _ = world.node("node2:9002")
    await bootstrap.run()
    assert bootstrap.local[1].kind is DriveStartupState.FOREIGN
    assert "replaced by another drive" in bootstrap.local[1].reason
    assert world.content["node2:9002", 1] == older


async def test_swapped_drives_are_never_written_to() -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    await world.form()
    one, two = ("node3:9002", 0), ("node3:9002", 1)
    world.content[one], world.content[two] = world.content[two], world.content[one]
    before, writes = dict(world.content), world.writes
    bootstrap, _, _ = world.node("node3:9002")
    await bootstrap.run()
    assert [f.kind for f in bootstrap.local] == [
        DriveStartupState.FOREIGN,
        DriveStartupState.FOREIGN,
        DriveStartupState.OURS,
        DriveStartupState.OURS,
    ]
    assert "is drive 2 of node3:9002 but is mounted as drive 1" in bootstrap.local[0].reason
    assert world.content == before
    assert world.writes == writes


async def test_a_drive_of_another_cluster_is_never_written_to() -> None:
    world, other = BootstrapCluster(), BootstrapCluster()
    other.seed = 77
    await world.form()
    await other.form()
    alien = other.content["node1:9002", 2]
    world.content["node1:9002", 2] = alien
    bootstrap, _, _ = world.node("node1:9002")
    await bootstrap.run()
    assert bootstrap.local[2].kind is DriveStartupState.FOREIGN
    assert "belongs to cluster" in bootstrap.local[2].reason
    assert world.content["node1:9002", 2] == alien


async def test_a_cluster_is_not_formed_over_foreign_content() -> None:
    world = BootstrapCluster()
    world.broken["node4:9002", 0] = DriveFailed("foreign", "found photos")
    bootstrap, clock, _ = world.node("node1:9002")
    task = asyncio.create_task(bootstrap.run())
    await clock.wait_for_sleeps(5)
    task.cancel()
    assert world.writes == 0
    assert "node4:9002/data/disk1" in bootstrap.waiting_for[0]
    assert "found photos" in bootstrap.waiting_for[0]


async def test_a_node_with_all_drives_replaced_learns_its_cluster_from_peers() -> None:
    world = BootstrapCluster()
    old = await world.form()
    for drive in range(4):
        world.content["node1:9002", drive] = b""
    bootstrap, _, _ = world.node("node1:9002")  # the first node must not bootstrap again
    cluster = await bootstrap.run()
    assert cluster.cluster_id == old.cluster_id
    assert all(finding.kind is DriveStartupState.EMPTY for finding in bootstrap.local)
    world.mounts = {f"/data/disk{number}" for number in range(1, 5)}
    await bootstrap.recheck_drives()
    assert all(finding.kind is DriveStartupState.OURS for finding in bootstrap.local)


@pytest.mark.parametrize(
    ("volumes", "message"),
    [
        ("node{1...3}:9002/data/disk{1...4}", "omits node4:9002"),
        ("node{1...5}:9002/data/disk{1...4}", "it adds node5:9002"),
        ("node{1...4}:9002/data/disk{1...2}", "2 drives per node.* 4:"),
        ("node{2...4}:9002/data/disk{1...4} node1:9002/data/disk{1...4}", "the order was node1"),
    ],
)
async def test_a_volume_list_that_does_not_match_is_refused(volumes: str, message: str) -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    await world.form()
    changed = BootstrapCluster(volumes)
    changed.content.update(world.content)
    with pytest.raises(FormatError, match=message):
        await changed.node("node2:9002")[0].run()
    assert changed.writes == 0


async def test_sites_may_be_named_later_and_change_nothing_that_is_stored() -> None:
    for nodes in (4, 20):  # with 20, each set spans ten consecutive nodes
        world = BootstrapCluster(f"node{{1...{nodes}}}:9002/data/disk1")
        old = await world.form()
        half = nodes // 2
        named = BootstrapCluster(
            f"a=node{{1...{half}}}:9002/data/disk1 b=node{{{half + 1}...{nodes}}}:9002/data/disk1"
        )
        named.content.update(world.content)
        assert (await named.node("node2:9002")[0].run()).pools == old.pools


async def test_sets_of_a_large_cluster_have_drives_of_every_site() -> None:
    world = BootstrapCluster("a=node{1...10}:9002/data/disk1 b=node{11...20}:9002/data/disk1")
    cluster = await world.form()
    assert cluster.first_pool.parity == 5
    topology = build_topology(world.settings("node1:9002"), cluster)
    for erasure_set in topology.sets:
        assert sum(topology.is_at_other_site(node) for node in erasure_set.nodes) == 5
    moved = BootstrapCluster(
        "a=node{1...9}:9002/data/disk1 b=node{10...19}:9002/data/disk1 c=node21:9002/data/disk1"
    )
    assert find_node_replacements(moved.settings("node1:9002"), cluster) == (
        ("node20:9002", "node21:9002"),
    )


async def test_another_parity_or_durability_is_refused() -> None:
    world = BootstrapCluster(level=WITHOUT_LAYOUT)
    await world.form()
    with pytest.raises(FormatError, match=r"HOLDFAST_PARITY=4.*parity 8"):
        await world.node("node1:9002", parity=4)[0].run()
    with pytest.raises(FormatError, match="HOLDFAST_DURABILITY=relaxed"):
        await world.node("node1:9002", durability="relaxed")[0].run()
    await world.node("node1:9002", parity=8, durability="strict")[0].run()


async def test_drives_of_two_clusters_in_equal_number_are_refused() -> None:
    world, other = BootstrapCluster(), BootstrapCluster()
    other.seed = 77
    await world.form()
    await other.form()
    for drive in (2, 3):
        world.content["node1:9002", drive] = other.content["node1:9002", drive]
    with pytest.raises(FormatError, match="as many drives belong to cluster"):
        await world.node("node1:9002")[0].run()


async def test_damaged_format_file_marks_the_drive_foreign() -> None:
    world = BootstrapCluster()
    await world.form()
    good = world.content["node1:9002", 0]
    for damaged in (
        b"{",
        b'{"version": 2}',
        good.replace(b'"parity": 8', b'"parity": 9'),
        good[:-40],
    ):
        world.content["node1:9002", 0] = damaged
        bootstrap, _, _ = world.node("node1:9002")
        await bootstrap.run()
        assert bootstrap.local[0].kind is DriveStartupState.FOREIGN
        assert "format.json" in bootstrap.local[0].reason
        assert world.content["node1:9002", 0] == damaged


@pytest.mark.parametrize(
    ("peer", "own", "version"), [(5, 5, 3), (3, 5, 1), (5, 4, 1), (8, 8, 5), (7, 8, 4), (8, 7, 4)]
)
async def test_new_cluster_has_only_the_formats_that_every_node_supports(
    peer: int, own: int, version: int
) -> None:
    world = BootstrapCluster()
    world.levels["node3:9002"] = 0
    bootstrap, clock, _ = world.node("node1:9002", feature_level=own)
    running = asyncio.ensure_future(bootstrap.run())
    await clock.wait_for_sleeps(2)
    assert bootstrap.waiting_for == ("node3:9002: has sent no heartbeat yet",) and not world.writes
    world.levels["node3:9002"] = peer
    assert (await running).uses_segments == (version >= 3)
    assert {json.loads(data)["version"] for data in world.content.values()} == {version}


@pytest.mark.parametrize("writes", [1, 15, 16, 17, 31])
async def test_interrupted_bootstrap_still_uses_segments(writes: int) -> None:
    world = BootstrapCluster()
    world.writes_left = writes
    with pytest.raises(PowerOff):
        await world.node("node1:9002")[0].run()
    world.writes_left = None
    await world.form()
    assert all(world.format(*drive).uses_segments for drive in world.content)
