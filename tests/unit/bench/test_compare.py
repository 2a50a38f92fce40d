"""Checks the calculations of the comparison with other systems."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from bench.cluster import ClusterFailed
from bench.compare import rounds
from bench.compare.cases import Case
from bench.compare.cli_transfers import ComparingFile
from bench.compare.meter import Usage
from bench.compare.projection import compute_limits, compute_share
from bench.compare.report import format_comparison, format_regressions, judge_case, judge_rate
from bench.compare.rounds import Results, Runner, format_spread
from bench.compare.systems import HOLDFAST, RELEASE, Holdfast
from bench.http_engine import MIB, DistinctBodies
from bench.rounds import interleave

NODE = {"node": [0.05, 0.0], "worker": [0.35, 0.2], "drive": [0.1] * 4}
CASE = Case(name="put", target=0.5, below=("Garage",))


def build_results(**cpu_ms: list[float | None]) -> Results:
    """None stands for a round with an error."""
    return Results(
        [
            {
                "case": "put",
                "system": system,
                "round": number,
                "cpu_ms": ms,
                "errors": int(ms is None),
            }
            for system, values in cpu_ms.items()
            for number, ms in enumerate(values)
        ]
    )


def test_more_drives_raise_only_the_limit_of_the_drive_processes() -> None:
    limits = {"total CPU": 32_000, "main process": 20_000, "workers": 32_000 / 0.55}
    for drives, limit in ((4, 10_000), (16, 40_000)):
        assert compute_limits([NODE] * 4, 32, drives) == pytest.approx(
            limits | {"drive processes": limit}
        )
    assert compute_share([NODE] * 4, "node") == pytest.approx(5)


def test_the_busiest_process_sets_the_limit() -> None:
    limits = compute_limits([NODE, NODE | {"node": [0.5], "drive": [0.4, 0, 0, 0]}], 32, 4)
    assert (limits["main process"], limits["drive processes"]) == pytest.approx((2000, 2500))


def test_idle_cost_is_subtracted_in_proportion_to_time() -> None:
    used = Usage(12, {1: 6.0, 2: 0.5}).since(Usage(10, {1: 5.0}))
    assert used.without(Usage(5, {1: 0.5})).cpu_s == pytest.approx({1: 0.8, 2: 0.5})


def test_a_process_that_exits_invalidates_the_measurement() -> None:
    with pytest.raises(ClusterFailed):
        Usage(2, {}).since(Usage(1, {1: 5.0}))


def test_ratios_pair_the_rounds_without_errors() -> None:
    results = build_results(Holdfast=[1, 2, 3], MinIO=[10, None, 6])
    assert format_spread(results.list_ratios("put", "Holdfast", "MinIO")) == "0.3 (0.1 to 0.5)"
    assert judge_case(results, CASE, "Holdfast") == "0.5: met; below Garage: not measured"


def test_a_higher_cost_or_an_error_misses_the_target() -> None:
    results = build_results(Holdfast=[6], Failing=[1, None], MinIO=[10, 10], Garage=[7])
    assert judge_case(results, CASE, "Holdfast") == "0.5: missed; below Garage: met"
    assert judge_case(results, CASE, "Failing").count("missed (errors)") == 2


def test_throughput_must_reach_its_target() -> None:
    results = build_results(Fast=[1], Slow=[2], MinIO=[1])
    for row in results.rows:
        row["rate"] = 1 / row["cpu_ms"]
    verdicts = [judge_rate(results, Case(name="put", rate_target=0.8), n) for n in ("Fast", "Slow")]
    assert verdicts == ["0.8: met", "0.8: missed"]


@pytest.mark.parametrize(
    ("cpu_ms", "named"),
    [
        ([11, 12, 11, 9, 11], "put 1.1 (0.9 to 1.2)"),
        ([10.4] * 5, "no case"),  # within the noise
        ([13, 9, 13, 9, 13], "no case"),  # the rounds disagree
    ],
)
def test_a_case_is_slower_than_the_release_only_beyond_the_noise(cpu_ms: list, named: str) -> None:
    results = build_results(**{HOLDFAST: cpu_ms, RELEASE: [10] * 5})
    assert format_regressions(results, [Case(name="put", connections=1)]).endswith(
        f": {named}.\n\n"
    )


def test_side_by_side_repeats_a_slower_case_and_survives_a_failed_start(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def start_cluster(system, *_args, tls, **_options):
        if system.name == "Broken":
            raise ClusterFailed("no start")
        return contextlib.nullcontext((system.name, tls))

    class FakeMeter:
        def __init__(self, cluster, **_options):
            self.system, self.tls = cluster

        def measure(self, case, _seconds):
            assert case.tls == self.tls
            cpu_ms = 2 if self.tls and self.system == HOLDFAST else 1
            return {"cpu_ms": cpu_ms, "foreign_percent": 0, "errors": 0}

        def close(self):
            pass

    monkeypatch.setattr(rounds, "start_cluster", start_cluster)
    monkeypatch.setattr(rounds, "Meter", FakeMeter)
    names = [HOLDFAST, RELEASE, "Broken"]
    cases = [Case(name=n, title="GET", connections=1, tls=n == "tls") for n in ("tls", "plain")]
    plan = [(Holdfast(name=name), cases) for name in names]
    Runner(folder=tmp_path).run_side_by_side(results := Results(), plan, 3)
    counts = [len(results.select(case.name, name)) for case in cases for name in names]
    assert counts == [6, 6, 3, 3, 3, 3] and results.count_errors("plain", "Broken") == 3
    report = format_comparison(results, names, cases)
    assert "| tls | GET | 1 | 2 (2 to 2) | 1 (1 to 1) |  | 2 (2 to 2) |" in report
    assert "): tls 2 (2 to 2)." in report


def test_each_system_goes_first_in_turn() -> None:
    turns = " ".join(f"{number}{system}" for number, system in interleave("abc", 4))
    assert turns == "0a 0b 0c 1b 1c 1a 2c 2a 2b 3a 3b 3c"


def test_objects_share_no_block_and_a_misplaced_range_is_detected() -> None:
    bodies = DistinctBodies(2 * MIB)
    blocks = [bytes(bodies.view(key)[at : at + MIB]) for key in range(3) for at in (0, MIB)]
    assert len(set(blocks)) == 6
    file = ComparingFile(bodies, 0)
    for position in (MIB, 0):
        file.seek(position)
        file.write(blocks[1])
    assert file.correct_bytes == MIB
