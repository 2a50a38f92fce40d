"""Exchanges status reports and administrative requests between nodes.

Peers are polled in the background with a 2 s timeout, and their reports are cached with their age, so a page never
waits for an offline node. Polling is frequent while a user views the status, the layout needs a decision or repair is
in progress. Otherwise it slows down, because it is a sixth of an idle cluster's work.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable

import msgspec

from node.app.alerting.notifier import AlertSyncRequest
from node.app.status import data_guards, drive_activation, safe_shutdown, support_bundle
from node.app.status.admin_messages import (
    ActivateDriveRequest,
    AdminRequest,
    LogPage,
    MetricsHistoryRequest,
    NewDrivesRequest,
    PauseRepairRequest,
    ReadLogRequest,
    ReadTraceRequest,
    ReloadJobSettingsRequest,
    TracePage,
)
from node.app.status.drive_facts import build_drive_facts, list_online_drives
from node.app.status.interfaces import NodeStatusSource
from node.app.status.local_report import LocalReporter
from node.app.status.new_drives import NewDriveHandler
from node.app.status.reports import (
    DriveReport,
    NodeReport,
)
from node.app.status.safe_shutdown import ReadinessRequest, StopNodeRequest
from node.app.status.support_bundle import SupportBundleRequest
from node.base.errors import ClientError, Unavailable
from node.base.limits import (
    ADMIN_PAGE,
    RESOLVE_INTERVAL_S,
    STATUS_REPORT_IDLE_INTERVAL_S,
    STATUS_REPORT_INTERVAL_S,
    TRACE_DETAILS_PAGE,
    TRACE_DETAILS_S,
)
from node.cluster.layout.assessment import Facts
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext
from node.runtime.observe.log import LEVELS, recent
from node.runtime.observe.metrics_history import HistoryPage
from node.runtime.observe.ring_buffers import TracedRequest


class _LogLevel(msgspec.Struct):
    level: str = ""


_encode = msgspec.msgpack.encode
_report_decoder = msgspec.msgpack.Decoder(NodeReport)
_level_decoder = msgspec.json.Decoder(_LogLevel)
_request_decoder = msgspec.msgpack.Decoder(AdminRequest)


class StatusExchange:
    """Serves this node's status report and caches those of its peers, with their monotonic arrival times."""

    def __init__(self, node: NodeStatusSource) -> None:
        self._node, self._core = node, node.core
        self.local = LocalReporter(node)
        self.new_drives = NewDriveHandler(node, self.local)
        self.cached: dict[str, tuple[float, NodeReport]] = {}
        self._last_online: dict[str, DriveReport] = {}
        self._repaired: list[tuple[float, int]] = []  # samples for the rate
        self._polled_at = self._viewed_at = -STATUS_REPORT_IDLE_INTERVAL_S

    # ---- polling and peer requests --------------------------------------------------------------
    async def poll_peers(self, deadline: float) -> None:
        """Background job: requests a status report from every online peer when one is due."""
        node = self._node
        if not self.is_poll_due():
            return
        self._polled_at = node.core.clock.monotonic()
        await self._collect_reports(RpcMethod.INFO, b"", deadline)
        now = node.core.clock.monotonic()
        reports = self.reports_of_online_nodes()
        self._last_online.update((d.drive_id, d) for d in list_online_drives(reports))
        self._repaired.append((now, sum(f.repaired for f in reports.values())))
        del self._repaired[:-30]

    async def refresh_stale_reports(
        self, deadline: float, max_age_s: float = STATUS_REPORT_INTERVAL_S
    ) -> None:
        """Polls now if polling had slowed down, so that a single command shows the present state."""
        self.record_status_viewed()
        membership = self._core.membership
        fresh_at = self._core.clock.monotonic() - max_age_s
        fresh = {peer for peer, (at, _) in self.cached.items() if at >= fresh_at}
        if not fresh.issuperset(membership.online_peers()):
            silent = membership.has_no_recent_traffic
            await self._collect_reports(RpcMethod.INFO, b"", deadline, silent)

    def is_poll_due(self) -> bool:
        now = self._core.clock.monotonic()
        if (
            now - self._viewed_at < STATUS_REPORT_IDLE_INTERVAL_S
            or now - self._polled_at >= STATUS_REPORT_IDLE_INTERVAL_S
        ):
            return True
        if (maintenance := self._node.maintenance) and maintenance.layout.is_due():
            return True  # its next step waits for these reports
        reported = self.reports_of_online_nodes()
        # Under load, some writes are always in doubt for a moment.
        return len(reported) <= len(self._core.membership.online_peers()) or any(
            f.queue or f.list_runs("rebuild") or f.undecided_oldest_s > RESOLVE_INTERVAL_S
            for f in reported.values()
        )

    def handle_report_request(self, _context: CallContext, _payload: bytes) -> bytes:
        return _encode(self.local.build_report())

    async def handle_admin_request(self, context: CallContext, payload: bytes) -> bytes:
        try:
            admin_request = _request_decoder.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"unknown admin request: {error}") from error
        if isinstance(admin_request, ReadLogRequest):
            return _encode(self.read_log(admin_request))
        if isinstance(admin_request, AlertSyncRequest):
            return _encode(self._node.notifier.handle_request(admin_request))
        if isinstance(admin_request, ReadTraceRequest):
            return _encode(self.read_request_trace(admin_request))
        if isinstance(admin_request, NewDrivesRequest):
            return _encode(await self.new_drives.handle_request(admin_request))
        if isinstance(admin_request, SupportBundleRequest):
            return _encode(support_bundle.build_support_bundle(self._node))
        if isinstance(admin_request, MetricsHistoryRequest):
            return _encode(self.read_metrics_history(admin_request))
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
        return _encode(self.local.build_report())

    async def put_drive_into_service(
        self, path: str, *, rebuild: bool, force: bool = False
    ) -> None:
        await drive_activation.put_drive_into_service(
            self._node, path, rebuild=rebuild, force=force
        )

    # ---- recent log lines and requests ------------------------------------------------------------
    def read_log(self, admin_request: ReadLogRequest) -> LogPage:
        """Returns this node's recent log lines. They are also available during cluster bootstrap."""
        lowest = LEVELS.get(admin_request.level, 0)
        first = self._initial_page_cursor()

        def wanted(line: bytes) -> bool:
            return LEVELS.get(_level_decoder.decode(line).level, lowest) >= lowest

        after = None if admin_request.after is None else admin_request.after - first
        lines, at = recent.read_page(after, wanted, ADMIN_PAGE)
        return LogPage(lines, first + at, recent.count_overwritten(after))

    def read_request_trace(self, admin_request: ReadTraceRequest) -> TracePage:
        first = self._initial_page_cursor()
        every = not (admin_request.failed or admin_request.slow)

        def wanted(request: TracedRequest) -> bool:
            return (
                every
                or (admin_request.failed and request.failed)
                or (admin_request.slow and request.slow)
            )

        after = None if admin_request.after is None else admin_request.after - first
        trace = self._core.trace
        if admin_request.details:
            trace.detailed_until = self._core.clock.monotonic() + TRACE_DETAILS_S
            requests, at = trace.read_page(after, wanted, TRACE_DETAILS_PAGE)
        else:
            requests, at = trace.read_page(after, wanted, ADMIN_PAGE)
            requests = tuple(msgspec.structs.replace(each, details=None) for each in requests)
        return TracePage(requests, first + at, trace.count_overwritten(after), trace.dropped)

    def read_metrics_history(self, admin_request: MetricsHistoryRequest) -> HistoryPage:
        return self._node.history.get_page(coarse=admin_request.coarse)

    def _initial_page_cursor(self) -> int:
        """Returns the first cursor value. It grows with each start, so that a reader can follow across restarts."""
        return self._core.incarnation * 1000

    # ---- the reports of all nodes ----
    def is_any_drive_rebuilding(self) -> bool:
        if self._core.dispatcher.is_any_slot_rebuilding():
            return True
        alive = self._core.membership.online_peers()
        return any(r.list_runs("rebuild") for peer, (_, r) in self.cached.items() if peer in alive)

    def list_known_drives(self) -> list[DriveReport]:
        """Returns the last report of each drive that has been online since this node started."""
        return list(self._last_online.values())

    def collect_drive_facts(self) -> Facts:
        return build_drive_facts(self.reports_of_online_nodes())

    async def require_data_elsewhere(self, node: str, path: str) -> None:
        await data_guards.require_data_elsewhere(self._node.require_engine().cluster, node, path)

    async def send_admin_request(
        self, peer: str, admin_request: AdminRequest, *, deadline: float
    ) -> bytes:
        """Sends a request to one peer and returns the encoded response, or raises the peer's error."""
        return await self._core.peers.call(
            peer, RpcMethod.ADMIN, _encode(admin_request), deadline=deadline
        )

    async def broadcast_admin_request(
        self, admin_request: AdminRequest, *, deadline: float
    ) -> None:
        """Sends a request to every online peer and caches their reports, without waiting for unresponsive peers."""
        silent = self._core.membership.has_no_recent_traffic
        await self._collect_reports(RpcMethod.ADMIN, _encode(admin_request), deadline, silent)

    async def _collect_reports(
        self,
        method: RpcMethod,
        payload: bytes,
        deadline: float,
        silent: Callable[[str], bool] = lambda _peer: False,
    ) -> None:
        """Calls every online peer and caches the responses. Does not wait for peers that `silent` selects."""
        node = self._node
        fan_out: FanOut[str, bytes] = FanOut()
        for peer in node.core.membership.online_peers():
            fan_out.add(peer, node.core.peers.call(peer, method, payload, deadline=deadline))
        await fan_out.wait_for_responsive_nodes(silent)
        now = node.core.clock.monotonic()
        for peer, answer in fan_out.results.items():
            self.cached[peer] = (now, _report_decoder.decode(answer))

    def record_status_viewed(self) -> None:
        """Records that a user is viewing the status, which makes polling more frequent for a while."""
        self._viewed_at = self._core.clock.monotonic()

    def reports_of_online_nodes(self) -> dict[str, NodeReport]:
        alive = self._core.membership.online_peers()
        cached = {peer: reported for peer, (_, reported) in self.cached.items() if peer in alive}
        return {self._core.settings.node: self.local.build_report(), **cached}

    def median_peer_wall_clock(self) -> float:
        """Returns the median wall-clock time of the peers, or this node's time if none has reported one."""
        now, alive = self._core.clock.monotonic(), self._core.membership.online_peers()
        clocks = [
            reported.clock_s + now - at
            for peer, (at, reported) in self.cached.items()
            if peer in alive and reported.clock_s
        ]
        return statistics.median(clocks) if clocks else self._core.clock.now()

    def repairs_per_second(self, repaired: int) -> float:
        if not self._repaired:
            return 0.0
        began, before = self._repaired[0]
        seconds = self._core.clock.monotonic() - began
        return max(repaired - before, 0) / seconds if seconds > 0 else 0.0
