"""Tests that generated histories of client requests get the results of a plain bucket during background work."""

from __future__ import annotations

from random import Random

import pytest

from node.services.repair.rebuild import scan
from tests.fakes.bucket_histories import KINDS, check_history
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services import background_states as states
from tests.unit.services.object_jobs.cold_cluster import small_and_quick  # noqa: F401

KINDS_IN_CI = {
    states.Moving: ("suspended", "locked"),
    states.MovingOnSharedDrives: (),
    states.MovingWithoutStubs: ("enabled",),
    states.MovingWithoutLayout: (),
    states.Rebuilding: ("enabled",),
    states.RebuildingAndMoving: ("unversioned",),
    states.Cold: ("suspended",),
    states.ColdAndMoving: (),
    states.Upgrading: ("unversioned",),
    states.UpgradingAndMoving: (),
}
CASES = [
    pytest.param(state, kind, seed, marks=[pytest.mark.full] if seed or kind not in in_ci else [])
    for state, in_ci in KINDS_IN_CI.items()
    for kind in KINDS
    for seed in range(4)
]


@pytest.mark.parametrize(("state", "kind", "seed"), CASES)
def test_clients_get_the_results_of_the_reference(
    state: type[states.BackgroundState], kind: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scan, "RANGE_KEYS", 4)  # so that a rebuild has several checkpoints

    async def scenario(world: states.Cluster) -> None:
        await check_history(state(world, Random(f"{state.__name__} {kind} {seed}")), kind, 25, 70)

    simulate_with(state.build_cluster, scenario)
