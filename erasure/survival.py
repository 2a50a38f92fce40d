"""Computes how many node and drive failures a cluster of several pools tolerates: as many as its weakest pool."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from erasure.geometry import compute_tolerance

Shape = tuple[int, int, int]  # nodes, drives per node, parity


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterTolerance:
    """How many nodes, or how many drives of one set, may be offline for reads and for writes."""

    read_nodes: int
    read_drives: int
    write_nodes: int
    write_drives: int

    def is_less_than(self, other: ClusterTolerance) -> bool:
        """Returns whether any of the four tolerances is lower than in `other`."""
        return (
            self.read_nodes < other.read_nodes
            or self.read_drives < other.read_drives
            or self.write_nodes < other.write_nodes
            or self.write_drives < other.write_drives
        )

    def __str__(self) -> str:
        return (
            f"{_format_tolerance(self.read_nodes, self.read_drives)} offline for reads; "
            f"{_format_tolerance(self.write_nodes, self.write_drives)} offline for writes"
        )


def combine_tolerances(pools: Iterable[Shape]) -> ClusterTolerance:
    every = [compute_tolerance(*pool) for pool in pools]
    return ClusterTolerance(
        read_nodes=min(each.read_nodes_dark for each in every),
        read_drives=min(each.max_offline_drives_for_reads for each in every),
        write_nodes=min(each.write_nodes_dark for each in every),
        write_drives=min(each.max_offline_drives_for_writes for each in every),
    )


def _format_tolerance(nodes: int, drives: int) -> str:
    some = f"{drives} drive{'s' * (drives != 1)} of a set"
    return f"any {nodes} node{'s' * (nodes > 1)} or {some}" if nodes else f"{some} (but no node)"


# Former names, kept for code that imports them.
survival = combine_tolerances
Survival = ClusterTolerance
