"""Nodes whose clients two workers serve: whichever dies, at whatever moment, no promise is broken."""

from __future__ import annotations

import pytest

from tests.sim.scenario import Plan, run_seed


@pytest.mark.timeout(300)
def test_workers_that_are_killed_again_and_again_break_no_promise() -> None:
    result = run_seed(5, Plan(storm_s=8.0, workers=2, nemeses=("killed workers",)))
    assert not result.anomalies, result.anomalies
    assert result.faults["killed worker"] > 3 and result.operations > 300
