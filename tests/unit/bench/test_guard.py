"""Tests the statistics of the guard overhead benchmark: median, confidence interval and verdict."""

from __future__ import annotations

import random

import pytest

from bench.guard import WORK, Round, RoundPair, compute_overheads, estimate_median


def test_interval_is_that_of_the_sign_test() -> None:
    # Expected ranks are from tables of the binomial distribution.
    for count, low, high in ((6, 1, 6), (12, 3, 10), (20, 6, 15)):
        values = [float(rank) for rank in range(1, count + 1)]
        random.Random(count).shuffle(values)
        found = estimate_median(values)
        assert (found.median, found.low, found.high) == ((count + 1) / 2, low, high)


def test_too_few_pairs_give_no_interval() -> None:
    found = estimate_median([1.0, 1.1, 0.9, 1.0, 1.0])
    assert found.low is None and found.verdict(2) == "too few pairs"


@pytest.mark.parametrize(
    ("values", "verdict"),
    [
        ([0.5, 0.6, 0.4, 0.5, 1.0, 0.2], "met"),
        ([3.0, 4.0, 2.5, 3.5, 3.0, 5.0], "missed"),
        ([-9.0, 1.0, 0.5, 1.5, 1.0, 8.0], "inconclusive"),
    ],
)
def test_verdict_depends_on_the_entire_interval(values: list[float], verdict: str) -> None:
    assert estimate_median(values).verdict(2) == verdict


def test_costs_compare_each_round_with_its_neighbour() -> None:
    """The result is unchanged when the machine becomes three times slower during the run."""

    def work(ms: float) -> dict[str, Round]:
        return {name: Round(request_ms=ms, cpu_ms=2 * ms) for name in WORK}

    pairs = [
        RoundPair(on=work(1.03 * slow), off=work(slow), on_mib=103.0, off_mib=100.0)
        for slow in (1.0, 1.5, 2.0, 2.5, 3.0, 3.0)
    ]
    found = {row.name: row.cost for row in compute_overheads(pairs)}
    assert found.pop("memory of a node").median == 3.0
    assert all(cost.median == pytest.approx(3.0) for cost in found.values())
