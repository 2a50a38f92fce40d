"""Renders a registry in Prometheus's text format, without formatting the same names and labels at every scrape.

A scrape blocks the event loop, and prometheus_client spends most of it on escaping labels. So its text of a family
becomes a template, which serves until the family gains or loses a series.
"""

from __future__ import annotations

import re
from typing import Any

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from node.runtime.observe.metric_types import MetricFamily

_SAMPLE = re.compile(r"^([^#\n].* )\S+$", re.MULTILINE)


class MetricsRegistry(CollectorRegistry):
    def __init__(self) -> None:
        super().__init__()
        self.collectors: list[Collector] = []
        self._templates: dict[Collector, tuple[object, str]] = {}

    def register(self, collector: Collector) -> None:
        super().register(collector)
        self.collectors.append(collector)

    def unregister(self, collector: Collector) -> None:
        super().unregister(collector)
        self.collectors.remove(collector)
        self._templates.pop(collector, None)

    def render(self) -> bytes:
        """Returns the same bytes as `generate_latest`."""
        return b"".join(
            self._render_family(each) if isinstance(each, MetricFamily) else generate_latest(each)
            for each in self.collectors
        )

    def _render_family(self, family: MetricFamily[Any]) -> bytes:
        series = family.cells_by_labels()
        known_series, template = self._templates.get(family, (None, ""))
        if series != known_series:
            template = _SAMPLE.sub(r"\1%s", generate_latest(family).decode().replace("%", "%%"))
            self._templates[family] = series, template
        values = [value for _, cell in series for value in cell.list_sample_values()]
        distinct = list(set(values))  # buckets repeat their counts
        texts = dict(zip(distinct, map(floatToGoString, distinct), strict=True))
        return (template % tuple(map(texts.get, values))).encode()
