"""Relates the limits of a plan to the nodes and sites that it may lose."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from erasure.geometry import Geometry
from erasure.planning.capacity import compute_capacity_bound
from erasure.planning.model import Drive, Limits

_MIN_CAPACITY_SHARE = 0.75  # surviving a second node or site may cost no more than the rest


class Spread(NamedTuple):
    """How many sites, or how many nodes, may fail. The order ranks them."""

    read_sites: int = 0
    read_nodes: int = 0
    write_sites: int = 0
    write_nodes: int = 0

    def covers(self, other: Spread) -> bool:
        return all(mine >= theirs for mine, theirs in zip(self, other, strict=True))

    @property
    def essentials(self) -> Spread:
        """Counts only the first failure of each kind."""
        return Spread(*(min(count, 1) for count in self))


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """The loosest limits that guarantee a spread."""

    spread: Spread
    limits: Limits
    bound_bytes: int


def measure_spread(geometry: Geometry, places: Sequence[tuple[str, str]]) -> Spread:
    """Takes the (site, node) of each slot of a set."""
    domains = Counter(site for site, _ in places), Counter(node for _, node in places)
    return Spread(
        *(
            _count_dispensable(slots.values(), len(places) - needed)
            for needed in (geometry.k, geometry.write_quorum)
            for slots in domains
        )
    )


def find_lowest_spread(spreads: Iterable[Spread]) -> Spread:
    return Spread(*map(min, zip(*spreads, strict=True)))


def _count_dispensable(slots: Iterable[int], surplus: int) -> int:
    counts = sorted(slots, reverse=True)
    return sum(sum(counts[:end]) <= surplus for end in range(1, len(counts) + 1))


def list_options(drives: Sequence[Drive], geometry: Geometry) -> list[Option]:
    """Returns the spreads that the drives allow, widest first."""
    m, spare = geometry.m, geometry.n - geometry.write_quorum
    counts = {(m // count, spare // count): count for count in range(1, geometry.n + 1)}.values()
    found = []
    for site in counts if len({drive.site for drive in drives}) > 1 else (geometry.n,):
        for node in (count for count in counts if count <= site):
            limits = Limits(per_node=node, per_site=site)
            if bound_bytes := compute_capacity_bound(drives, geometry, limits):
                spread = Spread(m // site, m // node, spare // site, spare // node)
                found.append(Option(spread=spread, limits=limits, bound_bytes=bound_bytes))
    return sorted(found, key=lambda each: (each.spread.essentials, each.spread), reverse=True)


def choose_option(options: Sequence[Option]) -> Option:
    """Returns the widest spread, unless one with the same essentials holds much more."""
    alike = [each for each in options if each.spread.essentials == options[0].spread.essentials]
    most_bytes = max(each.bound_bytes for each in alike)
    return next(each for each in alike if each.bound_bytes >= most_bytes * _MIN_CAPACITY_SHARE)
