"""Checks that small erasure sets stay safe and recover after losing drives, and do not without any one rule."""

from __future__ import annotations

import pytest

from tests.model.lost_votes_model import OLDER, RIVALS, STUCK, UNREADABLE, Model, Rules

FULL = pytest.mark.full
COUNTEREXAMPLES = {
    "survivors_decide": (2, 1, False, STUCK),
    "fences_first": (3, 2, False, OLDER),
    "waits_for_replacement": (2, 1, False, OLDER),
    "keeps_readable": (2, 1, False, OLDER),
    "discards_unreadable": (3, 2, False, UNREADABLE),
    "respects_rivals": (3, 2, False, RIVALS),
    "half_commits": (2, 1, True, STUCK),
    "half_on_one_node": (2, 1, False, OLDER),
}


@pytest.mark.parametrize("one_node", [True, False])
@pytest.mark.parametrize(
    "kinds",
    ["put delete", pytest.param("put put", marks=FULL), pytest.param("delete put", marks=FULL)],
)
@pytest.mark.parametrize(
    ("n", "k"),
    [(1, 1), (2, 1), (3, 2), pytest.param(4, 2, marks=FULL), pytest.param(4, 3, marks=FULL)],
)
def test_the_rules_hold(n: int, k: int, kinds: str, one_node: bool) -> None:
    states, violation, steps = Model(n, k, tuple(kinds.split()), one_node).explore()
    assert not violation, "\n".join([violation, *steps])
    assert states > 10**n


def test_the_rules_hold_for_four_drives_on_one_node() -> None:
    assert not Model(4, 2, ("put", "delete"), one_node=True).explore()[1]


@pytest.mark.parametrize("rule", Rules._fields)
def test_without_the_rule_a_counterexample_is_found(rule: str) -> None:
    n, k, one_node, expected = COUNTEREXAMPLES[rule]
    model = Model(n, k, ("put", "delete"), one_node, Rules(**{rule: False}))
    assert model.explore()[1] == expected
