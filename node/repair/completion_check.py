"""Confirms that repair is complete with a redundancy scan that starts after the last repair and finds nothing.

A repair, a drive rebuild or the return of a node or drive invalidates the last scan. The first online node then
starts a new one once the queues have drained and every drive is online. Degraded keys go into the repair queues of
their holders, and this repeats until a scan finds none: repair ends on a shard count, never on the absence of
errors. SCAN_INTERVAL_FACTOR limits the share of time spent scanning.
"""

from __future__ import annotations

from collections.abc import Callable

from node.limits import REDUNDANCY_SCAN_PAGE, REPAIR_DEADLINE_S
from node.observe.log import Log
from node.observe.metrics.repair import RepairMetrics
from node.protocol import drive_ops
from node.quorum.erasure_sets import Cluster
from node.quorum.slot_requests import run_ops_on_slots
from node.repair.queue import RepairQueue
from node.repair.redundancy_scan import DegradedKey, RedundancyReport, RedundancyScanner

MIN_SCAN_INTERVAL_S = 15.0  # between two automatic scans
SCAN_INTERVAL_FACTOR = 9.0  # times the last scan's duration: at most a tenth of the time
CAUGHT_UP_AGE_S = 10.0  # repair has caught up when no queue entry is older


class RepairCompletionCheck:
    """Starts redundancy scans after repair and queues the degraded keys that they find."""

    def __init__(
        self,
        cluster: Cluster,
        report: RedundancyScanner,
        repairs: RepairQueue,
        rebuilding: Callable[[], bool],
        observer: RepairMetrics,
        log: Log,
    ) -> None:
        """`rebuilding` returns whether any node is known to be rebuilding a drive."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._scanner = report
        self._repairs = repairs
        self._rebuilding = rebuilding
        self._observer = observer
        self._log = log
        self._wanted = False
        self._all_online = True
        self._repaired = 0
        self._not_before = 0.0

    async def run_once(self, until: float) -> None:
        """Requests a scan if one is due, and continues the running one."""
        self._update_scan_needed()
        if self._wanted and self._can_start_scan():
            self._wanted = False
            self._scanner.request_scan()
        report = await self._scanner.run_once(until)
        if report is not None:
            await self._handle_scan_report(report)

    def _update_scan_needed(self) -> None:
        status = self._repairs.status
        there = all(len(self._cluster.online_slots(v)) == v.n for v in self._cluster.views)
        back = there and not self._all_online
        if status.queue or status.repaired != self._repaired or back or self._rebuilding():
            self._wanted = True
        self._repaired, self._all_online = status.repaired, there

    def _can_start_scan(self) -> bool:
        status = self._repairs.status
        return (
            self._cluster.is_leader()
            and self._all_online
            and not self._repairs.pause.paused
            and not self._rebuilding()
            and not self._scanner.is_running
            and (not status.queue or status.oldest_s < CAUGHT_UP_AGE_S)
            and self._clock.monotonic() >= self._not_before
        )

    async def _handle_scan_report(self, report: RedundancyReport) -> None:
        took_s = report.finished_s - report.began_s
        pause_s = max(MIN_SCAN_INTERVAL_S, took_s * SCAN_INTERVAL_FACTOR)
        self._not_before = self._clock.monotonic() + pause_s
        if report.is_healthy:
            self._log.info("redundancy scan found all objects healthy", objects=report.object_count)
            return
        self._wanted = True
        if not report.degraded:
            return  # a drive did not respond
        self._observer.count_incomplete_repairs(len(report.degraded))
        self._log.warning(
            "redundancy scan found degraded objects; queueing repairs",
            lacking=len(report.degraded),
            unreadable=sum(each.unreadable for each in report.sets),
        )
        for begin in range(0, len(report.degraded), REDUNDANCY_SCAN_PAGE):
            await self._enqueue_repairs(report.degraded[begin : begin + REDUNDANCY_SCAN_PAGE])

    async def _enqueue_repairs(self, degraded: list[DegradedKey]) -> None:
        for view in self._cluster.views:
            wanted: dict[int, list[drive_ops.DriveOp]] = {}
            for degraded_key in degraded:
                if degraded_key.set_index == view.index and degraded_key.holders:
                    entry = drive_ops.EnqueueRepair(
                        degraded_key.key, degraded_key.epoch, tuple(sorted(degraded_key.missed))
                    )
                    for slot in degraded_key.holders:
                        wanted.setdefault(slot, []).append(entry)
            if wanted:
                deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
                await run_ops_on_slots(self._cluster, view, wanted, deadline=deadline)
