"""Checks that key relocation is linearizable in the model, and is not without any one of its rules."""

from __future__ import annotations

import pytest

from tests.model.move_model import RULES, check

# Enough states for every counterexample.
FOUND_WITHIN = 40_000


def test_relocation_is_linearizable() -> None:
    states, run, trace = check(limit=1_500)
    assert trace is None, "\n".join([run, *(trace or ())])
    assert states > 5_000


@pytest.mark.parametrize("rule", RULES)
def test_without_the_rule_a_counterexample_is_found(rule: str) -> None:
    _, _, trace = check(rule, limit=FOUND_WITHIN)
    assert trace is not None and len(trace) >= 5, RULES[rule]


@pytest.mark.full
@pytest.mark.timeout(900)
def test_relocation_is_linearizable_in_the_complete_search() -> None:
    _, run, trace = check()
    assert trace is None, "\n".join([run, *(trace or ())])
