"""The inputs and results of planning."""

from __future__ import annotations

from dataclasses import dataclass

from erasure.geometry import Geometry


@dataclass(frozen=True, slots=True, kw_only=True)
class Drive:
    id: str
    node: str
    capacity_bytes: int
    site: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The most shards of one object that a node and a site may hold. A drive holds at most one."""

    per_node: int
    per_site: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedSet:
    """The drives of an erasure set, in any order, and its share of the keys (erasure.key_ranges)."""

    drives: tuple[str, ...]
    parity: int
    share: int

    @property
    def geometry(self) -> Geometry:
        return Geometry(k=len(self.drives) - self.parity, n=len(self.drives))

    @property
    def shape(self) -> tuple[int, frozenset[str]]:
        """Equal for an existing set and the planned set that keeps it."""
        return self.parity, frozenset(self.drives)


Plan = tuple[PlannedSet, ...]  # its shares are positive, and add up to POINTS


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer:
    """A share that moves from a current set to a planned one. Both are indexes into their plans."""

    source: int
    target: int
    share: int
