"""Runs fixed seeds under all faults, and tests reproducibility and `make sim`, which explores new seeds."""

from __future__ import annotations

import pytest

from tests.sim.__main__ import Report, format_log, main, parse_duration, run_budget
from tests.sim.hash_seeds import run_with_hash_seed
from tests.sim.scenario import Plan, Result, run_seed

pytestmark = pytest.mark.system

# Seed 2 saturates the cluster, and the replayed seed has workers. The regression seed has neither.
SEEDS = [2, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(3, 28))]
REPLAYED = [
    pytest.param(Plan(storm_s=12.0, clients=6, workers=2), id="workers"),
    pytest.param(Plan(storm_s=12.0), id="one process", marks=pytest.mark.full),
]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_seed_finds_no_anomaly(seed: int) -> None:
    report = run_budget(0.0, first=seed, jobs=1)
    for result in report.bad:
        print(format_log(result))
    assert not report.bad, f"{report}"
    assert report.seeds == [seed] and report.operations > 0 and report.histories > 0


def test_failing_seed_is_reported_with_log_and_replay_command() -> None:
    result = Result(seed=7, anomalies=["key01: no order explains"], log=["1.0 node1 power off"])
    report = Report(real_s=1.0)
    report.add(result)
    assert "make sim SEED=7" in str(report)
    assert "power off" in format_log(result) and "no order explains" in format_log(result)


def test_budgets_have_units() -> None:
    assert [parse_duration(text) for text in ("90", "60s", "10m", "8h")] == [90, 60, 600, 28800]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("plan", REPLAYED)
def test_seed_is_replayed_by_its_number_with_any_hash_seed(
    plan: Plan, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.sim.__main__.run_seed", lambda seed: run_seed(seed, plan))
    status = main(["--seed", "11"])
    shown = capsys.readouterr().out
    assert status == 0, shown
    assert "node serving" in shown and "histories        10 checked" in shown
    trace = run_with_hash_seed(
        "1", f"from tests.sim.scenario import Plan, run_seed; print(run_seed(11, {plan!r}).trace)"
    )
    assert f"seed 11: trace {trace}\n" in shown
