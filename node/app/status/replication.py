"""Builds a bucket's replication status from the cluster-wide queues and resync state, on any node."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from msgspec.structs import asdict

from node.api.admin import models
from node.app.maintenance import Maintenance
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.app.status.reports import NodeReport
from node.base.errors import CodedError
from node.base.model.buckets import MIGRATION
from node.base.model.replication import REPLICATION
from node.base.model.replication_findings import DestinationReport
from node.services.replication.backlog import QueuedVersions
from node.services.replication.resync import name_scan


class ReplicationReporter:
    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        self._node, self._exchange = node, exchange

    async def replication_status(self, bucket: str, *, deadline: float) -> models.ReplicationStatus:
        maintenance = require_maintenance(self._node)
        reports = self._exchange.reports_of_online_nodes()
        status = await fetch_replication_status(maintenance, bucket, reports, deadline=deadline)
        runs = (run for report in reports.values() for run in report.jobs or ())
        blocked = max((run.blocked for run in runs if run.subject == name_scan(bucket)), default="")
        if maintenance.engine.scheduler.controls.is_paused("resync"):
            blocked = "the job is paused; run `holdfast jobs resume resync`"
        resync = status.resync.model_copy(update={"blocked": blocked})
        return status.model_copy(update={"resync": resync})

    async def start_comparison(
        self, bucket: str, *, send: bool, content: bool, deadline: float
    ) -> models.ReplicationStatus:
        await self.replication_status(bucket, deadline=deadline)  # fails without rules
        resync = require_maintenance(self._node).resync
        await resync.request_scan(bucket, send=send, content=content, deadline=deadline)
        return await self.replication_status(bucket, deadline=deadline)


async def fetch_replication_status(
    maintenance: Maintenance, bucket: str, reports: Mapping[str, NodeReport], *, deadline: float
) -> models.ReplicationStatus:
    """Returns the bucket's status. Raises if the bucket has no rules."""
    info = await maintenance.engine.objects.head_bucket(bucket, deadline=deadline)
    if REPLICATION not in info.settings:
        raise CodedError(
            "ReplicationConfigurationNotFoundError",
            f"{bucket} is not replicated: it has no replication configuration",
        )
    queued = await maintenance.replication_backlog.count_queued(bucket, deadline=deadline)
    engine = maintenance.engine
    # The scan is read first: once it has finished, the reports have its result.
    scan = await engine.resync_scans.read(bucket, deadline=deadline)
    found = await engine.replication_reports.read(info, deadline=deadline)
    now_s = engine.cluster.clock.now()
    destinations = [
        _describe_destination(name, queued.get(name), found.get(name, DestinationReport()), now_s)
        for name in sorted(found.keys() | queued.keys())
    ]
    is_standby = engine.write_gate.is_standby  # its faults are then from before a switch
    return models.ReplicationStatus(
        bucket=bucket,
        destinations=tuple(destinations),
        problem="" if is_standby else find_blocked_reason(reports, bucket, queued),
        is_standby=is_standby,
        migrating=MIGRATION in info.settings,
        resync=models.ResyncProgress(
            begun_s=scan.begun_s or None,
            everything=scan.everything,
            content=scan.content,
            checking=scan.is_running and scan.queued_s > 0,
            seen=scan.seen,
            lined_up=scan.lined_up,
            finished_s=scan.finished_s or None,
        ),
    )


def _describe_destination(
    name: str, queued: QueuedVersions | None, report: DestinationReport, now_s: float
) -> models.DestinationBacklog:
    found = report.findings
    return models.DestinationBacklog(
        name=name,
        waiting=len(queued.versions) if queued else 0,
        oldest_s=max(now_s - queued.oldest_s, 0.0) if queued else None,
        verified_s=report.verified_s or None,
        content_verified_s=report.content_verified_s or None,
        present=found.present,
        missing=found.missing,
        unsent=found.unsent,
        failed=report.failed,
        different=found.different,
        superseded=found.superseded,
        expired=found.expired,
        excluded=found.excluded,
        examples=tuple(models.VersionDifference(**asdict(one)) for one in found.examples),
        is_bucket_absent=found.is_bucket_absent,
        failure_reason=report.failure_reason if report.failed else "",
        problem=report.error,
    )


def find_blocked_reason(
    reports: Mapping[str, NodeReport], bucket: str, destinations: Collection[str]
) -> str:
    """Returns why the bucket's versions are not sent to the `destinations` that they are queued for, or ""."""

    def select(report: NodeReport) -> str:
        if (causes := report.replication_causes) is None:
            return report.replication_problem
        texts = (causes.get(name, "") for name in (*sorted(destinations), ""))
        # Several buckets may share a destination, and the failure of one object begins with its BUCKET/KEY.
        named = ((text, re.match(r"([^\s/]+)/", text)) for text in texts if text)
        return "; ".join(text for text, source in named if not source or source[1] == bucket)

    return max(map(select, reports.values()), default="") if destinations else ""
