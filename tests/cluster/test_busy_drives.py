"""Freezes and throttles all drives of a real cluster under load. Clients must be slowed down, not failed."""

from __future__ import annotations

import msgspec
import pytest

from chaos.cluster import ClusterHarness
from chaos.environments import LabEnvironment
from chaos.lab import find_missing_requirement
from chaos.runner import ScenarioRunner
from chaos.scenario import read_scenario

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

COUNTED_LIMITS = {"failed": 0.0, "offline_nodes": 0.0, "offline_drives": 0.0}


@pytest.mark.full  # in CI: test_sim_saturation
@pytest.mark.parametrize("name", ["all-frozen-5s", "all-throttled"])
def test_no_request_fails_when_all_drives_are_slow(cluster: ClusterHarness, name: str) -> None:
    if not isinstance(cluster.world, LabEnvironment):
        pytest.skip(find_missing_requirement() or "only the laboratory has such drives")
    scenario = msgspec.structs.replace(read_scenario(name), limits=COUNTED_LIMITS)
    result = ScenarioRunner(cluster, name, scenario, print).run()
    assert result.problems == [], result.failures[:5]
    assert result.figures["requests"] >= 100 and len(result.events) == 2
