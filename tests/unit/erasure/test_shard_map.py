"""A record's rotation can describe any order of shards, and released values keep their meaning."""

import random
from itertools import permutations

import pytest

from erasure.errors import GeometryError
from erasure.shard_map import MAX_CACHED_MAPS, ShardMaps, decode_shard_map, encode_shard_map


@pytest.mark.parametrize("n", range(1, 7))
def test_orders_are_numbered_lexicographically_from_16(n):
    for rotation, shards in enumerate(permutations(range(n)), 16):
        assert encode_shard_map(shards) == rotation
        assert decode_shard_map(rotation, 1, n) == shards
    with pytest.raises(GeometryError):
        decode_shard_map(rotation + 1, 1, n)


def test_cache_is_bounded_and_keeps_released_rotations():
    maps, rng = ShardMaps(4, 16), random.Random(1)
    for _ in range(2 * MAX_CACHED_MAPS):
        shards = tuple(rng.sample(range(16), 16))
        assert maps[encode_shard_map(shards)] == shards
        assert len(maps) <= MAX_CACHED_MAPS
    assert maps[1] == (*range(12, 16), *range(12))


@pytest.mark.parametrize("shards", [(0, 0), (1, 2), (-1, 0)])
def test_each_shard_must_occur_once(shards):
    with pytest.raises(GeometryError):
        encode_shard_map(shards)
