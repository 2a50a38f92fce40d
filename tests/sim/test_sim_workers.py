"""Tests that killing worker processes at any moment breaks no guarantee."""

from __future__ import annotations

import pytest

from tests.sim.scenario import Plan, run_seed

pytestmark = pytest.mark.system


@pytest.mark.timeout(300)
def test_repeatedly_killed_workers_cause_no_anomaly() -> None:
    result = run_seed(5, Plan(storm_s=8.0, workers=2, nemeses=("killed workers",)))
    assert not result.anomalies, result.anomalies
    assert result.faults["killed worker"] > 3 and result.operations > 300
