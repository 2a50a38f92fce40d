"""Exports the list of problems as one metric."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.metric_types import ComputedGauge


class ProblemMetrics:
    def __init__(self, r: CollectorRegistry) -> None:
        self.series: set[tuple[str, ...]] = set()  # the label values of each
        ComputedGauge(
            r, "holdfast_problem", "1 for each problem that `holdfast status` lists on this node.",
            ["code", "subject", "severity", "needs_action", "notify"],
            lambda: ((labels, 1.0) for labels in sorted(self.series)),
        )  # fmt: skip
