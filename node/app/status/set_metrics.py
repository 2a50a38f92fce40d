"""Keeps the metrics of the erasure sets current."""

from __future__ import annotations

from node.app.core import ProcessCore
from node.app.maintenance import Maintenance
from node.app.status.exchange import StatusExchange
from node.app.status.sets import assess_sets, sum_free_bytes


class SetMetricsUpdater:
    """Assesses the sets only after something has changed, because that visits every slot."""

    def __init__(
        self, core: ProcessCore, maintenance: Maintenance, exchange: StatusExchange
    ) -> None:
        self._core = core
        self._cluster = maintenance.engine.cluster
        self._repairs = maintenance.repairs
        self._exchange = exchange
        self._inputs: object = None

    def update(self) -> None:
        cluster, metrics = self._cluster, self._core.metrics.quorum
        inputs = (
            [
                (v.revision, cluster.online_slots(v), cluster.rebuilding_slots(v))
                for v in cluster.views
            ],
            [drive.checked_at for drive in self._core.dispatcher.local_drives()],
            [received_at for received_at, _ in self._exchange.cached.values()],
            self._repairs.count_fewest_shards(),
        )
        if inputs == self._inputs:
            return
        sets = assess_sets(cluster, self._exchange.reports_of_online_nodes())
        for each in sets:
            index = each.view.index
            metrics.record_set_health(index, each.online, each.read_tolerance, each.write_tolerance)
            metrics.set_full(index, each.is_full)
        metrics.set_free_bytes(sum_free_bytes(sets)[0])
        self._inputs = inputs
