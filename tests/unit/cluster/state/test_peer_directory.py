"""Tests how a node derives its id, its address and its peers from its settings and the layout."""

import pytest
from msgspec.structs import replace

from node.base.config.settings import InvalidConfig, Settings, load_settings
from node.cluster.drives.format_file import BootstrapState, ClusterLayout, new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout, put_node
from node.cluster.drives.members import LayoutNode, MemberState
from node.cluster.state.node_identity import find_sites, identify_node
from node.cluster.state.peer_directory import PeerDirectory

LISTED = "n{1...2}:1/d{1...4}"


def configure(volumes: str, node: str | None) -> Settings:
    root = {"root_user": "operator", "root_password": "a-long-enough-password"}
    return load_settings({"volumes": volumes, "node": node, **root}, {})


IDS = tuple(bytes([n]) * 16 for n in range(8))
POOL = new_pool(nodes=("n1:1", "n2:1"), drives_per_node=4, parity=4, drive_ids=IDS)
RELEASED = replace(
    new_format(cluster_id=bytes(16), pool=POOL, durability="strict", created=""),
    state=BootstrapState.FORMED,
)
LAYOUT = derive_layout(RELEASED, configure(LISTED, "n1:1").volumes)


def drives(node: str, count: int = 4, layout: ClusterLayout = LAYOUT) -> list[ClusterLayout]:
    return [layout.copy_for_drive(node, number) for number in range(count)]


def build_directory(volumes: str, layout: ClusterLayout = LAYOUT) -> PeerDirectory:
    return PeerDirectory(*identify_node(configure(volumes, "n1:1"), drives("n1:1", 4, layout)))


@pytest.mark.parametrize(
    ("formats", "expected"),
    [
        ([], "n1:1"),
        (drives("n2:1"), "n2:1"),
        (drives("n2:1", 1), "n1:1"),
        (drives("n2:1", 2) + drives("n1:1", 2), "n1:1"),
        (drives("n2:1", 4, RELEASED), "n1:1"),
    ],
    ids=["empty", "swapped", "stray drive", "tie", "no layout"],
)
def test_id_comes_from_most_drives(formats: list[ClusterLayout], expected: str) -> None:
    listed = configure("a=n1:1/a{1...4} b=n2:1/b{1...4}", "n1:1")
    settings, _ = identify_node(listed, formats)
    assert (settings.node, settings.configured_address) == (expected, "n1:1")
    assert settings.local_drive_paths == listed.local_drive_paths
    sites = find_sites(settings, LAYOUT)
    assert sites.pop(expected) == "a" and list(sites.values()) == ["b"]


@pytest.mark.parametrize(("node", "address", "port"), [(None, "n2:1", 1), ("new:7", "new:7", 7)])
def test_plain_paths_listen_at_the_nodes_address(node: str | None, address: str, port: int) -> None:
    settings, layout = identify_node(configure("/d{1...4}", node), drives("n2:1"))
    table = PeerDirectory(settings, layout).table
    assert (settings.node, settings.peer_listen) == ("n2:1", ("0.0.0.0", port))
    assert (table.address, table.peers) == (address, {"n1:1": "n1:1"})


@pytest.mark.parametrize(
    "node", ["host", "host:0", "host:1/x", "a=host:1", "h{1...2}:1", "local:1"]
)
def test_invalid_address_is_refused(node: str) -> None:
    with pytest.raises(InvalidConfig, match="HOLDFAST_NODE"):
        configure("/data", node)


def test_new_pool_is_a_peer_but_a_new_name_must_call_first() -> None:
    directory = build_directory("n1:1/d{1...4} new:1/d{1...4} + n3:1/d")
    assert set(directory.table.peers) == {"n2:1", "n3:1"}
    directory.record_applicant("new:1")
    directory.record_applicant("unlisted:1")
    assert set(directory.table.peers) == {"n2:1", "n3:1", "new:1"}
    directory.record_address("n2:1", "new:1")
    assert directory.table.peers == {"n2:1": "new:1", "n3:1": "n3:1"}


@pytest.mark.parametrize("state", [MemberState.LOST, MemberState.REMOVED])
def test_only_a_removed_name_can_apply_again(state: MemberState) -> None:
    layout = put_node(LAYOUT, LayoutNode(id="n3:1", address="n3:1", state=state))
    directory = build_directory(f"{LISTED} + n3:1/d", layout)
    assert "n3:1" not in directory.table.nodes
    directory.record_applicant("n3:1")
    assert ("n3:1" in directory.table.peers) == (state is MemberState.REMOVED)
