"""Puts the drives of any node into service, and shows and changes their layout."""

from __future__ import annotations

from node.api.admin import models
from node.app.admin import data_guards
from node.app.admin.layout.changer import LayoutChanger
from node.app.admin.local_admin import LocalAdmin
from node.app.admin.messages import ActivateDriveRequest
from node.app.admin.peers import call_peer, require_configured_node
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.base.errors import DeadlineExceeded


class DriveAdmin:
    def __init__(
        self,
        node: NodeStatusSource,
        exchange: StatusExchange,
        status: ClusterStatusReporter,
        local: LocalAdmin,
    ) -> None:
        self._node, self._exchange, self._status, self._local = node, exchange, status, local

    async def put_drive_into_service(
        self, node: str, path: str, *, rebuild: bool = False, force: bool = False, deadline: float
    ) -> None:
        # Otherwise the drive's node decides, because only it knows whether the command would empty the drive.
        force = force or await data_guards.wait_for_data_elsewhere(self._node, node, path)
        if node == self._node.core.settings.node:
            await self._local.put_drive_into_service(path, rebuild=rebuild, force=force)
            return
        require_configured_node(self._node, node)
        request = ActivateDriveRequest(path, rebuild, force)
        try:
            await call_peer(self._node, node, request, deadline=deadline)
        except DeadlineExceeded as error:
            raise DeadlineExceeded(
                f"{node} has not answered in time. If `holdfast drive list` shows no change, "
                "run the command on that node"
            ) from error

    async def get_layout(self, *, deadline: float) -> models.Layout:
        await self._exchange.refresh_stale_reports(deadline)
        return await self._status.layout.describe_layout(require_maintenance(self._node), deadline)

    async def change_layout(
        self, wanted: models.LayoutChange, *, deadline: float
    ) -> models.LayoutPlan:
        await self._exchange.refresh_stale_reports(deadline, max_age_s=0.0)
        return await LayoutChanger(
            self._node, self._exchange, self._local.new_drives, deadline
        ).run(wanted)
