"""Checks that a lock stays exclusive while its servers change, and does not without any one rule."""

from __future__ import annotations

import pytest

from tests.model.voters_model import Model, Rules

SMALL = [("a", "ab", "abc"), ("a", "ab", "b"), ("abc", "ab", "a"), ("ab", "abc", "bc")]
LARGE = [("abc", "abcd", "bcd"), ("abcd", "abc", "ab"), ("abc", "abcd", "abcde")]


@pytest.mark.parametrize(
    "voters", [*SMALL, *(pytest.param(each, marks=pytest.mark.full) for each in LARGE)], ids=str
)
def test_the_rules_hold(voters: tuple[str, str, str]) -> None:
    states, violation = Model(voters, Rules()).find_violation()
    assert not violation, "\n".join(violation)
    assert states > 100


@pytest.mark.parametrize("rule", Rules._fields)
def test_without_the_rule_two_clients_hold_the_lock(rule: str) -> None:
    assert Model(("a", "ab", "b"), Rules(**{rule: False})).find_violation()[1]
