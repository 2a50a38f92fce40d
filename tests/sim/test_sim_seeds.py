"""Runs random seeds under all faults, and tests reproducibility and the `make sim` command."""

from __future__ import annotations

import os

import pytest

from tests.sim.__main__ import Report, format_log, main, parse_duration, run_budget
from tests.sim.hash_seeds import run_with_hash_seed
from tests.sim.scenario import Plan, Result, run_seed

pytestmark = pytest.mark.system

SHORT = Plan(storm_s=12.0)
BUDGET_S = float(os.environ.get("HOLDFAST_SIM_BUDGET_S", "75"))


@pytest.mark.timeout(900)
def test_random_seeds_find_no_anomaly() -> None:
    """Runs seeds until the budget is spent, and prints the replay command of each one that fails."""
    report = run_budget(BUDGET_S, jobs=1)
    print(f"\n{report}")
    for result in report.bad:
        print(format_log(result))
    assert not report.bad, f"{report}"
    assert report.operations > 0 and report.histories > 0


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_many_random_seeds_find_no_anomaly() -> None:
    report = run_budget(1800.0)
    print(f"\n{report}")
    assert not report.bad, f"{report}"


def trace_under(hash_seed: str, seed: int) -> str:
    return run_with_hash_seed(
        hash_seed,
        "from tests.sim.test_sim_seeds import SHORT\n"
        "from tests.sim.scenario import run_seed\n"
        f"print(run_seed({seed}, SHORT).trace)",
    )


@pytest.mark.timeout(600)
def test_fault_run_is_independent_of_the_hash_seed() -> None:
    first = trace_under("1", 11)
    assert first and trace_under("2", 11) == first


def test_failing_seed_is_reported_with_log_and_replay_command() -> None:
    result = Result(seed=7, anomalies=["key01: no order explains"], log=["1.0 node1 power off"])
    report = Report(real_s=1.0)
    report.add(result)
    assert "make sim SEED=7" in str(report)
    assert "power off" in format_log(result) and "no order explains" in format_log(result)


def test_budgets_have_units() -> None:
    assert [parse_duration(text) for text in ("90", "60s", "10m", "8h")] == [90, 60, 600, 28800]


def test_one_seed_can_be_run_by_its_number(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.sim.__main__.run_seed", lambda seed: run_seed(seed, SHORT))
    status = main(["--seed", "12"])
    shown = capsys.readouterr().out
    assert status == 0, shown
    assert "node serving" in shown and "histories        10 checked" in shown
