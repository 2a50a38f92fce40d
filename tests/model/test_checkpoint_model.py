"""Checks that a resumed rebuild skips no key in the model, and skips one without any one of its rules."""

from __future__ import annotations

import pytest

from tests.model.checkpoint_model import Rules, find_violation


@pytest.mark.parametrize(("drives", "losses"), [(1, 1), (2, 0)])
def test_no_key_is_skipped(drives: int, losses: int) -> None:
    states, trace = find_violation(Rules(), drives=drives, losses=losses)
    assert trace is None
    assert states > 1000


@pytest.mark.parametrize("rule", Rules._fields)
def test_without_the_rule_a_key_is_skipped(rule: str) -> None:
    drives = 2 if rule == "starts_at_lowest_cursor" else 1
    _, trace = find_violation(Rules(**{rule: False}), drives=drives, losses=2 - drives)
    assert trace is not None and len(trace) >= 4
