"""Divides the keys among erasure sets by a table of hash ranges.

Each key has a *point*. The hashes of erasure.placement select its original set, whose keys are spread over one range
of points by a further hash. A table can therefore describe any earlier placement, and move any share of it.

These functions are part of the storage format: changing one makes stored objects unreachable.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from operator import itemgetter

from erasure.placement import hash_key, pool_index_for_key, set_index_for_key

POINTS = 1 << 40  # a *share* is a number of points
_POINT_PERSON = b"hf-point"

Ranges = tuple[tuple[int, int], ...]  # (first point, set index), ascending from point 0


class KeyPoints:
    """Computes the points of keys from the weights and set counts of the original pools."""

    def __init__(self, cluster_id: bytes, weights: Sequence[int], sets: Sequence[int]) -> None:
        self._cluster_id, self._weights, self._sets = cluster_id, weights, sets
        self._first_set = (0, *accumulate(sets))
        self._starts = [
            POINTS * (before * count + weight * row) // (sum(weights) * count)
            for before, weight, count in zip((0, *accumulate(weights)), weights, sets, strict=False)
            for row in range(count)
        ] + [POINTS]

    @property
    def original_ranges(self) -> Ranges:
        """The table that leaves every key in its original set."""
        starts = self._starts
        return tuple((at, index) for index, at in enumerate(starts[:-1]) if at < starts[index + 1])

    def point_of(self, bucket: str, key: str) -> int:
        pool = pool_index_for_key(self._cluster_id, bucket, key, self._weights)
        index = self._first_set[pool]
        if self._sets[pool] > 1:
            index += set_index_for_key(self._cluster_id, bucket, key, self._sets[pool])
        start, end = self._starts[index : index + 2]
        return start + hash_key(self._cluster_id, bucket, key, _POINT_PERSON) % (end - start)


def find_owner(ranges: Ranges, point: int) -> int:
    return ranges[bisect_right(ranges, point, key=itemgetter(0)) - 1][1]


def measure_shares(ranges: Ranges) -> Counter[int]:
    shares: Counter[int] = Counter()
    for start, end, index in _list_spans(ranges):
        shares[index] += end - start
    return shares


def measure_moves(before: Ranges, after: Ranges) -> Counter[tuple[int, int]]:
    """Returns the share that moves between each source and target."""
    moves: Counter[tuple[int, int]] = Counter()
    starts = sorted({start for start, _ in (*before, *after)})
    for start, end in zip(starts, (*starts[1:], POINTS), strict=True):
        source, target = find_owner(before, start), find_owner(after, start)
        if source != target:
            moves[source, target] += end - start
    return moves


def transfer_share(ranges: Ranges, source: int, target: int, share: int) -> Ranges:
    """Gives the last `share` points of one set to another. This splits at most one range."""
    changed = []
    for start, end, index in reversed(list(_list_spans(ranges))):
        taken = min(share, end - start) if index == source else 0
        share -= taken
        if taken:
            changed.append((end - taken, target))
        if taken < end - start:
            changed.append((start, index))
    if share:
        raise ValueError(f"set {source} lacks {share} of the points to transfer")
    return join_neighbors(reversed(changed))


def join_neighbors(ranges: Iterable[tuple[int, int]]) -> Ranges:
    joined: list[tuple[int, int]] = []
    for start, index in ranges:
        if not joined or joined[-1][1] != index:
            joined.append((start, index))
    return tuple(joined)


def _list_spans(ranges: Ranges) -> Iterator[tuple[int, int, int]]:
    ends = (*(start for start, _ in ranges[1:]), POINTS)
    return ((start, end, index) for (start, index), end in zip(ranges, ends, strict=False))
