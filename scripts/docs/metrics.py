"""Generates the reference of the metrics from the collectors that a node registers."""

from typing import Any

from node.api.minio.bucket_metrics import FAMILIES
from node.runtime.observe.metrics import Metrics
from scripts.docs.markup import format_help, format_names, format_table

_HEAD = """\
# Metrics

This page lists every metric. `make docs` generates it from `node/runtime/observe/metrics/`.

Each node serves its own metrics at `/metrics` on the S3 port, without authentication, so
[Prometheus](../operate/monitoring.md#prometheus) must scrape every node. A histogram has series with the suffixes
`_bucket`, `_sum` and `_count`. Their labels never contain names that clients choose, such as buckets or keys. The
[alerts](../ALERTS.md) are built on these metrics.

"""
_BUCKETS = """
## Metrics of single buckets

These gauges have MinIO's names and the label `bucket`. They are not at `/metrics`, and
[need a token](../operate/monitoring.md#prometheus), because they reveal the names of buckets.

"""


def render_page() -> str:
    # A scrape would show no labels for a metric without series.
    collectors: list[Any] = Metrics().registry.collectors
    rows = []
    for collector in collectors:
        (family,) = collector.describe()
        name = family.name + ("_total" if family.type == "counter" else "")
        labels = format_names(collector.labels)
        rows.append((f"`{name}`", family.type, labels, format_help(family.documentation)))
    heads = ("at `/minio/v2/metrics/bucket`", "at `/minio/metrics/v3`", "meaning")
    of_buckets = [(f"`{v2}`", f"`{v3}`", meaning) for v2, v3, meaning in FAMILIES]
    own = format_table(("metric", "type", "labels", "meaning"), sorted(rows))
    return _HEAD + own + _BUCKETS + format_table(heads, of_buckets)
