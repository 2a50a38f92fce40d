"""Exchanges status reports and administrative requests between nodes.

Peers are polled in the background with a 2 s timeout, and their reports are cached with their age, so a page never
waits for an offline node. Polling is frequent while a user views the status or repair is in progress. Otherwise it
slows down, because it is a sixth of an idle cluster's work.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable

import msgspec

from node.app.notifications.notifier import AlertSyncRequest
from node.app.status import data_guards, safe_shutdown, support_bundle
from node.app.status.interfaces import NodeStatusSource
from node.app.status.safe_shutdown import ReadinessRequest, StopNodeRequest
from node.app.status.support_bundle import SupportBundleRequest
from node.base.errors import ClientError, DriveFailed, Unavailable
from node.base.limits import (
    ADMIN_PAGE,
    BOOTSTRAP_TIMEOUT_S,
    RESOLVE_INTERVAL_S,
    STATUS_REPORT_IDLE_INTERVAL_S,
    STATUS_REPORT_INTERVAL_S,
    TRACE_DETAILS_PAGE,
    TRACE_DETAILS_S,
)
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext
from node.runtime.observe.alerts import Alert
from node.runtime.observe.log import LEVELS, recent
from node.runtime.observe.metrics_history import HistoryPage
from node.runtime.observe.ring_buffers import TracedRequest
from node.runtime.system.drive_locations import DriveLocation
from node.services.jobs.progress import ProgressReport
from node.services.object_jobs.lifecycle import LifecycleStatus
from node.services.repair.scan.scanner import RedundancyScanner


class DriveReport(msgspec.Struct, array_like=True, frozen=True):
    """The status of one drive, as reported by its node."""

    index: int
    path: str
    drive_id: str
    state: str
    total_bytes: int = 0
    free_bytes: int = 0
    scrubbed_s: float = 0.0  # Unix time of the last full scrub, or of formatting; 0 if unknown
    scrubbing: bool = False
    scrub_faults: int = 0  # in the current or last pass
    full: bool = False
    scrub_keys: int = 0  # read in that pass
    scrub_bytes: int = 0
    keys: int = 0  # estimated total
    problem: str = ""  # why it is not in service
    uses_segments: bool = False
    unconverted_bytes: int = 0
    live_bytes: int | None = None  # None from older versions, like the next two
    reclaimable_bytes: int | None = None
    delay_s: float | None = None
    saturated: bool = False
    reserve_bytes: int | None = None  # None from older versions
    location: DriveLocation = DriveLocation()


class ErasureSetScanReport(msgspec.Struct, array_like=True, frozen=True):
    """The result for one erasure set in a node's last redundancy scan."""

    index: int
    n: int
    k: int
    objects: int
    tombstones: int
    tombstones_short: int
    unreadable: int
    by_shards: dict[int, int]
    every_drive: bool
    whole: bool
    silent: tuple[str, ...] = ()  # drives that failed to respond
    unasked: dict[int, int] = {}


class RedundancyScanReport(msgspec.Struct, array_like=True, frozen=True):
    """A node's last and current redundancy scans. `finished_s` is 0 if none has ended, `seconds` < 0 if none runs."""

    finished_s: float = 0.0
    sets: tuple[ErasureSetScanReport, ...] = ()
    keys: int = 0
    expected: int = 0
    seconds: float = -1.0
    problem: str = ""


class RebalanceReport(msgspec.Struct, array_like=True, frozen=True):
    """What a node has moved since the placement changed."""

    moved: int = 0
    moved_bytes: int = 0
    keys_left: int = 0
    rate: float = 0.0
    problem: str = ""


class NodeReport(msgspec.Struct, array_like=True, frozen=True):
    """A node's drive and background job status, as sent to peers. New fields may only be appended.

    Progress is read from `jobs` alone. Nodes of 4c66aa2b read it from `fills`, `census.keys`, `census.expected`,
    `move.keys_left` and `move.rate`, so those are still sent.
    """

    drives: tuple[DriveReport, ...]
    queue: int = 0
    oldest_s: float = 0.0
    undecided: int = 0
    repaired: int = 0
    paused: bool = False
    fills: tuple[tuple[str, int, int, float, str], ...] = ()  # path, done, total, seconds, blocked
    census: RedundancyScanReport = RedundancyScanReport()
    undecided_oldest_s: float = 0.0
    move: RebalanceReport = RebalanceReport()
    lifecycle: LifecycleStatus = msgspec.field(default_factory=LifecycleStatus)
    replication_problem: str = ""  # why it is blocked
    inventory_problem: str = ""  # why inventory reports are blocked
    alerts: tuple[Alert, ...] = ()
    clock_s: float = 0.0  # its Unix time; 0 from older versions
    pending_alerts: tuple[Alert, ...] = ()
    jobs: tuple[ProgressReport, ...] | None = None  # None while the node starts
    fewest_shards: dict[int, int] = {}  # of a queued key, by erasure set

    def list_runs(self, job: str) -> list[ProgressReport]:
        return [run for run in self.jobs or () if run.job == job]


class PauseRepairRequest(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Tells a node to pause or resume repair. Returns `NodeReport`."""

    paused: bool


class ActivateDriveRequest(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Tells a node to put the drive at `path` into service, after emptying it if `rebuild` is set.

    `holdfast drive accept` and `drive rebuild` send it for a replaced or damaged drive. Returns `NodeReport`.
    """

    path: str
    rebuild: bool = False
    force: bool = False  # the sender has checked that the data exists elsewhere, or gives it up


class ReadLogRequest(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Requests the log lines after the cursor `after`, at `level` or above. Returns `LogPage`."""

    after: int | None = None
    level: str = "debug"


class ReadTraceRequest(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Requests recent S3 requests, optionally only failed or slow ones. Returns `TracePage`.

    `details` also makes the node record the details of the requests that follow. Older nodes ignore it.
    """

    after: int | None = None
    failed: bool = False
    slow: bool = False
    details: bool = False


class StartScrubRequest(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """Tells a node to start a scrub. Returns `NodeReport`."""


class MetricsHistoryRequest(msgspec.Struct, array_like=True, frozen=True, tag=9):
    """Requests the metrics of the last minutes, or hours if `coarse`. Returns `HistoryPage`."""

    coarse: bool = False


class ReloadJobSettingsRequest(msgspec.Struct, array_like=True, frozen=True, tag=20):
    """Tells a node that an operator has changed the settings of a job. Returns `NodeReport`."""


class LogPage(msgspec.Struct, array_like=True, frozen=True):
    lines: tuple[bytes, ...]
    next_after: int
    overwritten: int = 0


class TracePage(msgspec.Struct, array_like=True, frozen=True):
    requests: tuple[TracedRequest, ...]
    next_after: int
    overwritten: int = 0
    dropped: int = 0


class _LogLevel(msgspec.Struct):
    level: str = ""


_encode = msgspec.msgpack.encode
_report_decoder = msgspec.msgpack.Decoder(NodeReport)
_level_decoder = msgspec.json.Decoder(_LogLevel)
AdminRequest = (
    PauseRepairRequest
    | ActivateDriveRequest
    | AlertSyncRequest
    | ReadLogRequest
    | ReadTraceRequest
    | MetricsHistoryRequest
    | ReadinessRequest
    | StopNodeRequest
    | StartScrubRequest
    | SupportBundleRequest
    | ReloadJobSettingsRequest
)
_request_decoder = msgspec.msgpack.Decoder(AdminRequest)


class StatusExchange:
    """Builds this node's status report and caches those of its peers, with their monotonic arrival times."""

    def __init__(self, node: NodeStatusSource) -> None:
        self._node, self._core = node, node.core
        self.cached: dict[str, tuple[float, NodeReport]] = {}
        self._locations: dict[str, DriveLocation] = {}
        self._located_drives: int | None = None  # the mask of the drives that were online then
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
        self._repaired.append(
            (now, sum(f.repaired for f in self.reports_of_online_nodes().values()))
        )
        del self._repaired[:-30]

    async def refresh_stale_reports(self, deadline: float) -> None:
        """Polls now if polling had slowed down, so that a single command shows the present state."""
        self.record_status_viewed()
        membership = self._core.membership
        fresh_at = self._core.clock.monotonic() - STATUS_REPORT_INTERVAL_S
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
        reported = self.reports_of_online_nodes()
        # Under load, some writes are always in doubt for a moment.
        return len(reported) <= len(self._core.membership.online_peers()) or any(
            f.queue
            or f.list_runs("rebuild")
            or f.move.moved
            or f.undecided_oldest_s > RESOLVE_INTERVAL_S
            for f in reported.values()
        )

    def handle_report_request(self, _context: CallContext, _payload: bytes) -> bytes:
        return _encode(self.build_local_report())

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
                admin_request.path, rebuild=admin_request.rebuild, force=admin_request.force
            )
        elif maintenance is None:
            raise Unavailable("the node is waiting for its cluster")
        elif isinstance(admin_request, PauseRepairRequest):
            maintenance.engine.scheduler.controls.apply_repair_pause(admin_request.paused)
        elif isinstance(admin_request, ReloadJobSettingsRequest):
            await maintenance.engine.scheduler.controls.refresh(deadline=context.deadline)
        else:
            maintenance.scrubber.request_scrub()
        return _encode(self.build_local_report())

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

    # ---- this node's report -------------------------------------------------------------------------
    def have_drives_changed(self) -> bool:
        return self._core.dispatcher.online_drives_bitmask() != self._located_drives

    async def locate_drives(self) -> None:
        machine, drives = self._core.machine, self._core.dispatcher
        online = drives.online_drives_bitmask()
        in_use = DriveState.STARTING, DriveState.UNFORMATTED, DriveState.ONLINE  # others may hang
        paths = tuple(each.path for each in drives.local_drives() if each.state in in_use)
        self._locations = await machine.files.run(machine.locate_drives, paths)
        self._located_drives = online

    def _build_drive_report(self, drive: LocalDriveStatus) -> DriveReport:
        usage = drive.usage
        maintenance = self._node.maintenance
        stuck = maintenance.rollback_recovery.stuck.get(drive.path, "") if maintenance else ""
        problem = ". ".join(filter(None, (drive.detail, stuck)))
        state = drive.state
        if (
            state is DriveState.UNFORMATTED
            and drive.index not in self._node.formation.bootstrap.left_empty
        ):
            state = DriveState.STARTING  # it is being formatted
        known = drive.index, drive.path, drive.drive_id.hex(), state.name.lower()
        if usage is None:
            return DriveReport(*known, problem=problem)
        # The scrubber's own state is newer than the last drive check.
        scrub = (
            maintenance.scrubber.states.get(drive.drive_id, usage.scrub)
            if maintenance
            else usage.scrub
        )
        return DriveReport(
            *known,
            usage.total_bytes,
            usage.free_bytes,
            scrub.finished_s,
            scrub.started_s > 0,
            scrub.faults,
            usage.full,
            scrub.keys,
            scrub.size_bytes,
            usage.keys_estimate,
            problem,
            uses_segments=usage.uses_segments,
            unconverted_bytes=usage.unconverted_bytes,
            live_bytes=usage.live_bytes if usage.formatted else None,
            reclaimable_bytes=usage.reclaimable_bytes if usage.formatted else None,
            delay_s=drive.delay_s,
            saturated=drive.saturated,
            reserve_bytes=usage.reserve_bytes,
            location=self._locations.get(drive.path, DriveLocation()),
        )

    def build_local_report(self) -> NodeReport:
        node = self._node
        drives = tuple(
            self._build_drive_report(drive) for drive in node.core.dispatcher.local_drives()
        )
        maintenance = node.maintenance
        if maintenance is None:
            return NodeReport(drives)
        status, resolver = maintenance.repairs.status, maintenance.resolver.status
        moving = maintenance.rebalancer.status
        now = node.core.clock.monotonic()
        # Drive checks are seconds old, while the repair job's count may be almost a minute old.
        depths = [
            d.usage.repair_queue for d in node.core.dispatcher.local_drives() if d.usage is not None
        ]
        runs = tuple(maintenance.engine.scheduler.build_reports())
        rebuilds = tuple(
            (r.subject, r.done, r.total, r.done / r.rate_per_s if r.rate_per_s else 0.0, r.blocked)
            for r in runs
            if r.job == "rebuild"
        )
        moves = [run for run in runs if run.job == "rebalance"]
        left, rate = sum(run.remaining for run in moves), sum(run.rate_per_s for run in moves)
        return NodeReport(
            drives,
            max(depths, default=status.queue),
            status.oldest_s,
            resolver.undecided,
            status.repaired,
            maintenance.engine.scheduler.is_paused("repair"),
            rebuilds,
            _build_redundancy_scan_report(maintenance.redundancy_scanner, now),
            resolver.oldest_s,
            RebalanceReport(moving.moved, moving.moved_bytes, left, rate, moving.problem),
            maintenance.engine.lifecycle.status,
            maintenance.replication.status.problem,
            maintenance.engine.inventories.problem,
            node.alerts.active,
            node.core.clock.now(),
            node.alerts.pending,
            jobs=runs,
            fewest_shards=maintenance.repairs.count_fewest_shards(),
        )

    def is_any_drive_rebuilding(self) -> bool:
        if self._core.dispatcher.rebuilding_drives_bitmask():
            return True
        alive = self._core.membership.online_peers()
        return any(r.list_runs("rebuild") for peer, (_, r) in self.cached.items() if peer in alive)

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
        return {self._core.settings.node: self.build_local_report(), **cached}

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

    async def put_drive_into_service(
        self, path: str, *, rebuild: bool, force: bool = False
    ) -> None:
        paths = self._core.settings.local_drive_paths
        if path not in paths:
            raise ClientError(f"this node has no drive {path}; its drives are {', '.join(paths)}")
        index = paths.index(path)
        if not rebuild and await self._accept_rolled_back_drive(index):
            return
        if not force or len(self._core.settings.volumes) == 1:
            cluster = self._node.require_engine(explain=True).cluster
            data_guards.require_data_elsewhere(cluster, cluster.me, path)
        if rebuild:
            node = self._node
            deadline = node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
            try:
                await node.core.dispatcher.request_by_drive_index(
                    index, drive_ops.RetireContents(), deadline=deadline
                )
            except DriveFailed as error:
                raise ClientError(f"{path} cannot be rebuilt: {error}") from error
        await self._node.formation.bootstrap.accept_empty_drive(index)

    async def _accept_rolled_back_drive(self, index: int) -> bool:
        """Accepts a rolled-back drive with its current contents. Returns False if the drive is not rolled back."""
        node = self._node
        drive = node.core.dispatcher.local_drives()[index]
        if drive.fault != DriveFault.ROLLED_BACK or node.maintenance is None:
            return False
        known = node.maintenance.rollback_check.drive_watermarks(drive.drive_id)
        deadline = node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        if not await node.maintenance.rollback_recovery.is_needed_as_it_is(drive.drive_id):
            return True  # its rebuild starts by itself
        try:
            await node.core.dispatcher.request_by_drive_index(
                index, drive_ops.AcceptRollback(known), deadline=deadline
            )
        except DriveFailed as error:
            raise ClientError(
                f"{drive.path} cannot be accepted with its current contents: {error}"
            ) from error
        node.core.dispatcher.check_health_now(drive.drive_id)
        node.maintenance.redundancy_scanner.request_scan()  # nothing has queued the lost writes
        return True


def _build_redundancy_scan_report(scanner: RedundancyScanner, now: float) -> RedundancyScanReport:
    """Returns the report of this node's redundancy scan. `now` is monotonic time."""
    last, progress = scanner.last, scanner.progress
    sets: tuple[ErasureSetScanReport, ...] = ()
    if last is not None:
        sets = tuple(
            ErasureSetScanReport(
                each.index,
                each.n,
                each.k,
                each.objects,
                each.tombstones,
                each.degraded_tombstones,
                each.unreadable,
                dict(each.by_shards),
                each.all_drives_responded,
                each.is_healthy,
                tuple(sorted(each.unresponsive)),
                {shards: objects for shards, objects in each.unverified.items() if objects},
            )
            for each in last.sets
        )
    finished_s = last.finished_s if last is not None else 0.0
    if progress is None:
        return RedundancyScanReport(
            finished_s, sets, seconds=0.0 if scanner.is_running else -1.0, problem=scanner.problem
        )
    return RedundancyScanReport(
        finished_s, sets, progress.keys, progress.expected, now - progress.began, scanner.problem
    )
