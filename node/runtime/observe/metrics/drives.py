"""Metrics of this node's drives: state, latency, load and space."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.interfaces import Clock
from node.runtime.observe.cascading_failures import FailureEvent
from node.runtime.observe.failure_prediction import FailurePredictor
from node.runtime.observe.metric_types import (
    CALL_BOUNDS_S,
    CounterFamily,
    GaugeFamily,
    HistogramCell,
    HistogramFamily,
)
from node.runtime.observe.metrics.failures import CascadeMetrics
from node.runtime.observe.metrics.integrity import IntegrityMetrics

_CHECK_BOUNDS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 2.5, 3.0, 5.0, 10.0)
_ONLINE, _HUNG = 0, 7  # values of holdfast_drive_state


class DriveMetrics:
    """Records the state, latency, load and space of drives. The label `drive` is the drive's path."""

    def __init__(
        self,
        r: CollectorRegistry,
        clock: Clock | None,
        cascades: CascadeMetrics,
        condition: FailurePredictor,
        integrity: IntegrityMetrics,
    ) -> None:
        self._clock = clock
        self._cascades = cascades
        self._condition = condition
        self._integrity = integrity
        self._cells: dict[tuple[str, str], HistogramCell] = {}
        self.checks = HistogramFamily(
            r, "rustfs_disk_state_check_duration_seconds",
            "Duration of drive state checks. A check that times out counts as 3 s.", _CHECK_BOUNDS_S,
        )  # fmt: skip
        self._check_timeouts = CounterFamily(
            r, "rustfs_disk_state_check_timeouts", "Drive state checks that timed out or were rejected.", ["set"],
        )  # fmt: skip
        self._states = GaugeFamily(
            r, "holdfast_drive_state",
            "0 online, 1 starting, 2 unformatted, 3 foreign, 4 wrong, 5 corrupt, 6 condemned, 7 hung, 8 offline.",
            ["drive"],
        )  # fmt: skip
        self._seconds = HistogramFamily(
            r, "holdfast_drive_operation_duration_seconds",
            "Duration of drive operations. Small operations are sampled.", CALL_BOUNDS_S, ["drive", "operation"],
        )  # fmt: skip
        self._total = GaugeFamily(r, "holdfast_drive_total_bytes", "File system size.", ["drive"])
        self._free = GaugeFamily(
            r, "holdfast_drive_free_bytes", "File system free space.", ["drive"]
        )
        self._reserve = GaugeFamily(
            r, "holdfast_drive_reserve_bytes", "Space reserved for deletes and repair.", ["drive"]
        )
        self._live = GaugeFamily(
            r, "holdfast_drive_live_bytes", "Space that current data and metadata take.", ["drive"]
        )
        self._reclaimable = GaugeFamily(
            r, "holdfast_drive_reclaimable_bytes", "Space of deleted data that is not free yet.", ["drive"],
        )  # fmt: skip
        self._unconverted = GaugeFamily(
            r, "holdfast_drive_unconverted_bytes", "Data that has yet to be converted after a finalized upgrade.",
            ["drive"],
        )  # fmt: skip
        self._delays = GaugeFamily(
            r, "holdfast_drive_delay_seconds", "How long operations wait for the drive; 0 if not noticeably.",
            ["drive"],
        )  # fmt: skip
        self._saturated = GaugeFamily(
            r, "holdfast_drive_saturated", "1 if the drive is online and working, but operations queue for it.",
            ["drive"],
        )  # fmt: skip
        self.sync_seconds = HistogramFamily(
            r, "holdfast_drive_sync_duration_seconds", "Duration of catalog syncs, sampled by drive state checks.",
            CALL_BOUNDS_S, ["drive"],
        )  # fmt: skip

    def record_state_check(self, seconds: float) -> None:
        self.checks.cell().observe(seconds)

    def count_state_check_timeout(self, set_drive: str) -> None:
        self._check_timeouts.cell(set_drive).value += 1.0
        if not self._condition.is_slowdown_shared:  # otherwise the load explains it
            self._cascades.record_event(FailureEvent.DRIVE_CHECK_TIMEOUT)

    def set_drive_state(self, drive: str, state: int) -> None:
        self._states.cell(drive).value = float(state)
        self._integrity.corrupt_blocks.cell(drive)
        stalled_with_others = state == _HUNG and self._condition.is_slowdown_shared
        self._condition.set_out_of_service(
            drive, state != _ONLINE, is_error=not stalled_with_others
        )

    def forget_drive(self, drive: str) -> None:
        """Drops the gauges of a drive that has left, so that no alert keeps firing for it."""
        space = (self._total, self._free, self._reserve, self._live, self._reclaimable)
        for family in (self._states, self._unconverted, self._delays, self._saturated, *space):
            family.remove_series(drive)
        self._condition.members.pop(drive, None)

    def record_operation(self, drive: str, operation: str, seconds: float) -> None:
        cell = self._cells.get((drive, operation))
        if cell is None:
            cell = self._cells[drive, operation] = self._seconds.cell(drive, operation)
        cell.observe(seconds)

    def set_drive_usage(self, drive: str, total: int, free: int, reserve: int) -> None:
        self._total.cell(drive).value = float(total)
        self._free.cell(drive).value = float(free)
        self._reserve.cell(drive).value = float(reserve)

    def set_drive_contents(
        self, drive: str, *, live: int, reclaimable: int, unconverted: int
    ) -> None:
        self._live.cell(drive).value = float(live)
        self._reclaimable.cell(drive).value = float(reclaimable)
        self._unconverted.cell(drive).value = float(unconverted)

    def set_drive_load(self, drive: str, delay_s: float, *, saturated: bool) -> None:
        self._delays.cell(drive).value = delay_s
        self._saturated.cell(drive).value = float(saturated)

    def is_suspect(self, drive: str) -> bool:
        stats = self._condition.members.get(drive)
        return stats is not None and stats.is_suspect

    def record_sync_duration(self, drive: str, s: float) -> None:
        self.sync_seconds.cell(drive).observe(s)
        if self._clock is not None:
            self._condition.record_latency(drive, s, self._clock.monotonic())
