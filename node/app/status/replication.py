"""Builds a bucket's replication status from the cluster-wide queues and resync state, on any node."""

from __future__ import annotations

from collections.abc import Mapping

from node.api.admin import models
from node.app.maintenance import Maintenance
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.app.status.reports import NodeReport
from node.base.errors import CodedError
from node.base.model.buckets import MIGRATION
from node.base.model.replication import REPLICATION, parse_stored_rules


class ReplicationReporter:
    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        self._node, self._exchange = node, exchange

    async def replication_status(self, bucket: str, *, deadline: float) -> models.ReplicationStatus:
        maintenance = require_maintenance(self._node)
        reason = find_blocked_reason(self._exchange.reports_of_online_nodes())
        return await fetch_replication_status(maintenance, bucket, reason, deadline=deadline)


async def fetch_replication_status(
    maintenance: Maintenance, bucket: str, problem: str, *, deadline: float
) -> models.ReplicationStatus:
    """Returns the bucket's status. `problem` comes from the sending node. Raises if the bucket has no rules."""
    info = await maintenance.engine.objects.head_bucket(bucket, deadline=deadline)
    if REPLICATION not in info.settings:
        raise CodedError(
            "ReplicationConfigurationNotFoundError", f"{bucket} has no replication configuration"
        )
    queued = await maintenance.replication_backlog.count_queued(bucket, deadline=deadline)
    names = {rule.destination for rule in parse_stored_rules(info.settings[REPLICATION])}
    now_s = maintenance.engine.cluster.clock.now()
    destinations = []
    for name in sorted(names | queued.keys()):
        waiting, oldest_s = 0, None
        if name in queued:
            waiting, oldest_s = len(queued[name].versions), max(now_s - queued[name].oldest_s, 0.0)
        destinations.append(
            models.DestinationBacklog(name=name, waiting=waiting, oldest_s=oldest_s)
        )
    scan = await maintenance.engine.resync_scans.read(bucket, deadline=deadline)
    return models.ReplicationStatus(
        bucket=bucket,
        destinations=tuple(destinations),
        problem=problem if queued else "",
        migrating=MIGRATION in info.settings,
        resync=models.ResyncProgress(
            begun_s=scan.begun_s or None,
            everything=scan.everything,
            seen=scan.seen,
            lined_up=scan.lined_up,
            finished_s=scan.finished_s or None,
        ),
    )


def find_blocked_reason(reports: Mapping[str, NodeReport]) -> str:
    return max(each.replication_problem for each in reports.values())
