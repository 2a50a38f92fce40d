"""Tests the parsing of HOLDFAST_VOLUMES."""

from __future__ import annotations

import re

import pytest

from node.base.config.volumes import (
    Volume,
    node_names,
    parse_volumes,
    sites_by_node,
    volume_list_hash,
)
from node.base.errors import ConfigError


def listed(text: str) -> list[str]:
    return [str(volume) for volume in parse_volumes(text)]


def test_pattern_expands_node_by_node() -> None:
    assert listed("node{1...2}:9002/data/disk{1...2}") == [
        "node1:9002/data/disk1",
        "node1:9002/data/disk2",
        "node2:9002/data/disk1",
        "node2:9002/data/disk2",
    ]


def test_a_list_keeps_its_order_and_may_hold_patterns() -> None:
    assert listed("b:9002/x{1...2}  a:9002/y\n c:9003/z") == [
        "b:9002/x1",
        "b:9002/x2",
        "a:9002/y",
        "c:9003/z",
    ]
    assert node_names(parse_volumes("b:1/x a:1/x b:1/y a:1/y")) == ("b:1", "a:1")


def test_leading_zeros_are_kept() -> None:
    assert listed("n{08...10}:1/d") == ["n08:1/d", "n09:1/d", "n10:1/d"]
    assert listed("/d{1...03}") == ["local:9002/d01", "local:9002/d02", "local:9002/d03"]


def test_ipv6_hosts_are_bracketed() -> None:
    (volume,) = parse_volumes("[FD00::2]:9002/data")
    assert volume == Volume(host="fd00::2", port=9002, path="/data")
    assert volume.node == "[fd00::2]:9002"
    assert node_names(parse_volumes("[fd00::{1...2}]:9002/data")) == (
        "[fd00::1]:9002",
        "[fd00::2]:9002",
    )


def test_ports_may_be_ranges() -> None:
    assert node_names(parse_volumes("127.0.0.1:90{02...04}/d")) == (
        "127.0.0.1:9002",
        "127.0.0.1:9003",
        "127.0.0.1:9004",
    )


def test_sites_are_named_in_front_of_their_entries() -> None:
    volumes = parse_volumes("Bonn=node{1...2}:9002/data=x/d{1...2} kiel=[fd00::1]:9002/d{1...2}")
    assert sites_by_node(volumes) == {
        "node1:9002": "bonn",
        "node2:9002": "bonn",
        "[fd00::1]:9002": "kiel",
    }
    assert str(volumes[0]) == "node1:9002/data=x/d1"
    plain = parse_volumes("node{1...2}:9002/data=x/d{1...2} [fd00::1]:9002/d{1...2}")
    assert sites_by_node(plain) == {}
    assert volume_list_hash(plain) != volume_list_hash(volumes)


def test_paths_are_normalized() -> None:
    assert listed("n:1//data//disk1/") == ["n:1/data/disk1"]
    assert listed("n:1/Data") == ["n:1/Data"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "empty"),
        ("bonn=node1:9002/d node2:9002/d", "node2:9002 has no site and other nodes have one"),
        ("bonn=node1:9002/a kiel=node1:9002/b", "node1:9002 is listed at two sites"),
        ("=node1:9002/a", "not a site name"),
        ("site{1...2}=node{1...2}:9002/a", "not a site name"),
        ("http://node1:9002/data", "omit the scheme"),
        ("node1:9002/a,node2:9002/a", "commas"),
        ("node1/data", "write host:port/path"),
        ("node1:9002", "the path of the drive is missing"),
        ("node1:x/data", "the port must be"),
        ("node1:0/data", "the port must be"),
        ("node1:65536/data", "the port must be"),
        ("no_de!:9002/data", "not a host name"),
        (":9002/data", "not a host name"),
        ("fd00::2:9002/data", "write host:port/path"),
        ("node{1..4}:9002/data", "three dots"),
        ("node{a...d}:9002/data", "three dots"),
        ("node{4...1}:9002/data", "counts down"),
        ("node{1...9999}:9002/data{1...99}", "more than 4096"),
        ("node1:9002/", "root directory"),
        ("node1:9002/a/../b", "without '..'"),
        ("node1:9002/a node1:9002/a/", "listed twice"),
        ("node1:9002/a node1:9002/a/b/c", "inside another drive"),
        ("/data1 node1:9002/data", "has no host"),
        ("local:9002/data", "'local' is reserved"),
        ("disk1", "write host:port/path"),
    ],
)
def test_invalid_volumes_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        parse_volumes(text)


def test_pools_are_separated_by_a_plus() -> None:
    volumes = parse_volumes("a{1...2}:1/x + b{1...2}:1/x b3:1/x")
    assert [v.pool for v in volumes] == [0, 0, 1, 1, 1]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a:1/x +", "drives on both sides"),
        ("+ a:1/x", "drives on both sides"),
        ("a:1/x + + b:1/x", "drives on both sides"),
        ("a:1/x b:1/x + a:1/y", "a:1 is listed in two pools"),
    ],
)
def test_invalid_pools_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(message)):
        parse_volumes(text)
