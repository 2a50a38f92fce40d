"""Tests the topology built from a format file, key placement, and the handshake in which peers compare clusters."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from node.base.errors import ClientError, DriveFailed, HoldfastError, TargetFailed
from node.base.protocol import drive_ops
from node.cluster.drives.format_file import (
    BootstrapState,
    ClusterLayout,
    decode_format,
    encode_format,
)
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.bootstrap_rpc import (
    ClusterHandshake,
    RpcFormatFileClient,
    WriteFormatRequest,
)
from node.cluster.state.topology import (
    build_fingerprint,
    build_topology,
    describe_fingerprint_mismatches,
    topology_hash,
)
from tests.unit.cluster.state.bootstrap_cluster import (
    WITHOUT_LAYOUT,
    BootstrapCluster,
    count_replacements,
)


async def test_four_nodes_make_one_set_in_node_order() -> None:
    world = BootstrapCluster()
    cluster = await world.form()
    topology = build_topology(world.settings("node2:9002"), cluster)
    (erasure_set,) = topology.sets
    assert [slot.node for slot in erasure_set.slots] == [n for n in world.nodes for _ in range(4)]
    assert [slot.drive for slot in erasure_set.slots] == [0, 1, 2, 3] * 4
    assert erasure_set.slots[5].path == "/data/disk2"
    assert erasure_set.slots[5].drive_id.hex() == world.format("node2:9002", 1).drive_id
    assert (erasure_set.geometry.k, erasure_set.geometry.n) == (8, 16)
    assert topology.nodes == ("node1:9002", "node2:9002", "node3:9002", "node4:9002")
    assert [position for _, position in topology.local_slots] == [4, 5, 6, 7]
    assert topology.find_slot(erasure_set.slots[5].drive_id) is erasure_set.slots[5]
    assert topology.find_slot(bytes(16)) is None


async def test_parity_applies_to_objects_and_not_to_system_objects() -> None:
    world = BootstrapCluster()
    bootstraps = [world.node(name, parity=4)[0] for name in world.nodes]
    clusters = await asyncio.gather(*(bootstrap.run() for bootstrap in bootstraps))
    (erasure_set,) = build_topology(world.settings("node1:9002"), clusters[0]).sets
    assert erasure_set.geometry.k == 12
    assert erasure_set.system_geometry.k == 8


async def test_many_drives_make_sets_and_keys_spread_over_them() -> None:
    world = BootstrapCluster("node{1...4}:9002/data/disk{1...8}")
    topology = build_topology(world.settings("node1:9002"), await world.form())
    assert len(topology.sets) == 2
    placed = [topology.set_for_key("bucket", f"key{number}").index for number in range(200)]
    assert set(placed) == {0, 1}
    assert placed == [topology.set_for_key("bucket", f"key{number}").index for number in range(200)]
    assert topology.previous_set_for_key("bucket", "key") is None
    assert [s.slots[p].drive for s, p in topology.local_slots] == list(range(8))


async def test_single_node_has_one_set() -> None:
    world = BootstrapCluster("/data/disk{1...4}")
    topology = build_topology(world.settings("local:9002"), await world.form())
    assert topology.sets[0].geometry.k == 2
    assert topology.set_for_key("b", "k") is topology.sets[0]
    assert topology.nodes == (topology.me,)


async def test_equal_fingerprints_have_no_difference() -> None:
    cluster = await BootstrapCluster().form()
    replaced = cluster.replace_drive("node1:9002", 0, "ab" * 16)
    assert (
        describe_fingerprint_mismatches(
            build_fingerprint(cluster, "node1:9002"), build_fingerprint(replaced, "node2:9002")
        )
        == []
    )


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"protocol": 9}, "node2:9002 uses protocol 9"),
        ({"cluster_id": "00"}, "node2:9002 belongs to cluster 00"),
        (
            {"topology": "x", "nodes": ("a:1",), "drives_per_node": 2},
            "knows the nodes a:1 with 2 drives",
        ),
        ({"parity": 4}, "node2:9002 has parity 4 and this node 8"),
        ({"durability": "relaxed"}, "node2:9002 has durability relaxed and this node strict"),
    ],
)
async def test_each_difference_is_named(change: dict[str, object], message: str) -> None:
    cluster = await BootstrapCluster().form()
    mine = build_fingerprint(cluster, "node1:9002")
    theirs = msgspec.structs.replace(build_fingerprint(cluster, "node2:9002"), **change)
    (difference,) = describe_fingerprint_mismatches(mine, theirs)
    assert message in difference


async def test_the_hash_is_of_nodes_and_their_order() -> None:
    one, two = (
        await BootstrapCluster().form(),
        await BootstrapCluster("node{1...4}:9002/data/disk{1...8}").form(),
    )
    assert topology_hash(one) != topology_hash(two)


# ---- over the wire -----------------------------------------------------------------------------------
class OneDispatcher:
    """The drive dispatcher of one node, backed by in-memory drives."""

    def __init__(self, world: BootstrapCluster, node: str) -> None:
        self.world, self.node = world, node

    async def request_by_drive_index(
        self, index: int, op: drive_ops.FormatRead | drive_ops.FormatWrite, *, deadline: float
    ) -> drive_ops.Reply:
        if isinstance(op, drive_ops.FormatWrite):
            await self.world.write(self.node, index, op.data, deadline=deadline)
            return drive_ops.Done()
        return drive_ops.FileContents(await self.world.read(self.node, index, deadline=deadline))


class Mesh:
    """Nodes that serve each other's bootstrap calls with their real handlers."""

    def __init__(self, world: BootstrapCluster) -> None:
        self.world = world
        self.handshakes: dict[str, ClusterHandshake] = {}
        self.bootstraps = {}
        for name in world.nodes:
            access = RpcFormatFileClient(name, OneDispatcher(world, name), _Calls(self, name))
            bootstrap, _, _ = world.node(name, access)
            self.bootstraps[name] = bootstrap
            self.handshakes[name] = ClusterHandshake(name, OneDispatcher(world, name), bootstrap)


class _Calls:
    def __init__(self, mesh: Mesh, me: str) -> None:
        self.mesh, self.me = mesh, me

    def call(
        self, peer: str, method: RpcMethod, payload: bytes, *, deadline: float
    ) -> asyncio.Future[bytes]:
        assert method is RpcMethod.FORMING
        answer = self.mesh.handshakes[peer].handle_request(self.me, payload, deadline=deadline)
        return asyncio.ensure_future(answer)


async def test_cluster_bootstraps_through_the_rpc_handlers() -> None:
    mesh = Mesh(BootstrapCluster())
    clusters = await asyncio.gather(*(bootstrap.run() for bootstrap in mesh.bootstraps.values()))
    assert len({cluster.cluster_id for cluster in clusters}) == 1
    assert all(decode_format(d).state is BootstrapState.FORMED for d in mesh.world.content.values())


@pytest.mark.parametrize("level", [WITHOUT_LAYOUT, WITHOUT_LAYOUT + 1])
async def test_handshake_propagates_replaced_drives(level: int) -> None:
    mesh = Mesh(BootstrapCluster(level=level))
    await asyncio.gather(*(bootstrap.run() for bootstrap in mesh.bootstraps.values()))
    mesh.world.content["node2:9002", 0] = b""
    await mesh.bootstraps["node2:9002"].recheck_drives()
    await mesh.bootstraps["node2:9002"].accept_empty_drive(0)
    calls = _Calls(mesh, "node1:9002")
    found = await mesh.handshakes["node1:9002"].exchange_handshakes(
        "node2:9002", calls, deadline=1e9
    )
    assert found == ()
    learnt = mesh.bootstraps["node1:9002"].cluster
    assert learnt is not None
    assert count_replacements(learnt) == 1


async def test_handshake_with_another_cluster_is_reported_on_both_sides() -> None:
    mesh, other = Mesh(BootstrapCluster()), BootstrapCluster()
    other.seed = 50
    await asyncio.gather(*(bootstrap.run() for bootstrap in mesh.bootstraps.values()))
    await other.form()
    stranger, _, _ = other.node("node2:9002")
    await stranger.run()
    mesh.handshakes["node2:9002"] = ClusterHandshake(
        "node2:9002", OneDispatcher(other, "node2:9002"), stranger
    )
    calls = _Calls(mesh, "node1:9002")
    found = await mesh.handshakes["node1:9002"].exchange_handshakes(
        "node2:9002", calls, deadline=1e9
    )
    assert "node2:9002 belongs to cluster" in found[0]
    assert mesh.handshakes["node1:9002"].incompatible_peers() == {"node2:9002": found}
    assert (
        "node1:9002 belongs to cluster"
        in mesh.handshakes["node2:9002"].incompatible_peers()["node1:9002"][0]
    )


async def _write(mesh: Mesh, drive: int, value: ClusterLayout) -> None:
    access = RpcFormatFileClient(
        "node1:9002", OneDispatcher(mesh.world, "node1:9002"), _Calls(mesh, "node1:9002")
    )
    await access.write("node2:9002", drive, encode_format(value), deadline=1e9)


async def test_harmful_format_writes_from_a_peer_are_refused() -> None:
    mesh, other = Mesh(BootstrapCluster(level=WITHOUT_LAYOUT)), BootstrapCluster()
    other.seed = 50
    alien = await other.form()
    await asyncio.gather(*(bootstrap.run() for bootstrap in mesh.bootstraps.values()))
    cluster = mesh.bootstraps["node2:9002"].cluster
    assert cluster is not None
    before = dict(mesh.world.content)
    with pytest.raises(DriveFailed, match="belongs to cluster"):
        await _write(mesh, 0, alien.copy_for_drive("node2:9002", 0))
    with pytest.raises(DriveFailed, match="for drive 2 of node2"):
        await _write(mesh, 0, cluster.copy_for_drive("node2:9002", 1))
    replaced = cluster.replace_drive("node2:9002", 0, "ab" * 16)
    with pytest.raises(DriveFailed, match="different id"):
        await _write(mesh, 0, replaced.copy_for_drive("node2:9002", 0))
    assert mesh.world.content == before
    mesh.world.content["node2:9002", 0] = b""
    await mesh.bootstraps["node2:9002"].recheck_drives()
    with pytest.raises(DriveFailed, match="already formed"):
        await _write(mesh, 0, cluster.copy_for_drive("node2:9002", 0))
    assert mesh.world.content["node2:9002", 0] == b""


async def test_invalid_requests_are_refused() -> None:
    mesh = Mesh(BootstrapCluster())
    handshake = mesh.handshakes["node2:9002"]
    with pytest.raises(ClientError):
        await handshake.handle_request("node1:9002", b"\xff", deadline=1e9)
    payload = msgspec.msgpack.encode(WriteFormatRequest(0, b"{}"))
    reply = drive_ops.decode_reply(
        await handshake.handle_request("node1:9002", payload, deadline=1e9)
    )
    assert isinstance(reply, drive_ops.Failed)
    access = RpcFormatFileClient(
        "node1:9002", OneDispatcher(mesh.world, "node1:9002"), _Calls(mesh, "node1:9002")
    )
    with pytest.raises(DriveFailed, match="fewer drives"):
        await access.read("node2:9002", 9, deadline=1e9)


async def test_drive_faults_are_preserved_over_rpc() -> None:
    mesh = Mesh(BootstrapCluster())
    mesh.world.broken["node2:9002", 1] = DriveFailed("foreign", "found photos")
    access = RpcFormatFileClient(
        "node1:9002", OneDispatcher(mesh.world, "node1:9002"), _Calls(mesh, "node1:9002")
    )
    with pytest.raises(DriveFailed) as caught:
        await access.read("node2:9002", 1, deadline=1e9)
    assert (caught.value.fault, caught.value.detail) == ("foreign", "found photos")
    mesh.world.broken["node2:9002", 1] = TargetFailed("process gone")
    with pytest.raises(HoldfastError, match="process gone"):
        await access.read("node2:9002", 1, deadline=1e9)
