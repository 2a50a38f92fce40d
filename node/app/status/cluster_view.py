"""Implements the admin API's cluster status and operations, using local state and the peers' status reports."""

from __future__ import annotations

import asyncio

import msgspec

from locks.messages import ForceRelease, Reply
from node.api.admin import models
from node.app.engine import NodeEngine
from node.app.maintenance import Maintenance
from node.app.status import data_guards, node_logs, safe_shutdown, unreadable
from node.app.status import job_progress as repair_status
from node.app.status import jobs as job_status
from node.app.status import metrics_history as history_status
from node.app.status import replication as replication_status
from node.app.status import vault_keys as encryption_status
from node.app.status.admin_messages import (
    ActivateDriveRequest,
    PauseRepairRequest,
    ReadLogRequest,
    ReadTraceRequest,
    ReloadJobSettingsRequest,
    StartScrubRequest,
)
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.app.status.layout.changer import LayoutChanger
from node.app.status.pool_commands import PoolCommands
from node.app.status.safe_shutdown import NodeReadiness, ReadinessRequest, StopNodeRequest
from node.base.errors import Unavailable
from node.base.limits import ADMIN_PAGE, LOCK_ATTEMPT_S
from node.cluster.quorum.fan_out import FanOut
from node.cluster.state.unfinalized_pools import UnfinalizedPools
from node.runtime.observe.ring_buffers import RecordPage, TracedRequest
from node.services.rebalance.unreadable_moves import allow_moves_without_data

_readiness_decoder = msgspec.msgpack.Decoder(NodeReadiness)


class ClusterAdminService(ClusterStatusReporter):
    """Reports cluster status and runs administrative actions. It is loaded lazily, with the console."""

    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        super().__init__(node, exchange)
        self.inviter = node.inviter

    def _require_maintenance(self) -> Maintenance:
        maintenance = self._node.maintenance
        if maintenance is None:
            raise Unavailable("the node is waiting for its cluster")
        return maintenance

    def _require_engine(self) -> NodeEngine:
        return self._require_maintenance().engine

    # ---- status ---------------------------------------------------------------------------------

    async def list_unreadable(self, after: str, *, deadline: float) -> models.UnreadableObjects:
        finder, cursor = self._require_maintenance().unreadable, unreadable.parse_cursor(after)
        page = await finder.list_page(cursor, ADMIN_PAGE, deadline=deadline)
        return unreadable.describe_page(page, self.repair_status().census)

    # ---- actions --------------------------------------------------------------------------------
    async def set_repair_paused(self, paused: bool, *, deadline: float) -> models.RepairStatus:
        """Stores the setting first, so that it survives restarts and nodes that miss the notification read it."""
        await self._require_engine().scheduler.controls.set_repair_paused(paused, deadline=deadline)
        await self._exchange.broadcast_admin_request(PauseRepairRequest(paused), deadline=deadline)
        return self.repair_status()

    async def give_up_unreadable(self, *, deadline: float) -> models.RepairStatus:
        path = self._require_engine().data_path
        await allow_moves_without_data(path.cluster, path.documents, deadline)
        return self.repair_status()

    async def list_jobs(self, *, deadline: float) -> models.Jobs:
        engine = self._require_engine()
        await self._exchange.refresh_stale_reports(deadline)
        return job_status.describe_jobs(engine, self._exchange.reports_of_online_nodes())

    async def update_job(
        self, name: str, wanted: models.UpdateJobRequest, *, deadline: float
    ) -> models.Jobs:
        await job_status.store_job_settings(self._require_engine(), name, wanted, deadline=deadline)
        await self._exchange.broadcast_admin_request(ReloadJobSettingsRequest(), deadline=deadline)
        return await self.list_jobs(deadline=deadline)

    async def replication_status(self, bucket: str, *, deadline: float) -> models.ReplicationStatus:
        return await replication_status.fetch_replication_status(
            self._require_maintenance(),
            bucket,
            replication_status.find_blocked_reason(self._exchange.reports_of_online_nodes()),
            deadline=deadline,
        )

    async def run_redundancy_scan_and_wait(self, *, deadline: float) -> models.RedundancyScan:
        await self._require_maintenance().redundancy_scanner.scan_now(deadline=deadline)
        return self.get_redundancy_scan_progress()

    def start_redundancy_scan(self) -> models.RedundancyScan:
        self._require_maintenance().redundancy_scanner.request_scan()
        return self.get_redundancy_scan_progress()

    def get_redundancy_scan_progress(self) -> models.RedundancyScan:
        if self._require_maintenance().redundancy_scanner.is_running:
            damaged = {
                bytes.fromhex(drive.drive_id): drive.problem
                for each in self._exchange.reports_of_online_nodes().values()
                for drive in each.drives
                if drive.state == "corrupt"
            }
            data_guards.require_readable_catalogs(self._require_engine().cluster, damaged)
        reports = self._exchange.reports_of_online_nodes()
        return repair_status.describe_redundancy_scan(self._core.settings.node, reports)

    async def start_scrub(self, *, deadline: float) -> models.ScrubStatus:
        self._require_maintenance().scrubber.request_scrub()
        await self._exchange.broadcast_admin_request(StartScrubRequest(), deadline=deadline)
        return self.scrub_status()

    def scrub_status(self) -> models.ScrubStatus:
        self._exchange.record_status_viewed()
        return repair_status.describe_scrub(
            self._exchange.reports_of_online_nodes(), self._node.formation.bootstrap.cluster
        )

    async def list_vault_keys(self) -> models.VaultKeys:
        return await encryption_status.list_vault_keys(self._require_engine())

    async def scan_master_key_usage(
        self, scan_request: models.KeyScanRequest, *, rewrap: bool, deadline: float
    ) -> models.KeyScanResult:
        return await encryption_status.scan_master_key_usage(
            self._require_engine(), scan_request, rewrap=rewrap, deadline=deadline
        )

    def list_locks(self, after: str | None = None) -> tuple[models.Lock, ...]:
        table, now = self._require_engine().locks.collect_table(), self._core.clock.monotonic()
        found = (
            table.snapshot(now, limit=ADMIN_PAGE)
            if after is None
            else table.list_by_name(now, after and after + "\0", limit=ADMIN_PAGE)
        )
        return tuple(
            models.Lock(
                resource=entry.resource,
                holder=entry.owner.node,
                age_s=entry.age_s,
                waiters=entry.waiters,
                mode=entry.mode.name.lower(),
            )
            for entry in found
        )

    async def force_release_lock(self, resource: str, *, deadline: float) -> bool:
        locks, membership = self._require_engine().locks, self._core.membership
        held = locks.collect_table().list_by_name(self._core.clock.monotonic(), resource, limit=1)
        if not held or held[0].resource != resource:
            return False
        await locks.handle_request(ForceRelease(resource))
        fan_out: FanOut[str, Reply] = FanOut()
        for server in membership.online_peers():
            call = locks.transport.call(server, ForceRelease(resource), LOCK_ATTEMPT_S)
            task = asyncio.ensure_future(call)
            fan_out.add(server, task)
        await fan_out.wait_for_responsive_nodes(membership.has_no_recent_traffic)
        return True

    async def put_drive_into_service(
        self, node: str, path: str, *, rebuild: bool = False, force: bool = False, deadline: float
    ) -> None:
        # Otherwise the drive's node decides, because only it knows whether the command would empty the drive.
        force = force or await data_guards.wait_for_data_elsewhere(self._node, node, path)
        if node == self._core.settings.node:
            await self._exchange.put_drive_into_service(path, rebuild=rebuild, force=force)
            return
        node_logs.require_configured_node(self._node, node)
        await self._exchange.send_admin_request(
            node, ActivateDriveRequest(path, rebuild, force), deadline=deadline
        )

    # ---- the layout -----------------------------------------------------------------------------
    async def get_layout(self, *, deadline: float) -> models.Layout:
        await self._exchange.refresh_stale_reports(deadline)
        return await self.layout.describe_layout(self._require_maintenance(), deadline)

    async def change_layout(
        self, wanted: models.LayoutChange, *, deadline: float
    ) -> models.LayoutPlan:
        await self._exchange.refresh_stale_reports(deadline, max_age_s=0.0)
        return await LayoutChanger(self._node, self._exchange, deadline).run(wanted)

    # ---- pools ----------------------------------------------------------------------------------

    def _choose_pool_commands(self) -> PoolCommands | UnfinalizedPools:
        unfinalized = self._require_maintenance().pools
        has_layout = self._require_engine().topology.has_layout
        return PoolCommands(self._node, self._exchange) if has_layout else unfinalized

    async def add_pool(self, parity: int | None, *, deadline: float) -> models.Pools:
        await self._choose_pool_commands().add(parity, deadline=deadline)
        return self.list_pools()

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> models.Pools:
        await self._choose_pool_commands().drain(number - 1, force=force, deadline=deadline)
        return self.list_pools()

    async def remove_pool(self, number: int, *, deadline: float) -> models.Pools:
        await self._choose_pool_commands().remove(number - 1, deadline=deadline)
        return self.list_pools()

    async def replace_node(
        self, old: str, new: str, *, force: bool, deadline: float
    ) -> models.Pools:
        if not force and not await data_guards.wait_for_data_elsewhere(self._node, old):
            await data_guards.require_data_elsewhere(self._require_engine().cluster, old)
        await self._choose_pool_commands().replace_node(old, new, deadline=deadline)
        return self.list_pools()

    # ---- upgrades -------------------------------------------------------------------------------

    async def finalize_upgrade(self, *, deadline: float) -> models.Upgrade:
        pools = self._require_maintenance().pools
        await self._node.formation.upgrade.finalize(pools.exclude_commands, deadline=deadline)
        return self.upgrade_status()

    # ---- nodes ------------------------------------------------------------------------------------
    async def fetch_readiness(self, node: str, *, deadline: float) -> models.NodeReadiness:
        return await self._send_readiness_or_stop_request(node, ReadinessRequest(), deadline)

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> models.NodeReadiness:
        return await self._send_readiness_or_stop_request(
            node, StopNodeRequest(restart, force), deadline
        )

    async def _send_readiness_or_stop_request(
        self, name: str, request: ReadinessRequest | StopNodeRequest, deadline: float
    ) -> models.NodeReadiness:
        node = self._node
        settings = node.core.settings
        # A pod's stop hook knows only its address, which differs from its id if it has joined twice.
        is_own_address = name == settings.configured_address and name not in node.core.node_names
        if name == settings.node or (name and is_own_address):
            report = await safe_shutdown.handle_readiness_or_stop_request(
                node, request, deadline=deadline
            )
        else:
            response = await node_logs.send_admin_request(
                node, self._exchange, name, request, deadline
            )
            report = _readiness_decoder.decode(response)
        return models.NodeReadiness(
            node=name,
            incarnation=report.incarnation,
            takes_writes=not report.reasons,
            hindrances=report.reasons,
        )

    # ---- logs, metrics and alerts -----------------------------------------------------------------
    async def fetch_log(
        self, node: str, after: int | None, level: models.LogLevel, *, deadline: float
    ) -> models.RecentLogLines:
        return await node_logs.fetch_log(
            self._node, self._exchange, node, ReadLogRequest(after, level), deadline=deadline
        )

    async def fetch_recent_requests(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> models.RecentRequests:
        request = ReadTraceRequest(after, failed, slow)
        return await node_logs.fetch_request_trace(
            self._node, self._exchange, node, request, deadline=deadline
        )

    async def follow_log(
        self, node: str, after: int | None, *, deadline: float
    ) -> RecordPage[bytes]:
        request = ReadLogRequest(after)
        page = await node_logs.fetch_log_page(self._node, self._exchange, node, request, deadline)
        return RecordPage(page.lines, page.next_after, page.overwritten)

    async def follow_requests(
        self, node: str, after: int | None, *, deadline: float
    ) -> RecordPage[TracedRequest]:
        request = ReadTraceRequest(after, details=True)
        page = await node_logs.fetch_trace_page(self._node, self._exchange, node, request, deadline)
        return RecordPage(page.requests, page.next_after, page.overwritten, page.dropped)

    async def fetch_support_bundle(self, node: str, *, deadline: float) -> models.SupportBundle:
        return await node_logs.fetch_support_bundle(
            self._node, self._exchange, node, deadline=deadline
        )

    async def fetch_metrics_history(
        self, node: str, *, coarse: bool, deadline: float
    ) -> models.MetricsHistory:
        return await history_status.collect_metrics_history(
            self._node, self._exchange, node, coarse=coarse, deadline=deadline
        )

    async def send_test_alert(self) -> dict[str, str]:
        return await self._node.notifier.send_test_message()
