"""Pauses repair, starts redundancy scans and scrubs, and lists or gives up unreadable objects."""

from __future__ import annotations

from node.api.admin import models
from node.app.admin import data_guards
from node.app.admin.messages import PauseRepairRequest, StartScrubRequest
from node.app.admin.peers import broadcast_admin_request
from node.app.status import job_progress, unreadable
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.base.limits import ADMIN_PAGE
from node.services.rebalance.unreadable_moves import allow_moves_without_data


class RepairAdmin:
    def __init__(
        self, node: NodeStatusSource, exchange: StatusExchange, status: ClusterStatusReporter
    ) -> None:
        self._node, self._exchange, self._status = node, exchange, status

    async def set_repair_paused(self, paused: bool, *, deadline: float) -> models.RepairStatus:
        """Stores the setting first, so that it survives restarts and nodes that miss the notification read it."""
        await require_maintenance(self._node).engine.scheduler.controls.set_repair_paused(
            paused, deadline=deadline
        )
        await broadcast_admin_request(self._exchange, PauseRepairRequest(paused), deadline=deadline)
        return self._status.repair_status()

    async def list_unreadable(self, after: str, *, deadline: float) -> models.UnreadableObjects:
        finder, cursor = require_maintenance(self._node).unreadable, unreadable.parse_cursor(after)
        page = await finder.list_page(cursor, ADMIN_PAGE, deadline=deadline)
        return unreadable.describe_page(page, self._status.repair_status().census)

    async def give_up_unreadable(self, *, records: bool, deadline: float) -> models.RepairStatus:
        maintenance = require_maintenance(self._node)
        if records:
            await maintenance.lost_documents.give_up(deadline)
        else:
            path = maintenance.engine.data_path
            await allow_moves_without_data(path.cluster, path.documents, deadline)
        return self._status.repair_status()

    async def run_redundancy_scan_and_wait(self, *, deadline: float) -> models.RedundancyScan:
        await require_maintenance(self._node).redundancy_scanner.scan_now(deadline=deadline)
        return self.get_redundancy_scan_progress()

    def start_redundancy_scan(self) -> models.RedundancyScan:
        require_maintenance(self._node).redundancy_scanner.request_scan()
        return self.get_redundancy_scan_progress()

    def get_redundancy_scan_progress(self) -> models.RedundancyScan:
        if require_maintenance(self._node).redundancy_scanner.is_running:
            damaged = {
                bytes.fromhex(drive.drive_id): drive.problem
                for each in self._exchange.reports_of_online_nodes().values()
                for drive in each.drives
                if drive.state == "corrupt"
            }
            data_guards.require_readable_catalogs(
                require_maintenance(self._node).engine.cluster, damaged
            )
        reports = self._exchange.reports_of_online_nodes()
        return job_progress.describe_redundancy_scan(self._node.core.settings.node, reports)

    async def start_scrub(self, *, deadline: float) -> models.ScrubStatus:
        require_maintenance(self._node).scrubber.request_scrub()
        await broadcast_admin_request(self._exchange, StartScrubRequest(), deadline=deadline)
        return self.scrub_status()

    def scrub_status(self) -> models.ScrubStatus:
        self._exchange.record_status_viewed()
        return job_progress.describe_scrub(
            self._exchange.reports_of_online_nodes(), self._node.formation.bootstrap.cluster
        )
