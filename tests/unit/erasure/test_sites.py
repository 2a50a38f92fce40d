"""Tests how erasure sets are spread over sites, and what survives the loss of a site."""

from __future__ import annotations

import itertools
from collections import Counter

import pytest

from erasure.geometry import Geometry, compute_tolerance, group_drives
from erasure.sites import (
    compute_site_losses,
    count_site_drives,
    default_pool_parity,
    interleave_sites,
)


def equal(nodes: int, sites: int) -> tuple[str, ...]:
    return tuple("abcdefgh"[node * sites // nodes] for node in range(nodes))


def test_order_and_parity_are_unchanged_without_sites() -> None:
    for nodes, drives in itertools.product((1, 2, 3, 4, 6, 8, 16, 20, 32), (1, 2, 4)):
        if nodes * drives > 1:
            assert interleave_sites(range(nodes), ()) == tuple(range(nodes))
            assert default_pool_parity(nodes, drives) == compute_tolerance(nodes, drives).geometry.m


def test_sets_that_span_all_nodes_keep_their_order() -> None:
    assert interleave_sites("abcd", ["x", "y", "x", "y"]) == tuple("abcd")


@pytest.mark.parametrize(
    "sites", [equal(32, 2), equal(24, 3), equal(40, 4), ("a",) * 8 + ("b",) * 12]
)
def test_every_set_of_a_large_cluster_has_an_even_share_of_each_site(
    sites: tuple[str, ...],
) -> None:
    order = interleave_sites(range(len(sites)), sites)
    assert sorted(order) == list(range(len(sites)))
    assert order[0] == 0  # the first listed node keeps the first slot
    sets = group_drives([1] * len(sites))
    for site, members in itertools.product(set(sites), sets):
        share = sum(sites[order[node]] == site for node, _ in members)
        assert abs(share - sites.count(site) / len(sets)) < 1


@pytest.mark.parametrize(
    ("sites", "drives", "parity", "readable", "writable"),
    [
        ("aabb", 4, 8, "ab", ""),
        ("ab", 4, 4, "ab", ""),
        ("abc", 4, 6, "abc", "abc"),
        ("aabbcc", 4, 4, "abc", "abc"),
        ("aabc", 4, 8, "abc", "bc"),
        ("aaab", 4, 8, "b", "b"),
        ("aaaabbbbcccc", 4, 4, "abc", "abc"),  # without sites it would be 2
        ("aaaaaabbbbbb", 4, 6, "ab", ""),
        ("a" * 16 + "b" * 16, 4, 8, "ab", ""),
        ("a" * 8 + "b" * 8 + "c" * 8, 4, 4, "abc", "abc"),
    ],
)
def test_default_parity_tolerates_site_loss_where_possible(
    sites: str, drives: int, parity: int, readable: str, writable: str
) -> None:
    assert default_pool_parity(len(sites), drives, sites) == parity
    n = len(group_drives([drives] * len(sites))[0])
    found = compute_site_losses(Geometry(k=n - parity, n=n), drives, sites)
    assert "".join(loss.site for loss in found if loss.readable) == readable
    assert "".join(loss.site for loss in found if loss.writable) == writable
    assert {loss.site: loss.nodes for loss in found} == Counter(sites)


def test_site_share_is_the_maximum_over_all_sets() -> None:
    assert count_site_drives(4, "aabb") == {"a": 8, "b": 8}
    assert count_site_drives(1, ("a",) * 9 + ("b",) * 11) == {"a": 5, "b": 6}  # sets of ten nodes
    assert count_site_drives(4, ()) == {}
