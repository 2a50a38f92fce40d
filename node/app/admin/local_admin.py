"""Carries out admin requests on this node, for its peers, its own admin API and its maintenance.

A node loads this module when it starts, so it must not import the admin API's models.
"""

from __future__ import annotations

import msgspec

from node.app.admin import data_guards, drive_activation, local_logs, safe_shutdown, support_bundle
from node.app.admin.messages import (
    ActivateDriveRequest,
    AdminRequest,
    MetricsHistoryRequest,
    NewDrivesRequest,
    PauseRepairRequest,
    ReadLogRequest,
    ReadTraceRequest,
    ReloadJobSettingsRequest,
)
from node.app.admin.new_drives import NewDriveHandler
from node.app.admin.safe_shutdown import ReadinessRequest, StopNodeRequest
from node.app.admin.support_bundle import SupportBundleRequest
from node.app.alerting.notifier import AlertSyncRequest
from node.app.status.interfaces import NodeStatusSource
from node.app.status.local_report import LocalReporter
from node.base.errors import ClientError, Unavailable
from node.cluster.rpc.server import CallContext

_encode = msgspec.msgpack.encode
_request_decoder = msgspec.msgpack.Decoder(AdminRequest)


class LocalAdmin:
    def __init__(self, node: NodeStatusSource, reporter: LocalReporter) -> None:
        self._node, self._reporter = node, reporter
        self.new_drives = NewDriveHandler(node, reporter)

    async def handle_admin_request(self, context: CallContext, payload: bytes) -> bytes:
        try:
            admin_request = _request_decoder.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"unknown admin request: {error}") from error
        if isinstance(admin_request, AlertSyncRequest):
            return _encode(self._node.notifier.handle_request(admin_request))
        self._node.core.guard.pacer.wake()  # the others come from an operator
        if isinstance(admin_request, ReadLogRequest):
            return _encode(local_logs.read_log(self._node.core, admin_request))
        if isinstance(admin_request, ReadTraceRequest):
            return _encode(local_logs.read_request_trace(self._node.core, admin_request))
        if isinstance(admin_request, NewDrivesRequest):
            return _encode(await self.new_drives.handle_request(admin_request))
        if isinstance(admin_request, SupportBundleRequest):
            return _encode(support_bundle.build_support_bundle(self._node))
        if isinstance(admin_request, MetricsHistoryRequest):
            return _encode(self._node.history.get_page(coarse=admin_request.coarse))
        if isinstance(admin_request, ReadinessRequest | StopNodeRequest):
            return _encode(
                await safe_shutdown.handle_readiness_or_stop_request(
                    self._node, admin_request, deadline=context.deadline
                )
            )
        maintenance = self._node.maintenance
        # An empty drive is reported as soon as the cluster is known, which is before the engine exists.
        if (
            isinstance(admin_request, ActivateDriveRequest)
            and self._node.formation.bootstrap.cluster
        ):
            await self.put_drive_into_service(
                admin_request.path,
                rebuild=admin_request.rebuild,
                force=admin_request.force,
            )
        elif maintenance is None:
            raise Unavailable("the node is waiting for its cluster")
        elif isinstance(admin_request, PauseRepairRequest):
            maintenance.engine.scheduler.controls.apply_repair_pause(admin_request.paused)
        elif isinstance(admin_request, ReloadJobSettingsRequest):
            await maintenance.engine.scheduler.controls.refresh(deadline=context.deadline)
        else:
            maintenance.scrubber.request_scrub()
        return _encode(self._reporter.build_report_for_peer())

    async def put_drive_into_service(
        self, path: str, *, rebuild: bool, force: bool = False
    ) -> None:
        maintenance = self._node.maintenance
        if maintenance and not rebuild and await maintenance.returned_drives.accept(path):
            return
        await drive_activation.put_drive_into_service(
            self._node, path, rebuild=rebuild, force=force
        )

    async def require_data_elsewhere(self, node: str, path: str) -> None:
        await data_guards.require_data_elsewhere(self._node.require_engine().cluster, node, path)
