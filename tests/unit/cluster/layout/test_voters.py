"""Tests the order in which voters change, for all cases with four nodes."""

from __future__ import annotations

from itertools import combinations, product

from node.cluster.layout.voters import choose_next_voters

GROUPS = [group for size in range(5) for group in combinations("abcd", size)]


def test_steps_are_single_keep_a_ready_majority_and_reach_the_wanted_voters() -> None:
    for voters, wanted, ready in product(GROUPS[1:], GROUPS, map(set, GROUPS)):
        if 2 * len(ready.intersection(voters)) <= len(voters):
            continue  # nothing can be agreed
        while (step := choose_next_voters(voters, wanted, ready)) != voters:
            (changed,) = set(step) ^ set(voters)
            assert (changed in step) == (changed in wanted)
            assert changed in voters or changed in ready
            assert 2 * len(ready.intersection(step)) > len(step)
            assert changed in (set(voters) - ready - set(wanted) or {changed}), "offline ones first"
            voters = step
        assert ready.intersection(wanted) <= set(voters)
        if wanted and ready.issuperset(wanted):
            assert set(voters) == set(wanted)
