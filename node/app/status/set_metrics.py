"""Keeps the metrics of the erasure sets current."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from node.app.status.reports import NodeReport
from node.app.status.sets import assess_sets, update_set_metrics
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.metrics.quorum import QuorumMetrics

REFRESH_S = (
    2.0  # free space and missing shards come from checks and reports that are rarer than this
)


class SetMetricsUpdater:
    """Assesses the sets whenever a slot fails or returns, and otherwise every REFRESH_S."""

    def __init__(
        self,
        cluster: Cluster,
        collect_reports: Callable[[], Mapping[str, NodeReport]],
        metrics: QuorumMetrics,
    ) -> None:
        self._cluster = cluster
        self._collect_reports = collect_reports
        self._metrics = metrics
        self._slots: object = None
        self._refresh_at = 0.0

    def update(self) -> None:
        cluster, now = self._cluster, self._cluster.clock.monotonic()
        slots = [
            (v.index, cluster.online_slots(v), cluster.rebuilding_slots(v)) for v in cluster.views
        ]
        if slots != self._slots or now >= self._refresh_at:
            update_set_metrics(self._metrics, assess_sets(cluster, self._collect_reports()))
            self._slots, self._refresh_at = slots, now + REFRESH_S
