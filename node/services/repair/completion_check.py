"""Starts the scans that confirm that repair is complete. They cover what has changed, once the queues have drained.

    a missed write           Its key is counted before its entry is removed (node.services.repair.queue.pages), so it
                             needs no scan. Every other write is on all drives, which synced it before acknowledging.
    a layout change          Each move is verified, so it needs no scan either.
    a rebuild                It has written every key of its erasure set, so that set is scanned. The scan is due
                             until the leader has stored that it ended, so it survives a power-off or a new leader.
    relaxed durability       A drive that returns may have lost writes that it acknowledged, so its set is scanned.
    a degraded result        Its degraded keys are counted again, or its set is scanned if they are not all known.

All sets are scanned after any of these if the cluster is so small that this takes a moment, which keeps the status
current. Scans queue the degraded keys that they find, and repeat until they find none. SCAN_INTERVAL_FACTOR limits the
share of time spent on them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.repair import RepairMetrics
from node.services.repair.queue.drain import RepairQueue
from node.services.repair.scan.report import SetRedundancy
from node.services.repair.scan.scanner import RedundancyScanner

MIN_SCAN_INTERVAL_S = 15.0  # between two automatic scans
SCAN_INTERVAL_FACTOR = 9.0  # times the last scan's duration: at most a tenth of the time
CAUGHT_UP_AGE_S = 10.0  # repair has caught up when no queue entry is older
SMALL_CLUSTER_KEYS = 20_000


class RepairCompletionCheck:
    """The first online node starts the scans. Each node follows up on its own degraded results."""

    def __init__(
        self,
        cluster: Cluster,
        scanner: RedundancyScanner,
        repairs: RepairQueue,
        rebuilding: Callable[[], bool],
        observer: RepairMetrics,
        log: Log,
    ) -> None:
        """`rebuilding` returns whether any node is known to be rebuilding a drive."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._scanner = scanner
        self._repairs = repairs
        self._rebuilding = rebuilding
        self._observer = observer
        self._log = log
        self._has_changed = False  # in any way since the last scan began
        # No node can tell the leader of an outage of its own, so its start counts as one.
        is_relaxed = cluster.topology.durability == "relaxed"
        self._sets_to_scan = {view.index for view in cluster.views if is_relaxed}
        self._repaired = 0
        self._ranges = cluster.topology.ranges
        self._not_before = 0.0
        self._scanned_s = 0.0  # spent on the running scan, without its outages and pauses

    async def run_once(self, until: float) -> None:
        """Requests a scan if one is due, and continues the running one."""
        await self._scanner.load_checkpoint()  # or an interrupted scan would absorb the request
        complete = self._record_changes()
        if self._can_start_scan():
            if self._is_full_scan_needed():
                self._request_full_scan(complete)
            else:
                await self._verify_changes(complete)
        began = self._clock.monotonic()
        report = await self._scanner.run_once(until)
        if report is not None or self._scanner.is_running:
            self._scanned_s += self._clock.monotonic() - began
        if report is not None:
            self._record_result(report.sets, self._scanned_s)
            self._scanned_s = 0.0

    def _record_changes(self) -> list[SetView]:
        """Notes what needs a scan. Returns the sets whose drives are all online and rebuilt."""
        cluster, status = self._cluster, self._repairs.status
        self._sets_to_scan &= {view.index for view in cluster.views}
        complete = []
        for view in cluster.views:
            if self._scanner.is_set_complete(view):
                complete.append(view)
            elif cluster.rebuilding_slots(view) or cluster.topology.durability == "relaxed":
                self._sets_to_scan.add(view.index)
        is_whole = len(complete) == len(cluster.views) and not self._sets_to_scan
        if status.queue or status.repaired != self._repaired or not is_whole or self._rebuilding():
            self._has_changed = True
        if cluster.topology.ranges != self._ranges and not cluster.is_rebalancing:
            self._has_changed |= bool(self._ranges)  # storing the first layout moves nothing
            self._ranges = cluster.topology.ranges
        self._repaired = status.repaired
        return complete

    def _can_start_scan(self) -> bool:
        status = self._repairs.status
        return (
            not self._repairs.is_paused
            and not self._scanner.is_running
            and (not status.queue or status.oldest_s < CAUGHT_UP_AGE_S)
            and self._clock.monotonic() >= self._not_before
        )

    def _is_full_scan_needed(self) -> bool:
        cluster = self._cluster
        if any(view.vacant for view in cluster.views):
            return False  # it would wait for a drive that may never be added
        # A node without a slot cannot estimate the number of keys.
        has_slot = any(cluster.me in view.by_node for view in cluster.views)
        keys = self._scanner.estimate_key_count([view.index for view in cluster.views])
        return has_slot and keys < SMALL_CLUSTER_KEYS

    def _request_full_scan(self, complete: Sequence[SetView]) -> None:
        is_whole = len(complete) == len(self._cluster.views) and not self._rebuilding()
        is_due = self._has_changed or any(map(self._scanner.has_unverified_replacement, complete))
        is_moving = self._cluster.topology.former_ranges is not None  # keys would count twice
        if is_due and is_whole and not is_moving and self._cluster.is_leader():
            self._has_changed = False
            self._sets_to_scan.clear()
            self._scanner.request_scan()

    async def _verify_changes(self, complete: Sequence[SetView]) -> None:
        began, is_leader = self._clock.monotonic(), self._cluster.is_leader()
        rechecked: list[SetRedundancy] = []
        for view in complete:
            result = self._scanner.results.get(view.index)
            is_unverified = self._scanner.has_unverified_replacement(view)
            if is_leader and (is_unverified or view.index in self._sets_to_scan):
                self._scanner.request_scan([view.index])
            elif result is not None and not result.is_healthy:
                if result.lists_all_problems:
                    self._not_before = began + MIN_SCAN_INTERVAL_S  # also if it fails
                    rechecked.append(await self._scanner.recheck_degraded_keys(view))
                else:
                    self._scanner.request_scan([view.index])
            self._sets_to_scan.discard(view.index)
        if rechecked:
            self._record_result(rechecked, self._clock.monotonic() - began)

    def _record_result(self, sets: Sequence[SetRedundancy], took_s: float) -> None:
        pause_s = max(MIN_SCAN_INTERVAL_S, took_s * SCAN_INTERVAL_FACTOR)
        self._not_before = self._clock.monotonic() + pause_s
        if all(each.is_healthy for each in sets):
            self._log.info(
                "redundancy scan found all objects healthy",
                objects=sum(each.objects for each in sets),
                sets=[each.index for each in sets],
            )
            return
        self._has_changed = True
        if degraded := sum(each.degraded_count for each in sets):
            self._observer.count_incomplete_repairs(degraded)
            self._log.warning(
                "redundancy scan found degraded objects; queueing repairs",
                lacking=degraded,
                unreadable=sum(each.unreadable for each in sets),
            )
