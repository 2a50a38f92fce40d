from __future__ import annotations

from collections import Counter

import pytest

from erasure.errors import GeometryError
from erasure.geometry import group_drives
from erasure.placement import (
    Placement,
    compute_rotation,
    place_key,
    pool_index_for_key,
    set_index_for_key,
    shard_of_slot,
    slot_of_shard,
)

CLUSTER = bytes(range(16))


def test_rotation_by_whole_nodes() -> None:
    slots = group_drives([4] * 4)[0]
    for turned in range(4):
        first = slots[slot_of_shard(0, turned, 4, 16)]
        assert first == (turned, 0), "shard 0 is on the first drive of the node of the rotation"
        for node in range(4):
            shards = [shard_of_slot(slot, turned, 4, 16) for slot in range(node * 4, node * 4 + 4)]
            assert shards == list(range(shards[0], shards[0] + 4)), "a peer's shards are one run"
            assert shards[0] % 4 == 0


def test_slot_and_shard_are_inverse() -> None:
    for nodes, drives in ((4, 4), (8, 2), (1, 4), (3, 5), (16, 1), (1, 1)):
        n = nodes * drives
        for turned in range(nodes):
            slots = [slot_of_shard(shard, turned, drives, n) for shard in range(n)]
            assert sorted(slots) == list(range(n))
            assert [shard_of_slot(slot, turned, drives, n) for slot in slots] == list(range(n))


def test_place_combines_set_and_rotation() -> None:
    placement = place_key(CLUSTER, "b", "k", sets=7, nodes_in_set=8, drives_per_node=2)
    assert placement == Placement(
        set_index=set_index_for_key(CLUSTER, "b", "k", 7),
        rotation=compute_rotation(CLUSTER, "b", "k", 8),
        drives_per_node=2,
        n=16,
    )
    assert [placement.shard(placement.slot(shard)) for shard in range(16)] == list(range(16))


def test_keys_spread_evenly_and_set_and_rotation_are_independent() -> None:
    keys = [f"prefix/{i:06d}" for i in range(8000)]
    both = Counter(
        (set_index_for_key(CLUSTER, "b", k, 4), compute_rotation(CLUSTER, "b", k, 4)) for k in keys
    )
    assert len(both) == 16
    assert min(both.values()) > 400
    assert max(both.values()) < 600


def test_the_hash_depends_on_cluster_bucket_and_key() -> None:
    sets = 1 << 32
    places = {
        set_index_for_key(CLUSTER, "a", "b/c", sets),
        set_index_for_key(CLUSTER, "ab", "/c", sets),
        set_index_for_key(CLUSTER, "a", "b/d", sets),
        set_index_for_key(CLUSTER[::-1], "a", "b/c", sets),
        compute_rotation(CLUSTER, "a", "b/c", sets),
    }
    assert len(places) == 5


def test_pools_take_their_share_and_a_change_moves_no_other_keys() -> None:
    keys = [f"key{number}" for number in range(4000)]

    def pools(*weights: int) -> list[int]:
        return [pool_index_for_key(CLUSTER, "b", key, weights) for key in keys]

    assert set(pools(7)) == {0}
    before, after = pools(100, 100), pools(100, 100, 200)
    assert 1800 < Counter(before)[0] < 2200
    assert 1800 < Counter(after)[2] < 2200
    assert all(new in (old, 2) for old, new in zip(before, after, strict=True)), (
        "keys move only to the new pool"
    )
    drained = pools(100, 100, 0)
    assert drained == before, "keys of a drained pool return to their previous pools"
    without_first = pools(0, 100, 200)
    assert 0 not in without_first
    assert set(pools(0, 0, 5)) == {2}


def test_positions_that_do_not_exist() -> None:
    with pytest.raises(GeometryError):
        slot_of_shard(16, 0, 4, 16)
    with pytest.raises(GeometryError):
        shard_of_slot(-1, 0, 4, 16)
    with pytest.raises(GeometryError):
        set_index_for_key(CLUSTER, "a", "b", 0)
    for weights in ((), (0, 0), (3, -1)):
        with pytest.raises(GeometryError):
            pool_index_for_key(CLUSTER, "b", "k", weights)
