"""Builds this node's status report from its drives and background jobs."""

from __future__ import annotations

from functools import cached_property

from msgspec.structs import replace

from node.app.status.interfaces import NodeStatusSource
from node.app.status.problems.local import list_own_problems
from node.app.status.problems.settings import digest_equal_settings
from node.app.status.reports import (
    DriveReport,
    ErasureSetScanReport,
    NodeReport,
    RebalanceReport,
    RedundancyScanReport,
    SlotReport,
)
from node.base.model.standby import StandbyStatus
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.drives.startup_classification import DriveStartupState
from node.runtime.system.drive_locations import DriveLocation
from node.services.repair.scan.scanner import RedundancyScanner
from node.storage_engine.errors import mentions_no_space


class LocalReporter:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node, self._core = node, node.core
        self._locations: dict[str, DriveLocation] = {}
        self._in_memory: list[str] = []
        self._located_drives: int | None = None  # the mask of the drives that were online then
        self._moved, self._progress_at = 0, node.core.clock.monotonic()

    def have_drives_changed(self) -> bool:
        return self._core.dispatcher.online_drives_bitmask() != self._located_drives

    async def locate_drives(self) -> None:
        machine, drives = self._core.machine, self._core.dispatcher
        online = drives.online_drives_bitmask()
        in_use = DriveState.STARTING, DriveState.UNFORMATTED, DriveState.ONLINE  # others may hang
        paths = tuple(each.path for each in drives.local_drives() if each.state in in_use)
        self._locations, self._in_memory = await machine.files.run(
            lambda: (machine.locate_drives(paths), machine.list_folders_in_memory(paths))
        )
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
        known = drive.number, drive.path, drive.drive_id.hex(), state.name.lower()
        fault = DriveFault.NO_SPACE if mentions_no_space(drive.detail) else drive.fault
        if usage is None:
            return DriveReport(*known, problem=problem, fault=fault)
        # The scrubber's own state is newer than the last drive check.
        newer = maintenance.scrubber.get_drive_state(drive.drive_id) if maintenance else None
        scrub = newer or usage.scrub
        is_requested = bool(maintenance and maintenance.scrubber.is_about_to_start(drive.drive_id))
        return DriveReport(
            *known,
            usage.total_bytes,
            usage.free_bytes,
            scrub.finished_s,
            scrub.started_s > 0 or is_requested,
            scrub.faults,
            usage.full,
            scrub.keys,
            scrub.size_bytes,
            usage.keys_estimate,
            problem,
            fault=fault,
            is_in_memory=drive.path in self._in_memory,
            cleared_slots=usage.cleared_slots,
            uses_segments=usage.uses_segments,
            unconverted_bytes=usage.unconverted_bytes,
            live_bytes=usage.live_bytes if usage.formatted else None,
            reclaimable_bytes=usage.reclaimable_bytes if usage.formatted else None,
            delay_s=drive.delay_s,
            saturated=drive.saturated,
            reserve_bytes=usage.reserve_bytes,
            location=self._locations.get(drive.path, DriveLocation()),
            slots=tuple(
                SlotReport(slot_id.hex(), each.live_bytes, each.rebuilding, each.lacks_data)
                for slot_id, each in usage.slots or ((drive.drive_id, usage),)
                if each.formatted
            ),
        )

    @cached_property
    def setting_digests(self) -> dict[str, bytes]:
        return digest_equal_settings(self._core.settings, self._core.inbound.me.keys.links[0])

    def build_report_for_peer(self) -> NodeReport:
        problems = tuple(list_own_problems(self._node))
        return replace(self.build_report(), problems=problems, settings=self.setting_digests)

    def build_report(self) -> NodeReport:
        node = self._node
        drives = tuple(
            self._build_drive_report(drive) for drive in node.core.dispatcher.local_drives()
        )
        maintenance = node.maintenance
        # Any other part of a URL, even the host, can be a token.
        schemes = tuple(url.value.partition(":")[0] for url in node.core.settings.alert_urls)
        if maintenance is None:
            return NodeReport(drives, alert_schemes=schemes)
        status, resolver = maintenance.repairs.status, maintenance.resolver.status
        moving = maintenance.rebalancer.status
        now = node.core.clock.monotonic()
        # Drive checks are seconds old, while the repair job's count may be almost a minute old.
        depths = [
            d.usage.repair_queue for d in node.core.dispatcher.local_drives() if d.usage is not None
        ]
        preparing = _list_preparing_paths(node.formation.bootstrap.cluster, drives)
        every = maintenance.engine.scheduler.build_reports()
        runs = tuple(run for run in every if run.job != "rebuild" or run.subject not in preparing)
        if not moving.problem or moving.moved != self._moved:
            self._moved, self._progress_at = moving.moved, now
        return NodeReport(
            drives,
            max(depths, default=status.queue),
            status.oldest_s,
            resolver.undecided,
            status.repaired,
            maintenance.engine.scheduler.is_paused("repair"),
            census=_build_redundancy_scan_report(maintenance.redundancy_scanner, now),
            undecided_oldest_s=resolver.oldest_s,
            move=RebalanceReport(
                moving.moved,
                moving.moved_bytes,
                problem=moving.problem,
                stalled_s=now - self._progress_at,
            ),
            lifecycle=maintenance.engine.lifecycle.status,
            replication_problem=maintenance.replication.status.problem,
            inventory_problem=maintenance.engine.inventories.problem,
            originals_problem=maintenance.waiting.describe_originals(),
            alerts=node.alerts.active,
            clock_s=node.core.clock.now(),
            pending_alerts=node.alerts.pending,
            jobs=runs,
            console_port=node.core.settings.console_listen[1],
            fewest_shards=maintenance.repairs.count_fewest_shards(),
            oldest_repairable_s=status.oldest_repairable_s,
            closing_paths=self._list_closing_paths(),
            standby=self.get_standby_status(),
            alert_schemes=schemes,
            replication_causes=maintenance.replication.status.causes,
        )

    def get_standby_status(self) -> StandbyStatus | None:
        engine = self._node.engine
        return engine.standby.control.get_cached_status() if engine else None

    def _list_closing_paths(self) -> tuple[str, ...]:
        clients, bootstrap = self._core.drive_clients, self._node.formation.bootstrap
        return tuple(
            probe.path
            for probe in bootstrap.finder.probes
            if probe.member is None and probe.path not in bootstrap.enrollment.adding
            if probe.kind is DriveStartupState.FORMER
            or (probe.kind is DriveStartupState.CLOSED and clients[probe.drive].is_exiting)
        )


def _list_preparing_paths(
    layout: ClusterLayout | None, drives: tuple[DriveReport, ...]
) -> set[str]:
    """Returns the drives whose rebuild job at most prepares empty slots for a change, so that no shard is missing."""
    if layout is None or not layout.plan:
        return set()
    serving = {slot.id for each in layout.sets_with_keys for slot in each.slots}
    return {d.path for d in drives if not any(s.is_rebuilding and s.id in serving for s in d.slots)}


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
        seconds = 0.0 if scanner.is_running else -1.0
    else:
        seconds = now - progress.began
    return RedundancyScanReport(finished_s, sets, seconds=seconds, problem=scanner.problem)
