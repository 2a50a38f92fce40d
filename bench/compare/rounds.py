"""Runs systems in turn, and summarizes their figures over the rounds.

In `run_turn`, only one cluster exists at a time. Idle clusters would take CPU time from the measured one, and paused
ones would declare their peers offline and start repairs when they resume. `run_side_by_side` accepts the idle clusters,
because a ratio varies far less if its two measurements are a second apart.
"""

from __future__ import annotations

import contextlib
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from bench.cluster import ClusterFailed
from bench.compare.cases import IDLE, LARGE, RESTING, Case
from bench.compare.cluster import FOUR_NODES, Layout, System, start_cluster
from bench.compare.meter import BRIEF_IDLE_S, RESTING_AFTER_S, Meter
from bench.compare.systems import HOLDFAST, RELEASE
from bench.rounds import Figures, rotate

ROUNDS, BURST_ROUNDS = 3, 5
SECONDS, BURST_SECONDS = 2.0, 0.2
NOISE = 1.05  # two identical servers differ by up to this ratio
_FAILURES = (ClusterFailed, OSError, subprocess.TimeoutExpired)

Plan = Sequence[tuple[System, Sequence[Case]]]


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
        return list(self._map_rounds(case, system, figure).values())

    def _map_rounds(self, case: str, system: str, figure: str) -> dict[int, float]:
        rows = self.select(case, system)
        return {row["round"]: row[figure] for row in rows if figure in row and not row["errors"]}

    def list_ratios(
        self, case: str, system: str, other: str, figure: str = "cpu_ms"
    ) -> list[float]:
        """Returns the ratio of CPU times within each round, which cancels slow changes in the machine's speed."""
        own, others = (self._map_rounds(case, name, figure) for name in (system, other))
        return [own[number] / others[number] for number in own if others.get(number)]

    def is_slower(self, case: Case, system: str, other: str) -> bool:
        """Returns whether the median ratio of CPU times is beyond the noise, and three of four rounds are above 1."""
        ratios = sorted(self.list_ratios(case.name, system, other, case.cost_figure))
        return bool(ratios) and statistics.median(ratios) > NOISE and ratios[len(ratios) // 4] > 1

    def count_errors(self, case: str, system: str) -> int:
        return sum(row["errors"] for row in self.select(case, system))


@dataclass(frozen=True, slots=True, kw_only=True)
class Runner:
    folder: Path
    seconds: float | None = None  # how long a case starts requests
    keep: bool = False
    syncs: bool = False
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
            self._record(results, system.name, remaining.pop(0), round_number, figures)

        for _ in range(system.start_attempts):
            try:
                with start_cluster(system, self.layout, self.folder, keep=self.keep) as cluster:
                    meter = Meter(cluster, idle_s, syncs=self.syncs)
                    while remaining:
                        record(_measure(meter, remaining[0], self.seconds or SECONDS))
                return
            except _FAILURES as error:
                print(f"{system.name} failed: {error}", file=sys.stderr)
        while remaining:
            record(_describe_failure("the cluster failed"))

    def run_side_by_side(self, results: Results, plan: Plan, rounds: int | None = None) -> None:
        """Runs all systems at once, and lets them take turns with short bursts of each case."""
        cases = list(dict.fromkeys(case for _, own in plan for case in own))
        cases.sort(key=lambda case: case not in (IDLE, RESTING))  # before any request
        for tls in (False, True):
            chosen = [case for case in cases if case.tls == tls]
            systems = [system for system, own in plan if set(own) & set(chosen)]
            with contextlib.ExitStack() as cleanup:
                meters = self._start_together(systems, tls, cleanup)
                resting_at = time.monotonic() + RESTING_AFTER_S
                for case in chosen:
                    if case == RESTING:
                        time.sleep(max(0.0, resting_at - time.monotonic()))
                    names = [system.name for system, own in plan if case in own]
                    own_meters = {name: meters.get(name) for name in names}
                    self._run_bursts(results, own_meters, case, rounds)

    def _start_together(
        self, systems: Sequence[System], tls: bool, cleanup: contextlib.ExitStack
    ) -> dict[str, Meter]:
        """Returns the meters of the systems that started."""
        clusters = {}
        for system in systems:
            try:
                start = start_cluster(system, self.layout, self.folder, keep=self.keep, tls=tls)
                clusters[system.name] = cleanup.enter_context(start)
            except _FAILURES as error:
                print(f"{system.name} failed: {error}", file=sys.stderr)
        create = partial(Meter, idle_s=BRIEF_IDLE_S, bursts=True, syncs=self.syncs)
        with ThreadPoolExecutor() as threads:
            pending = {name: threads.submit(create, each) for name, each in clusters.items()}
        meters = {}
        for name, meter in pending.items():
            try:
                meters[name] = cleanup.enter_context(contextlib.closing(meter.result()))
            except _FAILURES as error:
                print(f"{name} failed: {error}", file=sys.stderr)
        return meters

    def _run_bursts(
        self, results: Results, meters: dict[str, Meter | None], case: Case, rounds: int | None
    ) -> None:
        is_idle = case in (IDLE, RESTING)
        rounds = rounds or (ROUNDS if is_idle or case.size >= LARGE else BURST_ROUNDS)

        def measure(name: str) -> Figures:
            if not (meter := meters[name]):
                return _describe_failure("the cluster failed")
            return _measure(meter, case, self.seconds or BURST_SECONDS)

        def run_rounds(names: list[str], numbers: range) -> None:
            for number in numbers:
                turns = rotate(names, number)
                with ThreadPoolExecutor(len(turns)) as threads:
                    # Idle clusters are all observed during the same seconds.
                    measured = (threads.map if is_idle else map)(measure, turns)
                    for name, figures in zip(turns, measured, strict=True):
                        self._record(results, name, case, number, figures)

        run_rounds(list(meters), range(rounds))
        if results.is_slower(case, HOLDFAST, RELEASE):  # among many cases, some are so by chance
            run_rounds([HOLDFAST, RELEASE], range(rounds, 2 * rounds))

    def _record(
        self, results: Results, system: str, case: Case, round_number: int, figures: Figures
    ) -> None:
        results.rows.append({"case": case.name, "system": system, "round": round_number, **figures})
        shown = ("idle_percent", "cpu_ms", "deferred_cpu_ms", "rate", "max_ms", "errors")
        text = " ".join(
            f"{name}={format_number(figures[name])}" for name in shown if figures.get(name)
        )
        elapsed_s = time.monotonic() - self.started_at
        print(
            f"{elapsed_s:4.0f} s  {self.layout}, round {round_number + 1}, {system}, {case.name}: {text}",
            file=sys.stderr,
        )


def _describe_failure(reason: str) -> Figures:
    return {"errors": 1, "error_sample": reason}


def _measure(meter: Meter, case: Case, seconds: float) -> Figures:
    try:
        return meter.measure(case, seconds)
    except (ClusterFailed, subprocess.TimeoutExpired) as error:
        return _describe_failure(str(error))
