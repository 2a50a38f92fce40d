"""A registry's templates give the same text as prometheus_client."""

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import generate_latest

from node.runtime.observe.exposition import MetricsRegistry
from node.runtime.observe.metric_types import (
    ComputedGauge,
    CounterFamily,
    GaugeFamily,
    HistogramFamily,
)
from node.runtime.observe.metrics import Metrics

LABELS = st.sampled_from(["", "/mnt/my disk", "100%", "%s", 'a"} 1\n# b', "\\", "\r\u2028ä"])


@given(st.lists(st.tuples(LABELS, st.none() | st.floats() | st.integers(0, 10**12)), max_size=20))
def test_text_equals_the_librarys_after_every_change(changes):
    registry = MetricsRegistry()
    counter = CounterFamily(registry, "counted", "100 % of\nall 5", ["name"])
    ComputedGauge(registry, "computed", "Series.", [], lambda: [((), len(counter))])
    gauge = GaugeFamily(registry, "level", "No labels.")
    histogram = HistogramFamily(registry, "seconds", "", (0.5, 1.0), ["name", "kind"])
    for label, value in changes:
        if value is None:
            counter.remove_series(label)
            histogram.remove_series(label)
        else:
            counter.cell(label).value += value
            gauge.cell().value = value
            histogram.cell(label, "read").observe(value)
        assert registry.render() == generate_latest(registry)
    registry.unregister(counter)
    assert registry.render() == generate_latest(registry)


def test_a_nodes_text_equals_the_librarys():
    metrics = Metrics()
    for status in (200, 200, 503):
        metrics.requests.record_request("PutObject", status, 0.3)
        assert metrics.requests.render() == generate_latest(metrics.registry)
