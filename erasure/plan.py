"""Selects the shards that a read requests first, and replacements for those that fail or are late.

A read needs any k shards of a stripe. Its costs, highest first, are: a slow source, another site (one round trip
takes as long as decoding hundreds of MiB), the network, the number of peers (one stream each), and decoding (needed
only if a data shard is not selected). Sources much slower than the rest therefore come last. Otherwise local shards
come first, then peers: same site before other sites, then by most shards, most data shards and lowest cost. A
source's cost is any number that grows with its expected latency; only ratios matter.

When shards fail or the read hedges, `pick_replacements` selects substitutes in the same order. Within a site it
prefers peers that are already responding to unused ones, and it tries peers whose shards just failed last.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from dataclasses import dataclass

from erasure.errors import NotEnoughShards

# A source that costs this many times the median is used only as a last resort.
SLOW_FACTOR = 4.0
_FAR, _FAILING = 2, 4  # node ranks; 0 is a peer that is already responding, 1 any other


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardSource:
    """A readable shard: its index, the node that has it and its cost. `far` means the node is at another site."""

    shard: int
    node: Hashable
    local: bool
    cost: float
    far: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadPlan:
    """The k sources that a read requests first, in order of preference."""

    chosen: tuple[ShardSource, ...]
    k: int

    @property
    def shards(self) -> tuple[int, ...]:
        """Indexes of the chosen shards, ascending."""
        return tuple(sorted(source.shard for source in self.chosen))

    @property
    def missing_data_shards(self) -> tuple[int, ...]:
        """Data shards that are not chosen and so must be reconstructed, ascending."""
        chosen = {source.shard for source in self.chosen}
        return tuple(shard for shard in range(self.k) if shard not in chosen)

    def by_node(self) -> dict[Hashable, tuple[int, ...]]:
        """Returns the shards to request from each node, ascending, so that each node gets one request."""
        asked: dict[Hashable, list[int]] = {}
        for source in self.chosen:
            asked.setdefault(source.node, []).append(source.shard)
        return {node: tuple(sorted(shards)) for node, shards in asked.items()}

    # Former names, kept for code that calls them.
    missing_data = missing_data_shards


def plan_read(available: Sequence[ShardSource], k: int) -> ReadPlan:
    """Chooses k distinct shards out of `available`; raises NotEnoughShards if it has fewer."""
    distinct = _best_source_per_shard(available)
    if len(distinct) < k:
        raise NotEnoughShards(have=len(distinct), need=k)
    return ReadPlan(chosen=_choose_sources(distinct, k, k, lambda _node: 0), k=k)


def pick_replacements(
    plan: ReadPlan, failed: Collection[int], available: Sequence[ShardSource]
) -> tuple[ShardSource, ...]:
    """Returns one substitute source for each chosen shard in `failed` (indexes of failed or late shards).

    Shards in the plan or in `failed` are never returned, so `available` may be the original list. The result is
    shorter if sources run out; the caller decides whether that is fatal (lost shards) or not (late ones).
    """
    lost = [source for source in plan.chosen if source.shard in failed]
    asked = {source.shard for source in plan.chosen}
    spare = [
        s
        for s in _best_source_per_shard(available)
        if s.shard not in asked and s.shard not in failed
    ]
    failing = {source.node for source in available if source.shard in failed}
    failing |= {source.node for source in lost}
    answering = {source.node for source in plan.chosen} - failing

    def node_priority(node: Hashable) -> int:
        return _FAILING if node in failing else 0 if node in answering else 1

    return _choose_sources(spare, len(lost), plan.k, node_priority)


def _best_source_per_shard(sources: Iterable[ShardSource]) -> list[ShardSource]:
    best: dict[int, ShardSource] = {}
    for source in sources:
        rival = best.get(source.shard)
        if rival is None or (not source.local, source.cost) < (not rival.local, rival.cost):
            best[source.shard] = source
    return [best[shard] for shard in sorted(best)]


def _choose_sources(
    sources: list[ShardSource], count: int, k: int, node_priority: Callable[[Hashable], int]
) -> tuple[ShardSource, ...]:
    """Returns up to `count` sources, best first. Only slowness takes precedence over `node_priority`."""
    if not sources:
        return ()
    limit = SLOW_FACTOR * sorted(source.cost for source in sources)[(len(sources) - 1) // 2]
    groups: dict[tuple[bool, int], dict[Hashable, list[ShardSource]]] = {}
    for source in sources:
        # Local sources ignore their node's rank, because one failed drive does not mean that the node failed.
        rank = -1 if source.local else node_priority(source.node) + _FAR * source.far
        group = groups.setdefault((source.cost > limit, rank), {})
        group.setdefault(source.node, []).append(source)
    chosen: list[ShardSource] = []
    for group_key in sorted(groups):
        nodes = groups[group_key]
        while nodes and len(chosen) < count:
            count_needed = count - len(chosen)
            offers = {
                node: _pick_best_node_shards(node_sources, count_needed, k)
                for node, node_sources in nodes.items()
            }
            best = min(offers, key=lambda node: _node_preference_key(offers[node], k))
            chosen += offers[best]
            del nodes[best]
    return tuple(chosen)


def _pick_best_node_shards(
    node_sources: list[ShardSource], count_needed: int, k: int
) -> list[ShardSource]:
    return sorted(node_sources, key=lambda s: (s.shard >= k, s.cost, s.shard))[:count_needed]


def _node_preference_key(offered_sources: list[ShardSource], k: int) -> tuple[int, int, float, int]:
    data = sum(source.shard < k for source in offered_sources)
    cost = sum(source.cost for source in offered_sources)
    return (-len(offered_sources), -data, cost, min(source.shard for source in offered_sources))


# Former names, kept for code that imports them.
replace = pick_replacements
