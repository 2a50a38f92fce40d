"""Checks that a rolled-back drive is detected before it serves, and is not without any one of the rules."""

from __future__ import annotations

import pytest

from tests.model.watermark_model import RULES, Model, explore


@pytest.mark.parametrize("nodes", [2, 3])
def test_the_rules_hold(nodes: int) -> None:
    _, whole, why, steps = explore(Model(nodes=nodes, writes=1, power_offs=2))
    assert whole and not why, "\n".join([why, *steps])


@pytest.mark.full
def test_the_rules_hold_through_more_power_offs() -> None:
    _, whole, why, steps = explore(Model())
    assert whole and not why, "\n".join([why, *steps])


@pytest.mark.parametrize("missing", RULES)
def test_without_the_rule_a_counterexample_is_found(missing: str) -> None:
    *_, why, steps = explore(Model(rules=frozenset(RULES) - {missing}))
    assert why, "nothing found"
    assert len(steps) >= 3
