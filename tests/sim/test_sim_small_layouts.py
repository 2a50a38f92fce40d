"""Runs seeds on the layouts of small installations: random faults, and then the loss of drives under load."""

from __future__ import annotations

from dataclasses import replace
from unittest import mock

import pytest

from tests.sim.scenario import plan_small_layout, run_seed
from tests.small_layouts import SMALL_LAYOUTS, Layout

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

# Each layout begins with another seed.
CASES = [
    pytest.param(layout, seed, marks=() if seed == sampled else pytest.mark.full)
    for sampled, layout in enumerate(SMALL_LAYOUTS, 2)
    for seed in range(1, 13)
]


@pytest.mark.ci_cases("1x1-2", "1x2-3", "3x1-8")
@pytest.mark.parametrize(("layout", "seed"), CASES, ids=str)
def test_small_layout_ends_healthy_and_writable(layout: Layout, seed: int) -> None:
    result = run_seed(seed, plan_small_layout(seed, layout))
    assert not result.anomalies, f"replay: python -m tests.sim --layout {layout} --seed {seed}"
    assert result.faults["lost drive"] == layout.parity and result.operations > result.failed


@pytest.mark.ci_cases("1x2")
@pytest.mark.parametrize("layout", [Layout(1, 2), Layout(2, 1)], ids=str)
def test_without_the_rules_for_lost_votes_a_mirror_does_not_recover(layout: Layout) -> None:
    plan = replace(plan_small_layout(1, layout), nemeses=(), storm_s=1, calm_s=40)
    with (
        mock.patch("node.cluster.quorum.lost_votes.is_held_by_remaining_half", return_value=False),
        mock.patch(
            "node.services.repair.key_repair.decide_without_replaced_drives", return_value=False
        ),
    ):
        assert "rebuilding" in "".join(run_seed(1, plan).anomalies)
