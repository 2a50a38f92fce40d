"""Spreads erasure sets over sites (failure domains) and computes what survives the loss of a site.

With up to 16 nodes, every set spans all nodes and thus all sites. Above that, `group_drives` groups consecutive
nodes, so `interleave_sites` assigns nodes to the groups round-robin, site by site. That order is stored when the
pool is created and does not change if sites are renamed.

Losing one of two equal sites leaves half of the drives. With a parity of half that is enough to read, but never to
write, which would risk a split brain. With three or more equal sites, writes continue too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from erasure.geometry import MAX_SET_DRIVES, Geometry, default_parity, group_drives

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteLoss:
    """Availability while one site is offline. `drives` is the most that any set has at that site."""

    site: str
    nodes: int
    drives: int
    readable: bool
    writable: bool


def interleave_sites(nodes: Sequence[T], sites: Sequence[str]) -> tuple[T, ...]:
    """Orders the nodes so that `group_drives` spreads every set as evenly as possible over the sites.

    `sites` has one entry per node or is empty. The order is unchanged if each set spans all nodes.
    """
    if not sites or len(nodes) <= MAX_SET_DRIVES:
        return tuple(nodes)
    names = list(dict.fromkeys(sites))
    by_site = sorted(range(len(nodes)), key=lambda node: names.index(sites[node]))
    groups = len(group_drives([1] * len(nodes)))
    return tuple(nodes[node] for group in range(groups) for node in by_site[group::groups])


def count_site_drives(drives_per_node: int, sites: Sequence[str]) -> dict[str, int]:
    """Returns, for each site, the largest number of drives that one set has there."""
    found: Counter[str] = Counter()
    at = interleave_sites(sites, sites)
    for members in group_drives([drives_per_node] * len(sites)) if sites else ():
        found |= Counter(at[node] for node, _ in members)
    return {site: found[site] for site in dict.fromkeys(sites)}


def default_pool_parity(nodes: int, drives_per_node: int, sites: Sequence[str] = ()) -> int:
    """Returns a pool's default parity: enough to lose any two nodes, or any site with at most half of a set."""
    members = group_drives([drives_per_node] * nodes)[0]
    set_nodes = len({node for node, _ in members})
    usual = default_parity(set_nodes, len(members) // set_nodes)
    shares = count_site_drives(drives_per_node, sites).values()
    return max([usual, *(share for share in shares if share <= len(members) // 2)])


def compute_site_losses(
    geometry: Geometry, drives_per_node: int, sites: Sequence[str]
) -> tuple[SiteLoss, ...]:
    # A majority of every set's drives implies a majority of nodes, so locks can still be granted.
    return tuple(
        SiteLoss(
            site=site,
            nodes=sites.count(site),
            drives=drives,
            readable=drives <= geometry.m,
            writable=drives <= geometry.n - geometry.write_quorum,
        )
        for site, drives in count_site_drives(drives_per_node, sites).items()
    )


# Former names, kept for code that imports them.
dealt = interleave_sites
losses = compute_site_losses
site_drives = count_site_drives
pool_parity = default_pool_parity
