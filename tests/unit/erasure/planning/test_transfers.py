"""Transfers lead to the planned sets, in whatever pieces they are made."""

import random
from collections import Counter
from dataclasses import replace
from itertools import pairwise

import pytest

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from erasure.planning.transfers import list_transfers, measure_movement


def draw_plan(rng):
    shapes = sorted(
        {(tuple(sorted(rng.sample("abcdef", 4))), rng.choice((1, 2, 2))) for _ in range(8)}
    )
    cuts = [0, *sorted(rng.sample(range(1, POINTS), len(shapes) - 1)), POINTS]
    return tuple(
        PlannedSet(drives=drives, parity=parity, share=end - start)
        for (drives, parity), (start, end) in zip(shapes, pairwise(cuts), strict=True)
    )


def name_transfers(current, planned):
    transfers = list_transfers(current, planned)
    return Counter({(current[t.source].shape, planned[t.target].shape): t.share for t in transfers})


def test_after_any_part_of_the_transfers_the_rest_remains():
    for rng in map(random.Random, range(30)):
        current, planned = draw_plan(rng), draw_plan(rng)
        sets = {each.shape: each for each in (*current, *planned)}
        shares = Counter({each.shape: each.share for each in current})
        left = name_transfers(current, planned)
        assert {source for source, _ in left}.isdisjoint(target for _, target in left)
        while left:
            (source, target), share = rng.choice(list(left.items()))
            share = rng.choice((share, rng.randint(1, share)))
            left -= {(source, target): share}
            shares += {source: -share, target: share}
            current = tuple(replace(sets[shape], share=size) for shape, size in shares.items())
            assert name_transfers(current, planned) == left
        assert set(current) == set(planned)


@pytest.mark.parametrize(("parity", "written"), [(2, 1 / 2), (1, 4 / 3)])
def test_keys_go_where_most_shards_can_stay_unless_the_code_changes(parity, written):
    def halves(parity, *sets):
        return tuple(PlannedSet(drives=tuple(s), parity=parity, share=POINTS // 2) for s in sets)

    current, planned = halves(2, "abcd", "efgh"), halves(parity, "efga", "bcdx")
    assert measure_movement(current, planned) == pytest.approx(written)
