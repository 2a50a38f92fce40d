"""Provides lock-free counters, gauges and histograms for prometheus_client that are cheap to update.

Only the event loop's thread writes and scrapes them. The library's own types take a lock for each update, which is
too slow for the request path, and they read the clock, which a simulation must not do.

A family has at most METRIC_CHILDREN label combinations. Further ones are merged under the label value "other".
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate

from prometheus_client import CollectorRegistry
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from node.base.limits import METRIC_CHILDREN

OTHER = "other"

# Histogram buckets in seconds. 2, 3, 5 and 10 are included because timeouts and alert thresholds use them.
CALL_BOUNDS_S = (
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 10.0,
)  # fmt: skip
REQUEST_BOUNDS_S = (*CALL_BOUNDS_S[1:], 30.0, 60.0, 300.0)


class ValueCell:
    """The value of one counter or gauge."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value = 0.0

    def list_sample_values(self) -> list[float]:
        return [self.value]


class HistogramCell:
    """The buckets of one histogram. `bounds` ascend, and the last count is the overflow bucket."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, *values: float) -> None:
        for value in values:
            self.counts[bisect_left(self.bounds, value)] += 1
            self.sum += value

    def list_sample_values(self) -> list[float]:
        """Returns the buckets, the count and the sum, in the order of the text format."""
        return [*accumulate(self.counts), sum(self.counts), self.sum]

    def cumulative_counts(self) -> list[tuple[str, float]]:
        bounds = (*map(floatToGoString, self.bounds), "+Inf")
        return list(zip(bounds, map(float, accumulate(self.counts)), strict=True))


class MetricFamily[C](Collector):
    """All series of one metric name. `known` lists the values of a single label to export as 0 from the start.

    `cell` looks up or creates a series; hot paths cache the result.
    """

    exposition: type[CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily]

    def __init__(
        self,
        registry: CollectorRegistry,
        name: str,
        documentation: str,
        labels: Sequence[str] = (),
        *,
        known: Iterable[str] = (),
    ) -> None:
        self.name = name
        self.documentation = documentation
        self.labels = tuple(labels)
        self._cells: dict[tuple[str, ...], C] = {}
        if not self.labels:
            self.cell()
        for value in known:
            self.cell(value)
        registry.register(self)

    def _create_cell(self) -> C:
        raise NotImplementedError

    def cell(self, *values: str) -> C:
        found = self._cells.get(values)
        if found is None:
            assert len(values) == len(self.labels), (self.name, self.labels, values)
            if len(self._cells) >= METRIC_CHILDREN:
                values = (OTHER,) * len(self.labels)
            found = self._cells.setdefault(values, self._create_cell())
        return found

    def remove_series(self, first_label: str) -> None:
        for values in [values for values in self._cells if values[0] == first_label]:
            del self._cells[values]

    def cells_by_labels(self) -> Iterable[tuple[tuple[str, ...], C]]:
        return tuple(self._cells.items())

    def describe(self) -> Iterable[Metric]:
        yield self.exposition(self.name, self.documentation, labels=self.labels)

    def __len__(self) -> int:
        return len(self._cells)


class _ValueFamily(MetricFamily[ValueCell]):
    exposition: type[CounterMetricFamily | GaugeMetricFamily]

    def _create_cell(self) -> ValueCell:
        return ValueCell()

    def collect(self) -> Iterable[Metric]:
        family = self.exposition(self.name, self.documentation, labels=self.labels)
        for values, cell in self.cells_by_labels():
            family.add_metric(values, cell.value)
        yield family


class CounterFamily(_ValueFamily):
    exposition = CounterMetricFamily  # appends `_total` to the name


class GaugeFamily(_ValueFamily):
    exposition = GaugeMetricFamily


class ComputedGauge(Collector):
    """A gauge that calls `read` at each scrape to get its (label values, value) pairs."""

    def __init__(
        self,
        registry: CollectorRegistry,
        name: str,
        documentation: str,
        labels: Sequence[str],
        read: Callable[[], Iterable[tuple[tuple[str, ...], float]]],
    ) -> None:
        self.name = name
        self.documentation = documentation
        self.labels = tuple(labels)
        self._read = read
        registry.register(self)

    def describe(self) -> Iterable[Metric]:
        yield GaugeMetricFamily(self.name, self.documentation, labels=self.labels)

    def collect(self) -> Iterable[Metric]:
        family = GaugeMetricFamily(self.name, self.documentation, labels=self.labels)
        for values, value in self._read():
            family.add_metric(values, value)
        yield family


class HistogramFamily(MetricFamily[HistogramCell]):
    exposition = HistogramMetricFamily

    def __init__(
        self,
        registry: CollectorRegistry,
        name: str,
        documentation: str,
        bounds: Sequence[float],
        labels: Sequence[str] = (),
        *,
        known: Iterable[str] = (),
    ) -> None:
        assert list(bounds) == sorted(set(bounds)), (name, bounds)
        self._bounds = tuple(bounds)
        super().__init__(registry, name, documentation, labels, known=known)

    def _create_cell(self) -> HistogramCell:
        return HistogramCell(self._bounds)

    def collect(self) -> Iterable[Metric]:
        family = HistogramMetricFamily(self.name, self.documentation, labels=self.labels)
        for values, cell in self.cells_by_labels():
            family.add_metric(values, cell.cumulative_counts(), cell.sum)
        yield family
