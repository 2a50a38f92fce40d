"""Checks that reusing shard files loses none in the model, and does without any one rule."""

import pytest

from tests.model.link_model import RULES, find_counterexample


def test_no_shard_is_lost() -> None:
    assert find_counterexample() is None


@pytest.mark.parametrize("rule", RULES)
def test_without_the_rule_a_counterexample_is_found(rule: str) -> None:
    assert find_counterexample(rule), RULES[rule]
