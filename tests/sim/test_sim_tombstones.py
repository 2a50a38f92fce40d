"""Runs the real tombstone collector beside clients and network faults, with its waiting times shortened."""

from __future__ import annotations

from dataclasses import replace

import pytest

from node.base.limits import DRIVE_RECALL_S
from node.runtime.observe.metrics.repair import RepairMetrics
from tests.sim.scenario import Plan, run_seed

pytestmark = pytest.mark.system

GRACE_S = DRIVE_RECALL_S + 1  # the shortest that outlasts every commit in flight
PLAN = Plan(
    storm_s=120.0,
    clients=3,
    keys=60,
    pace_s=0.6,
    large=0.0,
    mix=(("get", 25), ("put", 20), ("create", 15), ("delete", 35), ("list", 5)),
    nemeses=("locks released", "broken connections", "clogged"),
)


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("seed", "drives"),
    [(1, 1), *(pytest.param(seed, 4, marks=pytest.mark.full) for seed in range(1, 8))],
)
def test_histories_stay_linearizable_while_tombstones_are_collected(
    seed: int, drives: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    collector = "node.services.repair.tombstones.collector"
    monkeypatch.setattr("node.storage_engine.catalog.tombstone_ops.COLLECT_GRACE_S", GRACE_S)
    monkeypatch.setattr(f"{collector}.COLLECT_GRACE_S", GRACE_S)
    for name in ("COLLECT_AFTER_S", "MIN_PASS_INTERVAL_S", "COLLECT_MAX_DEFER_S"):
        monkeypatch.setattr(f"{collector}.{name}", 0.0)
    monkeypatch.setattr(
        "node.services.repair.tombstones.passes.COLLECT_PAGE", 1
    )  # many ranges, on all nodes
    collected: list[int] = []
    monkeypatch.setattr(
        RepairMetrics, "count_collected_tombstones", lambda _, n: collected.append(n)
    )
    assert run_seed(seed, replace(PLAN, drives=drives)).anomalies == []
    assert sum(collected) >= 10
