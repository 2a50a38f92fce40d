"""Encodes which shard each slot of a set holds as one integer, the `rotation` of a record.

A value below 16 rotates the shards by that many strides (erasure.placement). A larger one is 16 plus the
lexicographic rank of any order, which an object gets when it moves to another set and its drives keep their shards.
This is part of the storage format.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from math import factorial

from erasure.errors import GeometryError
from erasure.placement import shard_of_slot

FIRST_RANK = 16
MAX_CACHED_MAPS = 1024


def encode_shard_map(shards: Sequence[int]) -> int:
    """Returns the rotation that gives slot i the shard `shards[i]`. It is never below FIRST_RANK."""
    unused, rank = sorted(shards), 0
    if unused != list(range(len(shards))):
        raise GeometryError(f"{tuple(shards)} does not have each shard once")
    for shard in shards:
        rank = rank * len(unused) + unused.index(shard)
        unused.remove(shard)
    return FIRST_RANK + rank


def decode_shard_map(rotation: int, stride: int, n: int) -> tuple[int, ...]:
    """Returns the shard of each slot."""
    if rotation < FIRST_RANK:
        return tuple(shard_of_slot(slot, rotation, stride, n) for slot in range(n))
    unused, shards, rank = list(range(n)), [], rotation - FIRST_RANK
    if rank >= factorial(n):
        raise GeometryError(f"rotation {rotation} in a set of {n}")
    while unused:
        index, rank = divmod(rank, factorial(len(unused) - 1))
        shards.append(unused.pop(index))
    return tuple(shards)


class ShardMaps(dict[int, tuple[int, ...]]):
    """The shard of each slot, by rotation. It is a dict so that a request's lookup calls no function."""

    def __init__(self, stride: int, n: int) -> None:
        super().__init__({each: decode_shard_map(each, stride, n) for each in range(n)})
        self._stride, self._n = stride, n

    def __missing__(self, rotation: int) -> tuple[int, ...]:
        if len(self) >= MAX_CACHED_MAPS:
            self.clear()
        shards = self[rotation] = decode_shard_map(rotation, self._stride, self._n)
        return shards


@cache
def get_shard_maps(stride: int, n: int) -> ShardMaps:
    return ShardMaps(stride, n)
