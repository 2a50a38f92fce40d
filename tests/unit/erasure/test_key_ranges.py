"""Tables of key ranges reproduce the placement by weights, and move exactly the share that is asked for."""

import random
from collections import Counter

import pytest

from erasure.key_ranges import (
    POINTS,
    KeyPoints,
    find_owner,
    measure_moves,
    measure_shares,
    transfer_share,
)
from erasure.placement import pool_index_for_key, set_index_for_key

CLUSTER = bytes(range(16))


@pytest.mark.parametrize(
    ("weights", "sets"), [((1,), (1,)), ((1,), (7,)), ((0, 5, 900, 0, 333), (2, 1, 3, 1, 24))]
)
def test_points_are_uniform_and_keep_every_key_in_its_original_set(weights, sets):
    points, quarters = KeyPoints(CLUSTER, weights, sets), Counter()
    for key in map(str, range(4000)):
        pool, point = pool_index_for_key(CLUSTER, "b", key, weights), points.point_of("b", key)
        expected = sum(sets[:pool]) + set_index_for_key(CLUSTER, "b", key, sets[pool])
        assert find_owner(points.original_ranges, point) == expected
        quarters[point * 4 // POINTS] += 1
    assert list(quarters.values()) == pytest.approx([1000] * 4, rel=0.1)


def test_points_never_change():
    points = KeyPoints(CLUSTER, (3, 5), (1, 2))
    assert [points.point_of("photos", key) for key in ("a", "b/c", "ü")] == [
        884700627894,
        946533854829,
        755431294097,
    ]


def test_a_transfer_moves_only_its_share():
    rng, unit = random.Random(1), POINTS // 64
    ranges, owners = ((0, 0),), [0] * 64
    for _ in range(300):
        source = rng.choice(owners)
        target, count = (source + rng.randint(1, 5)) % 6, rng.randint(1, owners.count(source))
        before, ranges = ranges, transfer_share(ranges, source, target, count * unit)
        for at in [at for at, owner in enumerate(owners) if owner == source][-count:]:
            owners[at] = target
        for offset in (0, unit - 1):
            assert [find_owner(ranges, at * unit + offset) for at in range(64)] == owners
        assert measure_moves(before, ranges) == {(source, target): count * unit}
        assert measure_shares(ranges) == {index: n * unit for index, n in Counter(owners).items()}
        assert len(ranges) <= len(before) + 1


def test_a_set_cannot_give_more_than_it_owns():
    with pytest.raises(ValueError, match="lacks 1 of"):
        transfer_share(((0, 0), (5, 1)), 0, 1, 6)
