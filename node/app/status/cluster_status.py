"""Builds the status of the cluster from local state and the peers' cached reports."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from importlib.metadata import version
from typing import Any

from msgspec.structs import replace

from node.api.admin import models
from node.app.status import alerts as alert_status
from node.app.status import job_progress as repair_status
from node.app.status import nodes as member_status
from node.app.status import pools as pool_status
from node.app.status import unreadable
from node.app.status import upgrade as upgrade_status
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.app.status.layout.overview import LayoutOverview
from node.app.status.problems import local, merge
from node.app.status.problems.hardware import list_hardware_problems
from node.app.status.problems.settings import list_setting_problems
from node.app.status.reports import NodeReport
from node.app.status.sets import assess_sets, measure_free_after_reclaim, sum_free_bytes
from node.app.status.standby import describe_standby
from node.app.status.uploads import IncompleteUploads
from node.base.config.feature_levels import OLDEST
from node.base.model.buckets import BucketUsage
from node.cluster.state.heartbeat_fields import LEVEL
from node.runtime.observe.problems import Problem

_VERSION = version("holdfast")  # read once, because the disk may rest or hang later
# Covers the 15 s between two lists, a job's next attempt, and the poll that reports its result.
_RESUME_S = 25.0


class ClusterStatusReporter:
    """Reports the status and changes nothing. Import it lazily, because it loads the admin API's models."""

    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        self._node, self._core = node, node.core
        self._exchange = exchange
        self.layout = LayoutOverview(node, exchange)
        self._uploads: IncompleteUploads | None = None

    def _require_uploads(self) -> IncompleteUploads:
        engine = require_maintenance(self._node).engine
        self._uploads = self._uploads or IncompleteUploads(engine.cluster, engine.data_path.lister)
        return self._uploads

    async def refresh_usage(self) -> None:
        if (engine := self._node.engine) is not None:
            uploads = self._require_uploads()
            await asyncio.gather(
                engine.usages.refresh_for_status(),
                uploads.refresh_total(),
                self.layout.refresh_notes(),
            )

    async def list_uploads(self, after: str, *, deadline: float) -> models.IncompleteUploads:
        cursor = unreadable.parse_cursor(after)
        return await self._require_uploads().list_page(cursor, deadline=deadline)

    def cluster_status(self) -> models.ClusterStatus:
        self._exchange.record_status_viewed()
        status = self._build_status(with_advice=True)
        return merge.add_problems(status, self._find_problems(status))

    def list_problems(self) -> list[Problem]:
        """Returns the problems in `cluster_status`, without the polling and planning that a viewer causes."""
        return self._find_problems(self._build_status(with_advice=False))

    def _find_problems(self, status: models.ClusterStatus) -> list[Problem]:
        reports = self._exchange.reports_of_online_nodes()
        found = (
            *local.list_observed_problems(self._node),
            *local.list_own_problems(self._node),
            *list_setting_problems(status.node, self._exchange.local.setting_digests, reports),
        )
        now = self._core.clock.monotonic()
        if any(each.needs_action for each in list_hardware_problems(status)):
            self._exchange.hardware_fault_at = now
        is_resuming = now - self._exchange.hardware_fault_at < _RESUME_S
        return merge.list_problems(status, found, reports, is_resuming=is_resuming)

    def _build_status(self, *, with_advice: bool) -> models.ClusterStatus:
        node = self._node
        engine = node.engine
        topology = engine.topology if engine is not None else None
        now = node.core.clock.monotonic()
        reports = {name: (now - at, report) for name, (at, report) in self._exchange.cached.items()}
        reports[node.core.settings.node] = (0.0, self._exchange.local.build_report())
        by_node = self._exchange.reports_of_online_nodes()
        online = by_node.values()
        sets = assess_sets(engine.cluster, by_node) if engine is not None else []
        is_full, (free, protected) = any(each.is_full for each in sets), sum_free_bytes(sets)
        later = measure_free_after_reclaim(engine.cluster, by_node) if engine is not None else 0
        capacity = models.Capacity(
            free_bytes=free,
            protected_free_bytes=protected,
            full=is_full,
            reclaimable_bytes=max(later - free, 0),
        )
        uploads = self._uploads.total if self._uploads else None
        durability: Any = (
            topology.durability if topology else node.core.settings.durability or "strict"
        )
        parity = topology.parity if topology else 0
        if topology and topology.has_layout:
            parity = min(each.view.geometry.m for each in sets)
        return models.ClusterStatus(
            cluster_id=topology.cluster_id.hex() if topology else "",
            node=node.core.settings.node,
            version=_VERSION,
            parity=parity,
            durability=durability,
            ready=node.health.check_read_ready()[0],
            write_ready=self._node.health.check_write_ready()[0] and not is_full,
            nodes=member_status.describe_nodes(node, reports),
            sets=tuple(map(member_status.describe_erasure_set, sets)),
            capacity=capacity if sets else None,
            unreadable=node.maintenance.unreadable.count if node.maintenance else 0,
            placement=self.list_pools(),
            layout=self.layout.describe_notes(with_advice=with_advice),
            upgrade=upgrade_status.describe_upgrade(node, {n: r for n, (_, r) in reports.items()}),
            repair=self._describe_repair(by_node),
            lifecycle=repair_status.describe_lifecycle(online),
            holds=_summarize_usage(engine.usages.total, uploads) if engine is not None else None,
            standby=self.standby_status(),
            alert_targets=alert_status.list_alert_targets(online),
        )

    def standby_status(self) -> models.Standby | None:
        found = self._exchange.get_standby_status()
        return describe_standby(found) if found else None

    def repair_status(self) -> models.RepairStatus:
        """Returns the repair status: the longest queue of any online node, and the sum of their repairs."""
        self._exchange.record_status_viewed()
        return self._describe_repair(self._exchange.reports_of_online_nodes())

    def _describe_repair(self, reports: Mapping[str, NodeReport]) -> models.RepairStatus:
        every = list(reports.values())
        queue = max(f.queue for f in every)
        repaired = sum(f.repaired for f in every)
        rate = self._exchange.repairs_per_second(repaired)
        rebuilds = [(name, run) for name, f in reports.items() for run in f.list_runs("rebuild")]
        if (engine := self._node.engine) and engine.scheduler.is_paused("rebuild"):
            rebuilds = [(name, replace(run, blocked="the job is paused")) for name, run in rebuilds]
        blocked = [run.blocked for f in every for run in f.list_runs("repair")]
        problem = max(blocked, default="") if queue and all(blocked) else ""
        return models.RepairStatus(
            problem=problem,
            queue=queue,
            oldest_s=max(f.oldest_s for f in every) if queue else 0.0,
            oldest_repairable_s=max(
                f.oldest_s if f.oldest_repairable_s is None else f.oldest_repairable_s
                for f in every
            ),
            undecided=max(f.undecided for f in every),
            undecided_oldest_s=max(f.undecided_oldest_s for f in every),
            repaired=repaired,
            rate_per_s=rate,
            eta_s=queue / rate if queue and rate > 0 and not problem else None,
            paused=any(f.paused for f in every),
            fills=tuple(repair_status.describe_rebuild(name, run) for name, run in rebuilds),
            census=repair_status.find_newest_redundancy_scan(reports),
        )

    def list_pools(self) -> models.Pools:
        node, maintenance = self._node, self._node.maintenance
        cluster = node.formation.bootstrap.cluster
        peers = node.core.membership.peer_states()
        drives = {name: reports.drives for name, (_, reports) in self._exchange.cached.items()}
        drives[node.core.settings.node] = self._exchange.local.build_report().drives
        levels = [peer.versions.get(LEVEL, OLDEST) for peer in peers]
        move = None
        if cluster and (cluster.former_weights or cluster.former_ranges):
            move = pool_status.describe_rebalance_progress(self._exchange.reports_of_online_nodes())
        return models.Pools(
            pools=pool_status.describe_pools(cluster, node.core.settings.pools, drives),
            revision=cluster.revision if cluster else 0,
            feature_level=min([node.core.settings.feature_level, *levels]),
            change=pool_status.current_rebalance_phase(cluster),
            awaited=maintenance.pools.awaited + maintenance.layout.awaited if maintenance else (),
            move=move,
            tolerance=pool_status.describe_tolerance(cluster),
        )

    def upgrade_status(self) -> models.Upgrade:
        self._exchange.record_status_viewed()
        reports = {name: report for name, (_, report) in self._exchange.cached.items()}
        reports[self._core.settings.node] = self._exchange.local.build_report()
        return upgrade_status.describe_upgrade(self._node, reports)

    def list_node_names(self) -> tuple[str, ...]:
        return member_status.list_node_names(self._node)

    def list_alerts(self) -> models.Alerts:
        self._exchange.record_status_viewed()
        online = self._exchange.reports_of_online_nodes()
        silent = tuple(
            models.UnreportedNode(node=name, reason=reason)
            for name in self.list_node_names()
            if (reason := self._reason_alerts_are_unknown(name, online))
        )
        return alert_status.merge_alerts(online, silent)

    def _reason_alerts_are_unknown(self, name: str, reports: Mapping[str, NodeReport]) -> str:
        """Returns why a node's current alerts are unknown, or "" if they are known."""
        membership = self._core.membership
        if name == self._core.settings.node:
            return ""
        if name not in membership.online_peers():
            return "offline"
        if membership.is_suspect_or_offline(name):
            return "not responding"
        return "" if name in reports else "no status report yet"

    def list_settings(self) -> tuple[models.ConfigValue, ...]:
        return tuple(
            models.ConfigValue(name=name, value=value, origin=origin)
            for name, value, origin in self._core.settings.shown
        )


def _summarize_usage(
    total: BucketUsage | None, uploads: tuple[int, int] | None
) -> models.ClusterUsage | None:
    if total is None:
        return None
    return models.ClusterUsage(
        objects=total.objects + total.older_versions,
        size_bytes=total.size_bytes + total.older_bytes,
        older_versions=total.older_versions,
        older_bytes=total.older_bytes,
        uploads=uploads[0] if uploads else None,
        upload_bytes=uploads[1] if uploads else None,
    )
