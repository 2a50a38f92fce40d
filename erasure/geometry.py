"""Erasure set geometry: k of n, quorums, default parity, and the grouping of drives into sets.

With four or more nodes and the default parity, all data stays readable with any two nodes offline, and writable
with one node and some further drives offline. (Four single-drive nodes can write with only one node offline,
because a majority of four is three.)
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from erasure.errors import GeometryError

MAX_SET_DRIVES = 16
# Above 16 nodes, a set spans a group of nodes. A smaller group could not tolerate the loss of two.
MIN_NODE_GROUP = 4

Slot = tuple[int, int]
"""One drive of a set: (node index, drive index on that node)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Geometry:
    """k data shards out of n, one shard per drive of an erasure set."""

    k: int
    n: int

    def __post_init__(self) -> None:
        if not 1 <= self.n <= MAX_SET_DRIVES:
            raise GeometryError(
                f"an erasure set has 1 to {MAX_SET_DRIVES} drives, not {self.n}: "
                "use more sets of fewer drives"
            )
        if not 1 <= self.k <= self.n:
            raise GeometryError(f"{self.k} data shards do not fit {self.n} drives")
        if self.m > self.n // 2:
            raise GeometryError(
                f"parity {self.m} of {self.n} is more than half: "
                f"use a parity of at most {self.n // 2}"
            )

    @property
    def m(self) -> int:
        """The number of parity shards, which is how many shards may be lost."""
        return self.n - self.k

    @property
    def write_quorum(self) -> int:
        return max(self.k, self.n // 2 + 1)

    @property
    def read_quorum(self) -> int:
        """The number of drives whose metadata a read must see.

        It depends only on n and overlaps the smallest write quorum of any k, so a reader never misses a write made
        with a different parity: n - n//2 + n//2 + 1 > n.
        """
        return self.n - self.n // 2


def default_parity(nodes: int, drives_per_node_in_set: int) -> int:
    if nodes < 1 or drives_per_node_in_set < 1:
        raise GeometryError("a set needs at least one node and one drive")
    n = nodes * drives_per_node_in_set
    if nodes == 1:
        return n // 2
    return min(n // 2, max(2 * drives_per_node_in_set, 2))


def group_drives(drives_per_node: Sequence[int]) -> list[list[Slot]]:
    """Groups the drives of a cluster into erasure sets.

    `drives_per_node[i]` is the number of drives of node i. Every set takes the same number of
    drives from each of its nodes, as many as keep it at 16 drives or fewer; up to 16 nodes, every
    set spans all nodes. Inside a set drives are grouped by node, in node order: the index of a
    drive in its set is its slot.

    Raises GeometryError for a cluster that cannot be divided evenly.
    """
    nodes, drives = len(drives_per_node), _require_equal_drives(drives_per_node)
    group = _nodes_per_set(nodes)
    per_node = max(p for p in _divisors(drives) if group * p <= MAX_SET_DRIVES)
    if group * per_node == 1 and nodes * drives > 1:
        raise GeometryError(
            f"{drives} drives on a single node cannot be divided into equal sets of 2 to "
            f"{MAX_SET_DRIVES}: use {drives - 1} or {drives + 1} drives"
        )
    return [
        [
            (node, drive)
            for node in range(first_node, first_node + group)
            for drive in range(first_drive, first_drive + per_node)
        ]
        for first_node in range(0, nodes, group)
        for first_drive in range(0, drives, per_node)
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class Tolerance:
    """The usable capacity and failure tolerance of a topology and parity.

    In the worst case, reads survive `read_nodes_dark` offline nodes plus `read_spare_drives` more offline drives in
    the same set. The `write_` fields say the same for writes. Read values apply to fully redundant objects.
    """

    nodes: int
    drives_per_node: int
    sets: int
    geometry: Geometry
    read_nodes_dark: int
    read_spare_drives: int
    write_nodes_dark: int
    write_spare_drives: int

    @property
    def usable_fraction(self) -> float:
        return self.geometry.k / self.geometry.n

    @property
    def max_offline_drives_for_reads(self) -> int:
        return self.geometry.m

    @property
    def max_offline_drives_for_writes(self) -> int:
        return self.geometry.n - self.geometry.write_quorum

    def usable_bytes(self, raw_bytes: int) -> int:
        """Returns the data capacity of `raw_bytes` of drives, before checksums and metadata."""
        return raw_bytes * self.geometry.k // self.geometry.n

    # Former names, kept for code that calls them.
    read_drives_dark = max_offline_drives_for_reads
    write_drives_dark = max_offline_drives_for_writes


def compute_tolerance(nodes: int, drives_per_node: int, parity: int | None = None) -> Tolerance:
    """Returns the tolerance of `nodes` identical nodes. `parity` is per set, or None for the default.

    Raises GeometryError where `group_drives` or `Geometry` would.
    """
    sets = group_drives([drives_per_node] * nodes)
    n = len(sets[0])
    set_nodes = len({node for node, _ in sets[0]})
    per_node = n // set_nodes
    m = default_parity(set_nodes, per_node) if parity is None else parity
    geometry = Geometry(k=n - m, n=n)
    # Losing every node is never tolerated, so a set on one node tolerates drives only.
    read_nodes = min(m // per_node, set_nodes - 1)
    spare = n - geometry.write_quorum
    # A write also needs a lock from a majority of nodes. That is never the tighter limit: the write quorum is a
    # majority of drives, so fewer than half of the nodes are spare.
    write_nodes = spare // per_node
    return Tolerance(
        nodes=nodes,
        drives_per_node=drives_per_node,
        sets=len(sets),
        geometry=geometry,
        read_nodes_dark=read_nodes,
        read_spare_drives=m - read_nodes * per_node,
        write_nodes_dark=write_nodes,
        write_spare_drives=spare - write_nodes * per_node,
    )


def _require_equal_drives(drives_per_node: Sequence[int]) -> int:
    if not drives_per_node:
        raise GeometryError("a cluster needs at least one node")
    fewest, most = min(drives_per_node), max(drives_per_node)
    if fewest < 1:
        node = list(drives_per_node).index(fewest)
        raise GeometryError(f"node {node} has no drives: add drives or remove the node")
    if fewest != most:
        short = [node for node, count in enumerate(drives_per_node) if count < most]
        raise GeometryError(
            f"nodes have unequal numbers of drives {list(drives_per_node)}: add drives to nodes "
            f"{short} up to {most}, or list only {fewest} drives on every node"
        )
    return fewest


def _nodes_per_set(nodes: int) -> int:
    if nodes <= MAX_SET_DRIVES:
        return nodes
    group = max(g for g in _divisors(nodes) if g <= MAX_SET_DRIVES)
    if group < MIN_NODE_GROUP:
        raise GeometryError(
            f"{nodes} nodes cannot be divided into equal groups of {MIN_NODE_GROUP} to "
            f"{MAX_SET_DRIVES}: use a number of nodes that can, such as "
            f"{-(-nodes // MIN_NODE_GROUP) * MIN_NODE_GROUP}"
        )
    return group


def _divisors(number: int) -> list[int]:
    return [d for d in range(1, number + 1) if number % d == 0]


# Former names, kept for code that imports them.
layout = group_drives
tolerance = compute_tolerance
