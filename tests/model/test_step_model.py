"""Checks that consecutive steps lose no write and no bucket fence in the model, and do without any one rule."""

import pytest

from tests.model.step_model import FENCE_RULES, KEY_RULES, find_lost_write, find_missing_fence


@pytest.mark.parametrize("steps", [2, pytest.param(3, marks=pytest.mark.full)])
def test_every_layout_reads_the_last_write_or_is_refused(steps: int) -> None:
    assert find_lost_write(steps) is None


def test_a_new_set_has_every_fence() -> None:
    assert find_missing_fence() is None


@pytest.mark.parametrize("rule", KEY_RULES | FENCE_RULES)
def test_without_the_rule_a_counterexample_is_found(rule: str) -> None:
    assert find_lost_write(2, rule) if rule in KEY_RULES else find_missing_fence(rule)
