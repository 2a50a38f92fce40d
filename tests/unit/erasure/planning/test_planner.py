"""The planner's guarantees, on seeded random clusters and on known cases."""

import functools
import random
from dataclasses import replace

import pytest

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS
from erasure.planning.capacity import compute_capacity_bound
from erasure.planning.model import Limits, PlannedSet
from erasure.planning.planner import plan_sets
from tests.unit.erasure.planning.reference import (
    TB,
    count_loads,
    find_capacity,
    make_drives,
    run_chain,
    run_planner,
)


@functools.cache
def run_chains(kind="small", chains=5, changes=4):
    return [each for seed in range(chains) for each in run_chain(kind, seed, changes)]


def plan(nodes, k, m, per_node, before=()):
    limits = Limits(per_node=per_node, per_site=k + m)
    return run_planner(make_drives(nodes), Geometry(k=k, n=k + m), limits, before)


@pytest.mark.system
@pytest.mark.parametrize(
    "sample",
    [
        (),
        ("sites", 2, 3),
        pytest.param(("small", 40, 3), marks=pytest.mark.full),
        pytest.param(("small", 3, 50), marks=pytest.mark.full),
        pytest.param(("sites", 10, 10), marks=pytest.mark.full),
        pytest.param(("medium", 4, 10), marks=pytest.mark.full),
    ],
    ids=str,
)
def test_chains_of_changes_use_the_capacity_and_move_little(sample):
    outcomes = run_chains(*sample)
    for each in outcomes:
        assert compute_capacity_bound(*each[:3]) == pytest.approx(each.bound)
        assert 0.9 <= each.capacity / each.bound <= 1 + 1e-9
        assert plan_sets(*each[:3], each.plan) == each.plan
        # If each set can omit only a few drives, 90 % may need more slots.
        assert each.average_slots <= 6 or len(each.drives) <= 1.5 * each.code.n
        if each.before and count_loads(each.before).keys() <= {d.id for d in each.drives}:
            former = find_capacity(each.drives, each.code, count_loads(each.before))
            assert each.capacity >= former - 1
    changes = [each for each in outcomes if each.before]
    assert sum(each.movement <= 2 for each in changes) >= 0.95 * len(changes)


def test_slightly_different_sizes_rarely_change_the_sets():
    rng, changed = random.Random(1), 0
    for each in run_chains()[::3]:
        drives = [
            replace(d, capacity_bytes=int(d.capacity_bytes * (1 - rng.random() / 1000)))
            for d in each.drives
        ]
        assert plan_sets(drives, each.code, each.limits, each.plan) == each.plan
        changed += plan_sets(drives, each.code, each.limits, each.before) != each.plan
    assert changed <= 1


def test_names_and_their_hashes_do_not_change_the_plan():
    def rename(name):
        return str(1000 - int(name))

    def rename_all(sets):
        return tuple(replace(each, drives=tuple(map(rename, each.drives))) for each in sets)

    for each in run_chains()[1::5]:
        drives = [replace(d, id=rename(d.id), node=rename(d.node)) for d in each.drives]
        renamed = plan_sets(drives, each.code, each.limits, rename_all(each.before))
        assert renamed == rename_all(each.plan)


MIXED = [[4, 8, 12], [16, 4, 4], [12, 12]]


@pytest.mark.parametrize(
    ("before", "after", "shape", "sets", "usable_tb", "moved"),
    [
        ([[4, 4, 8, 8]], [[4, 4, 8, 8, 16]], (2, 1, 3), 3, 24, 0.334),
        ([[8]] * 4, [[8]] * 5, (2, 2, 1), 5, 20, 0.201),
        ([*MIXED, [8, 8]], [*MIXED, [8, 8, 20]], (4, 2, 2), 7, 69.3, 0.26),
        ([[16] * 4] * 4, [[16] * 4] * 5, (8, 8, 4), 5, 160, 0.201),
        ([[16] * 4] * 4, [[16] * 4] * 3 + [[16] * 5], (8, 8, 4), 1, 128, 0),
        ([[16] * 4] * 6, [[16] * 4] * 5, (8, 4, 3), 5, 213.3, 0.234),
        pytest.param(
            [[16] * 24] * 16, [[16] * 24] * 17, (12, 4, 1), 51, 4750, 0.118, marks=pytest.mark.full
        ),
    ],
)
def test_typical_changes(before, after, shape, sets, usable_tb, moved):
    outcome = plan(after, *shape, plan(before, *shape).plan)
    assert len(outcome.plan) <= sets
    assert outcome.capacity >= usable_tb * TB * (1 - 1e-9)
    assert outcome.moved <= moved


@pytest.mark.parametrize(
    ("nodes", "drives", "shape"),
    [
        (1, 1, (1, 0, 1)),
        (1, 60, (8, 7, 15)),
        (6, 4, (4, 2, 2)),
        (7, 4, (2, 2, 1)),
        (5, 12, (8, 4, 3)),
    ],
)
def test_equal_drives_that_form_whole_sets_get_one_slot_each(nodes, drives, shape):
    outcome = plan([[8] * drives] * nodes, *shape)
    assert outcome.average_slots == 1
    assert outcome.capacity == pytest.approx(outcome.bound)


def test_one_drive_added_to_a_hundred_is_used():
    before = plan([[8] * 10] * 10, 8, 2, 2)
    after = plan([[8] * 10] * 9 + [[8] * 11], 8, 2, 2, before.plan)
    assert count_loads(after.plan)["9/10"] >= 0.04
    assert after.capacity >= before.capacity
    assert after.movement <= 2


def test_another_code_or_tighter_limits_replace_the_sets():
    single = (PlannedSet(drives=("0/0",), parity=0, share=POINTS),)
    mirror = plan([[8, 8]], 1, 1, 2, single)
    assert mirror.capacity == 8 * TB
    assert plan([[8, 8], [8]], 1, 1, 1, mirror.plan).moved == 0.5


@pytest.mark.system
@pytest.mark.parametrize(
    ("sizes", "usable_tb"), [([20, 20, 1e-9, 0], 20), ([20, 1e-9], 1e-9), ([100] + [1] * 20, 16)]
)
def test_extreme_sizes_give_neither_tiny_shares_nor_too_many_slots(sizes, usable_tb):
    assert plan([sizes], 1, 1, 2).capacity >= usable_tb * TB * 0.999


def test_drives_that_cannot_hold_the_code_are_refused():
    with pytest.raises(ValueError, match="cannot hold"):
        plan([[8] * 4, [8]], 2, 2, 2)
