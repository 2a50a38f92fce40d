"""Tests the figures and verdicts of the benchmark on busy drives."""

from __future__ import annotations

from bench.busy_load import MIB, Outcome
from bench.busy_report import Figures, evaluate_targets, summarize_outcomes


def outcome(operation: str, seconds: float, size: int = 0, error: str = "") -> Outcome:
    return Outcome(
        operation=operation,
        finished_at=seconds,
        seconds=seconds,
        size=size,
        error=error,
        message="why",
    )


def summarize(*outcomes: Outcome) -> Figures:
    health = {"drives_not_online": {}, "nodes_offline": []}
    return summarize_outcomes(list(outcomes), 2.0, {"PUT"}) | {
        "verify_errors": {},
        "health": health,
    }


def test_only_acknowledged_uploads_count_as_throughput() -> None:
    figures = summarize(
        outcome("PUT", 1.0, 6 * MIB),
        outcome("PUT", 1.9, 6 * MIB, "503 SlowDown"),
        outcome("GET", 0.2, MIB),
    )
    assert (figures["mib_s"], figures["uploaded_bytes"]) == (3, 6 * MIB)
    assert figures["errors"] == {"PUT 503 SlowDown": {"count": 1, "sample": "why"}}
    assert (figures["longest_s"], figures["get"]["max_ms"]) == (1.9, 200)


def test_each_target_can_be_met_missed_or_not_measured() -> None:
    def verdicts(own: Figures, *minio: Figures) -> list[bool | None]:
        return [met for _, met in evaluate_targets([own], list(minio), saturated=True)]

    good = summarize(outcome("PUT", 1, 2 * MIB), outcome("GET", 1), outcome("GET", 1))
    bad = summarize(outcome("PUT", 1, MIB), outcome("GET", 1, error="503"))
    bad["verify_errors"] = {"GET WrongData": {"count": 1}}
    bad["health"]["nodes_offline"] = ["node2"]
    assert verdicts(good, bad) == [True] * 5
    assert verdicts(bad, good) == [False] * 5
    assert verdicts(good)[-1] is None
