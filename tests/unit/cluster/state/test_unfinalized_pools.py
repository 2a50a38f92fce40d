"""Tests of adding, draining and removing pools and of replacing a node, before an upgrade is finalized."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from node.app.status import pools as pool_facts
from node.base.errors import ClientError, Unavailable
from node.cluster.drives.format_file import BootstrapState, FormatError
from node.cluster.drives.startup_classification import check_settings_match_format
from node.cluster.state.lock_server import LOCKS_RECOVERING, LockServer
from node.cluster.state.topology import Topology
from tests.fakes.virtual_time import LoopClock
from tests.unit.cluster.state.bootstrap_cluster import PowerOff
from tests.unit.cluster.state.pool_cluster import FIRST, GROWN, PoolCluster

SOON = 1e9


@pytest.fixture
async def world() -> AsyncIterator[PoolCluster]:
    world = PoolCluster()
    await world.bootstrap()
    yield world
    await world.close()


async def test_listed_nodes_wait_for_pool_add(world: PoolCluster) -> None:
    await world.step()
    assert world.node(5).forming.cluster is None
    assert "run `holdfast pool add`" in world.node(5).forming.waiting_for[0]
    assert world.drives.content["node5:9002", 0] == b""
    assert world.node(1).cluster.nodes == tuple(f"node{n}:9002" for n in (1, 2, 3, 4))


async def test_a_pool_joins_and_gets_its_share_when_it_serves(world: PoolCluster) -> None:
    assert await world.node(2).pools.add(None, deadline=SOON) == 1
    joined = world.node(2).topology
    assert (joined.weights[1], joined.former_weights, joined.revision) == (0, None, 0)
    assert {joined.set_for_key("bucket", f"key{n}").pool for n in range(50)} == {0}
    await world.until("moving")
    topologies = [node.topology for node in world.online()]
    assert len(topologies) == 8 and {t.revision for t in topologies} == {1}
    moving = topologies[7]
    assert moving.weights == (2000, 2000) and moving.former_weights == (2000, 0)
    assert [(s.pool, s.index) for s in moving.sets] == [(0, 0), (1, 1)]
    assert {moving.set_for_key("bucket", f"key{n}").pool for n in range(50)} == {0, 1}
    assert all(
        moving.previous_set_for_key("b", f"k{n}") in (None, moving.sets[0]) for n in range(50)
    )
    assert moving.lock_servers == joined.lock_servers == world.node(1).cluster.first_pool.nodes
    assert world.drives.format("node8:9002", 1).state is BootstrapState.FORMED


async def test_rebalance_ends_once_and_only_for_its_revision(world: PoolCluster) -> None:
    await world.node(1).pools.add(None, deadline=SOON)
    with pytest.raises(ClientError, match="not at 1"):
        await world.node(1).forming.finish_rebalance(1)
    await world.until("moving")
    with pytest.raises(ClientError, match="at revision 1"):
        await world.node(1).forming.finish_rebalance(0)
    for number in (1, 1, 7):  # repeated, and on another node, with the same result
        await world.node(number).forming.finish_rebalance(1)
    assert world.node(1).cluster.cluster_wide_fields == world.node(7).cluster.cluster_wide_fields
    await world.until("")
    topology = world.node(4).topology
    assert (topology.former_weights, topology.revision) == (None, 2)
    assert len(topology.lock_servers) == 8


async def test_one_change_at_a_time(world: PoolCluster) -> None:
    await world.node(1).pools.add(None, deadline=SOON)
    with pytest.raises(ClientError, match="one change"):
        await world.node(3).pools.drain(0, force=False, deadline=SOON)


async def _with_two_pools(world: PoolCluster) -> None:
    await world.node(1).pools.add(None, deadline=SOON)
    await world.until("moving")
    await world.node(1).forming.finish_rebalance(1)
    await world.until("")


async def test_drained_pool_is_removed_and_set_numbers_stay(world: PoolCluster) -> None:
    await _with_two_pools(world)
    with pytest.raises(ClientError, match="pool drain 1"):
        await world.node(5).pools.remove(0, deadline=SOON)
    await world.node(5).pools.drain(0, force=False, deadline=SOON)
    await world.until("moving")
    with pytest.raises(ClientError, match="one change"):
        await world.node(5).pools.remove(0, deadline=SOON)
    await world.node(6).forming.finish_rebalance(3)
    await world.until("")
    with pytest.raises(ClientError, match="only pool"):
        await world.node(5).pools.drain(1, force=False, deadline=SOON)
    world.stop(1, 2, 3)  # an empty pool may be offline
    await world.node(5).pools.remove(0, deadline=SOON)
    await world.step()
    topology = world.node(8).topology
    assert topology.nodes == tuple(f"node{n}:9002" for n in (5, 6, 7, 8))
    assert [(s.index, s.pool) for s in topology.sets] == [(1, 1)]
    assert topology.set_for_key("bucket", "key").index == 1
    with pytest.raises(ClientError, match=r"no pool 1;.* 2"):
        await world.node(5).pools.drain(0, force=False, deadline=SOON)
    # A node of the removed pool knows after a restart that it is not a member.
    world.start(4)
    await world.step()
    assert world.node(4).forming.cluster is None
    assert "removed from the cluster" in world.node(4).forming.waiting_for[0]


async def test_drain_needs_enough_free_space(world: PoolCluster) -> None:
    await _with_two_pools(world)
    world.free_gib = 300  # of 1000 per node
    with pytest.raises(ClientError, match=r"1400 GiB.* 600 GiB"):
        await world.node(1).pools.drain(0, force=False, deadline=SOON)
    await world.node(1).pools.drain(0, force=True, deadline=SOON)
    assert world.node(1).topology.weights == (0, 2000)


async def test_pool_add_needs_all_nodes_online_with_the_same_volumes(world: PoolCluster) -> None:
    world.start(3, volumes=FIRST)
    await world.node(3).running
    with pytest.raises(ClientError, match=r"HOLDFAST_VOLUMES .* node3:9002"):
        await world.node(1).pools.add(None, deadline=SOON)
    world.start(3)
    await world.node(3).running
    world.stop(4)
    with pytest.raises(Unavailable, match="node4:9002"):
        await world.node(1).pools.add(None, deadline=SOON)
    assert world.drives.content["node5:9002", 0] == b""


async def test_offline_node_delays_a_new_pool(world: PoolCluster) -> None:
    await world.node(1).pools.add(None, deadline=SOON)
    world.stop(3)
    for _ in range(3):
        await world.step()
    assert world.node(1).topology.weights[1] == 0
    assert world.node(1).pools.awaited == ("node3:9002 has not stored the change yet",)
    world.start(3)
    await world.until("moving")


async def test_older_node_blocks_pool_add(world: PoolCluster) -> None:
    before = dict(world.drives.content)
    world.node(2).level = 1
    with pytest.raises(ClientError, match=r"feature level 2.* node2:9002"):
        await world.node(1).pools.add(None, deadline=SOON)
    assert world.drives.content == before


async def test_new_pool_must_support_the_drive_format_and_inherits_it(world: PoolCluster) -> None:
    world.node(6).level = 4
    with pytest.raises(ClientError, match=r"feature level 5.* by node6:9002:"):
        await world.node(1).pools.add(None, deadline=SOON)
    world.node(6).level = 5
    await world.node(1).pools.add(None, deadline=SOON)
    await world.until("moving")
    assert all(world.drives.format(*drive).uses_segments for drive in world.drives.content)


@pytest.mark.parametrize("writes", range(11))
async def test_power_off_during_pool_add_is_atomic(world: PoolCluster, writes: int) -> None:
    world.drives.writes_left = writes
    died = False
    try:
        await world.node(1).pools.add(None, deadline=SOON)
    except PowerOff:
        died = True
    world.drives.writes_left = None
    assert died == (writes < 10)  # 8 drives of the new pool, then 2 of this node
    world.start(*range(1, 9))
    await world.node(1).running
    await world.step()
    formed = any(world.drives.format("node1:9002", drive).revision for drive in range(2))
    assert formed == (writes > 8)
    if not formed:
        assert world.node(1).cluster.revision == 0
        await world.node(4).pools.add(None, deadline=SOON)
    await world.until("moving")
    assert len({node.cluster.cluster_wide_fields for node in world.online()}) == 1


async def test_offline_node_is_replaced_under_another_name(world: PoolCluster) -> None:
    renamed = GROWN.replace("node{1...4}:9002/data/disk{1...2}", _listed(1, 2, 9, 4))
    world.drives.content |= {("node9:9002", drive): b"" for drive in range(2)}
    await _with_two_pools(world)
    old = world.node(1).cluster
    numbers = (1, 2, 4, 5, 6, 7, 8, 9)
    world.start(*numbers, volumes=renamed)
    for number in numbers[:-1]:
        await world.node(number).running
    await world.step()
    assert "holdfast node replace node3:9002 node9:9002" in world.node(9).forming.waiting_for[0]
    with pytest.raises(ClientError, match="node3:9002 is still online"):
        await world.node(1).pools.replace_node("node3:9002", "node9:9002", deadline=SOON)
    world.stop(3)
    with pytest.raises(ClientError, match="does not list node5:9002 instead of node3:9002"):
        await world.node(1).pools.replace_node("node3:9002", "node5:9002", deadline=SOON)
    await world.node(1).pools.replace_node("node3:9002", "node9:9002", deadline=SOON)
    world.drives.mounts = {"/data/disk1", "/data/disk2"}
    for _ in range(3):
        await world.step()
    cluster = world.node(8).cluster
    assert cluster.first_pool.nodes == tuple(f"node{n}:9002" for n in (1, 2, 9, 4))
    # Its drives get new ids in the old slots, and the erasure set gets a new view.
    assert cluster.drive_id_at("node9:9002", 0) != old.drive_id_at("node3:9002", 0)
    assert world.node(8).topology.sets[0].view == 2


def _listed(*numbers: int) -> str:
    return " ".join(f"node{n}:9002/data/disk{{1...2}}" for n in numbers)


async def test_feature_level_cannot_drop_below_what_the_cluster_uses(world: PoolCluster) -> None:
    settings = replace(world.node(2).settings, feature_level=1)
    check_settings_match_format(settings, world.node(2).cluster)
    await world.node(1).pools.add(None, deadline=SOON)
    with pytest.raises(FormatError, match=r"HOLDFAST_FEATURE_LEVEL=1.* level 2"):
        check_settings_match_format(settings, world.node(1).cluster)


async def test_pool_status(world: PoolCluster) -> None:
    node = world.node(1)

    def states() -> list[tuple[int | None, str, float]]:
        found = pool_facts.describe_pools(node.cluster, node.settings.pools, {})
        return [(each.number, each.state, each.share) for each in found]

    assert states() == [(1, "active", 1), (None, "listed", 0)]
    await node.pools.add(None, deadline=SOON)
    assert states() == [(1, "active", 1), (2, "joining", 0)]
    await world.until("moving")
    assert states() == [(1, "active", 0.5), (2, "joining", 0.5)]
    await node.forming.finish_rebalance(1)
    await node.pools.drain(0, force=False, deadline=SOON)
    assert states() == [(1, "draining", 0), (2, "active", 1)]
    await node.forming.finish_rebalance(3)
    assert states() == [(1, "empty", 0), (2, "active", 1)]


async def test_single_node_publishes_that_its_lock_server_is_ready() -> None:
    published: dict[str, int] = {}
    membership: Any = SimpleNamespace(
        add_peer_status_listener=lambda _: None,
        peer_states=lambda: (),
        set_heartbeat_value=published.__setitem__,
    )
    peers: Any = None
    me = "node1:9002"
    topology = Topology(cluster_id=b"", nodes=(me,), me=me, sets=(), parity=0, durability="strict")
    server = LockServer(topology, 1, LoopClock(), membership, peers)
    server.start()
    assert not server.table.recovering and published == {LOCKS_RECOVERING: 0}
