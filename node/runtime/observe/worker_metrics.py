"""Merges the metrics of worker processes into the main process, so that a node has one /metrics page.

Every process monitors peers and drives, so those metrics are taken from the main process only.
"""

from __future__ import annotations

import msgspec

from node.runtime.observe.metric_types import CounterFamily, GaugeFamily, HistogramFamily
from node.runtime.observe.metrics import Metrics

_MAIN_PROCESS_ONLY = frozenset(
    {
        "rustfs_disk_state_check_duration_seconds",
        "rustfs_disk_state_check_timeouts",
        "holdfast_drive_sync_duration_seconds",
        "holdfast_peer_lost",
        "holdfast_breaker_transitions",
        "holdfast_heartbeat_rtt_seconds",
        "holdfast_cascades",
    }
)
# Gauges that are summed over processes.
_SUMMED = ("holdfast_requests_in_flight", "holdfast_admission_requests")

Cell = tuple[str, tuple[str, ...]]  # family and label values


class MetricsReport(msgspec.Struct, array_like=True, frozen=True):
    """A worker's counter and histogram increases since its last report, and the current values of its gauges."""

    numbers: tuple[tuple[Cell, float], ...] = ()
    histograms: tuple[tuple[Cell, list[int], float], ...] = ()
    levels: tuple[tuple[Cell, float], ...] = ()


class MetricsReporter:
    """Computes the metric changes that a worker process sends to the main process."""

    def __init__(self, metrics: Metrics) -> None:
        families = [each for each in metrics.list_families() if each.name not in _MAIN_PROCESS_ONLY]
        self._counters = [each for each in families if isinstance(each, CounterFamily)]
        self._histograms = [each for each in families if isinstance(each, HistogramFamily)]
        self._gauges = [g for g in families if isinstance(g, GaugeFamily) and g.name in _SUMMED]
        self._numbers: dict[Cell, float] = {}
        self._reported_histograms: dict[Cell, tuple[list[int], float]] = {}

    def build_report(self) -> MetricsReport:
        numbers, histograms = [], []
        for counter in self._counters:
            for values, number in counter.cells_by_labels():
                cell = (counter.name, values)
                before = self._numbers.get(cell, 0.0)
                if number.value != before:
                    numbers.append((cell, number.value - before))
                    self._numbers[cell] = number.value
        for histogram in self._histograms:
            for values, buckets in histogram.cells_by_labels():
                cell = (histogram.name, values)
                counts, total = self._reported_histograms.get(
                    cell, ([0] * len(buckets.counts), 0.0)
                )
                if buckets.counts != counts:
                    more = [now - then for now, then in zip(buckets.counts, counts, strict=True)]
                    histograms.append((cell, more, buckets.sum - total))
                    self._reported_histograms[cell] = (list(buckets.counts), buckets.sum)
        levels = [
            ((g.name, values), n.value) for g in self._gauges for values, n in g.cells_by_labels()
        ]
        return MetricsReport(tuple(numbers), tuple(histograms), tuple(levels))


class MetricsMerger:
    """Adds one worker's reports to the main process's metrics. Its gauges must be reset when it exits."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        families = metrics.list_families()
        self._plain = {f.name: f for f in families if isinstance(f, CounterFamily | GaugeFamily)}
        self._histograms = {f.name: f for f in families if isinstance(f, HistogramFamily)}
        self._levels: dict[Cell, float] = {}

    def merge_report(self, report: MetricsReport) -> None:
        for (name, values), more in report.numbers:
            self._plain[name].cell(*values).value += more
            if name == self._metrics.requests.completed.name:
                operation, status = values
                self._metrics.requests.record_worker_requests(operation, status, int(more))
        for (name, values), counts, total in report.histograms:
            buckets = self._histograms[name].cell(*values)
            buckets.counts = [a + b for a, b in zip(buckets.counts, counts, strict=True)]
            buckets.sum += total
        for cell, level in report.levels:
            self._set_gauge(cell, level)

    def reset_gauges(self) -> None:
        for cell in self._levels:
            self._set_gauge(cell, 0.0)

    def _set_gauge(self, cell: Cell, level: float) -> None:
        name, values = cell
        self._plain[name].cell(*values).value += level - self._levels.get(cell, 0.0)
        self._levels[cell] = level
