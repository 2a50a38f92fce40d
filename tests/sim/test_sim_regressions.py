"""Runs the seeds that once found a bug."""

import pytest

from tests.sim.scenario import Plan, run_seed

REGRESSIONS = {
    "repair took a shard file that was only staged for present": (1, Plan(storm_s=15.0)),
}


@pytest.mark.system
@pytest.mark.timeout(300)
@pytest.mark.parametrize("bug", REGRESSIONS)
def test_regression_seed_finds_no_anomaly(bug: str) -> None:
    assert run_seed(*REGRESSIONS[bug]).anomalies == []
