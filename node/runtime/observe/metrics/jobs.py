"""Metrics of the background job scheduler. Prometheus reserves the label `job`, so theirs is `name`."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.metric_types import GaugeFamily


class JobMetrics:
    """Records the state of each background job on this node."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._load = GaugeFamily(
            r, "holdfast_client_load_ratio", "Part of the capacity that clients need; jobs get the rest.",
        )  # fmt: skip
        self._paused = GaugeFamily(
            r, "holdfast_job_paused", "1 while an operator has paused a background job.", ["name"]
        )
        self._blocked = GaugeFamily(
            r, "holdfast_job_blocked", "1 while a run of a job on this node is blocked.", ["name"]
        )
        self._remaining = GaugeFamily(
            r, "holdfast_job_remaining", "Estimated keys or objects left in this node's runs of a job.", ["name"],
        )  # fmt: skip

    def set_client_load(self, load: float) -> None:
        self._load.cell().value = load

    def set_job_state(self, name: str, *, paused: bool, blocked: bool, remaining: int) -> None:
        self._paused.cell(name).value = float(paused)
        self._blocked.cell(name).value = float(blocked)
        self._remaining.cell(name).value = float(remaining)
