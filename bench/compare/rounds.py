"""Runs systems in turn, and summarizes their figures over the rounds.

Only one cluster exists at a time. Idle clusters would take CPU time from the measured one, and paused ones would
declare their peers offline and start repairs when they resume.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.cluster import ClusterFailed
from bench.compare.cases import Case
from bench.compare.cluster import FOUR_NODES, Layout, System, start_cluster
from bench.compare.meter import Meter
from bench.rounds import Figures


def format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def format_spread(values: Sequence[float]) -> str:
    """Returns the median, and the range if there are several values."""
    if not values:
        return ""
    low, median, high = map(format_number, (min(values), statistics.median(values), max(values)))
    return f"{median} ({low} to {high})" if len(values) > 1 else median


@dataclass(slots=True)
class Results:
    """One row of figures for each case, system and round."""

    rows: list[Figures] = field(default_factory=list)

    def select(self, case: str, system: str) -> list[Figures]:
        return [row for row in self.rows if (row["case"], row["system"]) == (case, system)]

    def list_values(self, case: str, system: str, figure: str) -> list[float]:
        """Omits rounds with errors, whose CPU time includes work for requests that do not count."""
        return [row[figure] for row in self.select(case, system) if not row["errors"]]

    def list_ratios(
        self, case: str, system: str, other: str, figure: str = "cpu_ms"
    ) -> list[float]:
        """Returns the ratio of CPU times within each round, which cancels slow changes in the machine's speed."""
        own, others = (
            {row["round"]: row[figure] for row in self.select(case, name) if not row["errors"]}
            for name in (system, other)
        )
        return [own[number] / others[number] for number in own if number in others]

    def count_errors(self, case: str, system: str) -> int:
        return sum(row["errors"] for row in self.select(case, system))


@dataclass(frozen=True, slots=True, kw_only=True)
class Runner:
    folder: Path
    seconds: float
    keep: bool
    layout: Layout = FOUR_NODES
    started_at: float = field(default_factory=time.monotonic)

    def run_turn(
        self,
        results: Results,
        system: System,
        cases: Sequence[Case],
        round_number: int,
        idle_s: float,
    ) -> None:
        """Measures the cases on a new cluster. A failure is recorded, so that the rest of the run is not lost."""
        remaining = list(cases)

        def record(figures: Figures) -> None:
            case = remaining.pop(0)
            results.rows.append(
                {"case": case.name, "system": system.name, "round": round_number, **figures}
            )
            shown = ("idle_percent", "cpu_ms", "deferred_cpu_ms", "rate", "max_ms", "errors")
            text = " ".join(
                f"{name}={format_number(figures[name])}" for name in shown if figures.get(name)
            )
            elapsed_s = time.monotonic() - self.started_at
            print(
                f"{elapsed_s:4.0f} s  {self.layout}, round {round_number + 1}, {system.name}, {case.name}: {text}",
                file=sys.stderr,
            )

        for _ in range(system.start_attempts):
            try:
                with start_cluster(system, self.layout, self.folder, keep=self.keep) as cluster:
                    meter = Meter(cluster, idle_s)
                    while remaining:
                        try:
                            record(meter.measure(remaining[0], self.seconds))
                        except ClusterFailed as error:
                            record({"errors": 1, "error_sample": str(error)})
                return
            except (ClusterFailed, OSError, subprocess.TimeoutExpired) as error:
                print(f"{system.name} failed: {error}", file=sys.stderr)
        while remaining:
            record({"errors": 1, "error_sample": "the cluster failed"})
