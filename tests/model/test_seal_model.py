"""Checks that a sealed set stops old coordinators in the model, and does not without any one rule."""

import pytest

from tests.model.seal_model import RULES, find_counterexample


@pytest.mark.parametrize("drives", [2, 3, 4, pytest.param(5, marks=pytest.mark.full)])
def test_no_old_request_succeeds_after_the_proof(drives: int) -> None:
    assert find_counterexample(drives) is None


@pytest.mark.parametrize("rule", RULES)
def test_without_the_rule_a_counterexample_is_found(rule: str) -> None:
    assert any(find_counterexample(drives, rule) for drives in (2, 3)), RULES[rule]
