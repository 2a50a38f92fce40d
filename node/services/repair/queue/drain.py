"""Drains the repair queue, which lists the writes that some drives missed.

The queue is stored on the drives, so it survives any failure. A commit leaves an in-doubt row, which the commit
notification removes or turns into an entry that lists the missed slots (node.services.repair.in_doubt_resolver handles
rows that stay in doubt). A drive groups its entries by those slots and counts each group, so a node reads no entry
until its group can be repaired. The groups with the fewest spare shards come first.

    work_assignment   which node coordinates a group
    queue_groups      its cursors in the group, and the backoff after failures
    queue_pages       how any node repairs, verifies and removes a page of entries
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import REPAIR_DEADLINE_S, REPAIR_INTERVAL_S, REPAIR_RUN_S
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.metrics.repair import RepairMetrics
from node.services.jobs.job import JobHandle
from node.services.repair import work_assignment
from node.services.repair.page_repair import PAGE_KEYS
from node.services.repair.queue import pages as queue_pages
from node.services.repair.queue.groups import DriveCursors, QueueGroup, Sweep
from node.services.repair.work_assignment import TAKEOVER_DELAY_S, Slots

MIN_PAGE_ENTRIES = 32  # a short queue is divided among the nodes, because its objects may be large
# A long group is repaired in key order, because a catalog lookup in order of arrival is a random read.
MIN_SWEEP_ENTRIES = 4 * PAGE_KEYS
MIN_SWEEP_SHARE = 1 / 8  # of the slot's entries, all of which the sweep reads
COUNT_RUN_S = 5.0  # of each run, while a drive has not counted its backlog


@dataclass(slots=True, kw_only=True)
class RepairStatus:
    """Repair progress for the console and metrics. `queue` is the longest queue on this node's drives."""

    queue: int = 0
    oldest_s: float = 0.0
    # Without the entries that wait for an offline drive or a rebuild.
    oldest_repairable_s: float = 0.0
    repaired: int = 0
    failed: int = 0
    last_error: str = ""


@dataclass(slots=True)
class _GroupPass:
    """A group during one pass. Only one drive is read, because the others have the same entries."""

    group: QueueGroup
    drive: DriveCursors
    retry_end: int  # entries from here on were not tried before this pass
    is_taken_over: bool = False


@dataclass(slots=True, eq=False)
class _Page:
    group: QueueGroup
    entries: tuple[drive_ops.RepairEntry, ...]
    is_retry: bool
    read_s: float = 0.0  # a retry may pass many removed entries


class RepairQueue:
    """Coordinates the repair of the groups that are assigned to this node."""

    def __init__(
        self, cluster: Cluster, dispatcher: DriveDispatcher, job: JobHandle, observer: RepairMetrics
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._job = job
        self._observer = observer
        self.status = RepairStatus()
        self._groups: dict[tuple[int, Slots], QueueGroup] = {}
        self._slot_depths: dict[bytes, int] = {}
        self._is_counted = True
        self._has_read_queue = False
        self._refreshed_at = 0.0
        # The state of the current pass.
        self._passes: dict[QueueGroup, _GroupPass] = {}
        self._due: list[QueueGroup] = []
        self._next_page: _Page | None = None
        self._running: dict[int, _Page] = {}
        self._pages_planned = 0

    @property
    def is_paused(self) -> bool:
        return self._job.paused

    def count_fewest_shards(self) -> dict[int, int]:
        """Returns, for each set with entries on this node, the fewest shards that one of them has on usable drives."""
        cluster, fewest = self._cluster, dict[int, int]()
        if not (self._has_read_queue and self._is_counted):
            for local in self._drives.local_slots():
                view = cluster.set_for_slot(local.slot_id)
                if view and local.usage and local.usage.repair_queue:
                    fewest[view.index] = view.geometry.k  # unknown, so promise nothing
        views = {group.view for group in self._groups.values()}
        usable = {v: cluster.online_slots(v) - cluster.rebuilding_slots(v) for v in views}
        for (index, missed), group in self._groups.items():
            shards = len(usable[group.view].difference(missed))
            fewest[index] = min(shards, fewest.get(index, shards))
        return fewest

    async def run_once(self, until: float | None = None) -> bool:
        """Repairs what is due, up to `until`. Returns whether anything was repaired."""
        if until is None:
            until = self._clock.monotonic() + REPAIR_RUN_S
        status, before = self.status, self.status.repaired
        while True:
            repaired, failed = status.repaired, status.failed
            await self._run_pass(until)
            # Failures among successes tend to be transient, so they get their first retry now.
            if status.repaired == repaired or status.failed == failed:
                return status.repaired != before

    async def _run_pass(self, until: float) -> None:
        try:
            await self.find_due_groups()
            await self._count_backlog(min(until, self._clock.monotonic() + COUNT_RUN_S))
            while self._may_continue(until) and (first := await self._take_page()):
                self._next_page = first
                await self._job.run_ranges(self, first, until=until)
        finally:
            if self._next_page is not None:
                self._next_page.group.unstarted.append(self._next_page.entries)
            self._passes, self._due, self._next_page, self._running = {}, [], None, {}

    def _may_continue(self, until: float) -> bool:
        return self._clock.monotonic() < until and not self._job.paused

    async def _count_backlog(self, until: float) -> None:
        if self._is_counted:
            return
        while not self._is_counted and self._may_continue(until):
            async with self._job.step():
                await self._read_summaries()
        await self.find_due_groups()

    # ---- choosing groups -------------------------------------------------------------------------
    async def find_due_groups(self) -> list[QueueGroup]:
        """Updates the status from the drives' counters, and returns the groups for this node, most urgent first."""
        await self._read_summaries()
        by_set: dict[SetView, list[QueueGroup]] = {}
        for group in self._groups.values():
            by_set.setdefault(group.view, []).append(group)
        due: list[QueueGroup] = []
        tracked: list[str] = []
        for view, groups in by_set.items():
            online = self._cluster.online_slots(view)
            rebuilding = self._cluster.rebuilding_slots(view)
            for group in groups:
                group.update_slots(online, rebuilding, self._clock.monotonic())
            own = await self._select_own_groups(view, [each for each in groups if each.targets])
            due += own
            tracked += self._report_progress(view, groups, own)
        self._job.untrack_all(keep=tracked)
        self._refreshed_at = now = self._clock.monotonic()
        self._due = sorted(due, key=lambda group: group.compute_urgency(now))
        return self._due

    async def _read_summaries(self) -> None:
        op = drive_ops.ReadBacklog(continue_count=True)
        replies = await work_assignment.ask_local_slots(self._cluster, self._drives, op)
        found: dict[tuple[SetView, Slots], dict[bytes, drive_ops.RepairGroup]] = {}
        drive_depths: Counter[bytes] = Counter()
        self._slot_depths, self._is_counted = {}, True
        for view, local, summary in replies:
            if isinstance(summary, drive_ops.BacklogSummary):
                self._is_counted &= summary.is_counted
                self._slot_depths[local.slot_id] = sum(group.count for group in summary.groups)
                drive_depths[local.drive_id] += self._slot_depths[local.slot_id]
                for reported in summary.groups:
                    found.setdefault((view, reported.missed), {})[local.slot_id] = reported
        self._has_read_queue |= bool(replies)
        known, self._groups = self._groups, {}
        for (view, missed), by_slot in found.items():
            group = known.get((view.index, missed)) or QueueGroup(view, missed)
            group.view = view
            group.update_entries(by_slot, self._clock.monotonic())
            self._groups[view.index, missed] = group
        ages_s = (self._measure_age_s(group) for group in self._groups.values())
        self.status.queue = max([*drive_depths.values(), int(not self._is_counted)])
        self.status.oldest_s = max(ages_s, default=0.0)
        self.status.oldest_repairable_s = self._measure_repairable_age_s()
        self._observer.set_repair_queue(self.status.queue, self.status.oldest_s)

    def _measure_repairable_age_s(self) -> float:
        groups = self._groups.values()
        usable = {view: self._cluster.voting_slots(view) for view in {g.view for g in groups}}
        repairable = (group for group in groups if usable[group.view].intersection(group.missed))
        return max(map(self._measure_age_s, repairable), default=0.0)

    def _measure_age_s(self, group: QueueGroup) -> float:
        return work_assignment.measure_age_s(self._clock, group.oldest_s)

    async def _select_own_groups(self, view: SetView, groups: list[QueueGroup]) -> list[QueueGroup]:
        if not groups:
            return []
        missed = [group.missed for group in groups]
        ranks = await work_assignment.count_preceding_holders(self._cluster, view, missed)
        own = []
        for group in groups:
            # The delay counts from when repair became possible, because entries age while a node is offline.
            waited_s = min(
                self._measure_age_s(group),
                self._clock.monotonic() - group.waiting_since,
                work_assignment.measure_online_time_s(self._cluster, view, group.targets),
            )
            rank, state = ranks[group.missed], self._passes.get(group)
            if waited_s >= TAKEOVER_DELAY_S * rank or (state is not None and state.is_taken_over):
                own.append(group)
                if (state := state or self._start_group_pass(group)) is not None:
                    state.is_taken_over = rank > 0  # or its own progress would end the takeover
        return own

    def _start_group_pass(self, group: QueueGroup) -> _GroupPass | None:
        drive = group.choose_drive(self._clock.monotonic())
        if drive is not None:
            self._passes[group] = _GroupPass(group, drive, drive.tried)
        return self._passes.get(group)

    def _report_progress(
        self, view: SetView, groups: list[QueueGroup], own: list[QueueGroup]
    ) -> list[str]:
        """Reports this node's groups and, if no other node does, the blocked ones. Returns the subject, if any."""
        before = work_assignment.list_preceding_members(self._cluster, view)
        blocked = [
            group
            for group in groups
            if not group.targets and all(set(group.missed).issuperset(m.slots) for m in before)
        ]
        if not own and not blocked:
            return []
        progress = self._job.track(_describe_set(view))
        progress.total = progress.done + sum(group.count for group in (*own, *blocked))
        if not own:
            progress.blocked = _describe_blocked_group(max(blocked, key=lambda each: each.count))
        else:
            is_failing = all(group.is_demoted for group in own)
            progress.blocked = self.status.last_error if is_failing else ""
        return [_describe_set(view)]

    # ---- reading pages ---------------------------------------------------------------------------
    async def _take_page(self) -> _Page | None:
        """Returns the next page of the most urgent group that has one."""
        if self._clock.monotonic() - self._refreshed_at >= REPAIR_INTERVAL_S:
            await self.find_due_groups()
        now = self._clock.monotonic()
        for group in sorted(self._due, key=lambda each: each.compute_urgency(now)):
            if group.unstarted:
                return _Page(group, group.unstarted.popleft(), is_retry=False)
            if (state := self._passes.get(group)) is not None:
                try:
                    if page := await self._read_page(state):
                        return page
                except HoldfastError:
                    self._due.remove(group)  # another drive is chosen in the next pass
        return None

    async def _read_page(self, state: _GroupPass) -> _Page | None:
        group, drive, began = state.group, state.drive, self._clock.monotonic()
        while drive.retried < state.retry_end and self._clock.monotonic() >= group.retry_at:
            entries, drive.retried = await self._list_entries(state, drive.retried, state.retry_end)
            if drive.retried >= state.retry_end:
                drive.retried = state.retry_end = 0  # retries start over in the next pass
            if entries:
                return _Page(group, entries, is_retry=True, read_s=self._clock.monotonic() - began)
        while drive.has_untried:
            if sweep := drive.sweep or self._plan_sweep(drive):
                # Even an empty page is returned, so that a pause or a more urgent group can interrupt the sweep.
                return _Page(group, await self._continue_sweep(state, sweep), is_retry=False)
            entries, drive.tried = await self._list_entries(state, drive.tried, drive.reported.tail)
            if entries:
                return _Page(group, entries, is_retry=False)
        group.finish_reading(drive, self._clock.monotonic())
        return None

    def _plan_sweep(self, drive: DriveCursors) -> Sweep | None:
        is_long = drive.count_untried() > max(
            MIN_SWEEP_ENTRIES, MIN_SWEEP_SHARE * self._slot_depths.get(drive.slot_id, 0)
        )
        return Sweep(drive.reported.tail) if is_long else None

    async def _continue_sweep(
        self, state: _GroupPass, sweep: Sweep
    ) -> tuple[drive_ops.RepairEntry, ...]:
        op = drive_ops.SweepRepairs(
            state.group.missed, state.drive.tried, sweep.end, _size_page(state), sweep.next_key
        )
        page = await self._ask_drive(state, op)
        assert isinstance(page, drive_ops.RepairSweepPage)
        state.drive.advance_sweep(sweep, page.next_key)
        return page.entries

    async def _list_entries(
        self, state: _GroupPass, start: int, end: int
    ) -> tuple[tuple[drive_ops.RepairEntry, ...], int]:
        op = drive_ops.ListRepairs(state.group.missed, start, end, _size_page(state))
        page = await self._ask_drive(state, op)
        assert isinstance(page, drive_ops.RepairEntryPage)
        return page.entries, page.next_position

    async def _ask_drive(self, state: _GroupPass, op: drive_ops.DriveOp) -> drive_ops.Reply:
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        return await self._drives.request_decoded_reply(state.drive.slot_id, op, deadline=deadline)

    # ---- the source of ranges (node.services.jobs.ranges.RangeSource) ----
    async def plan_range(self, cursor: _Page) -> tuple[bytes, _Page | None]:
        self._pages_planned += 1
        self._running[self._pages_planned] = cursor
        group = cursor.group
        request = queue_pages.PageRequest(
            self._pages_planned, group.view.index, tuple(sorted(group.targets)), cursor.entries
        )
        self._next_page = await self._take_page()
        return msgspec.msgpack.encode(request), self._next_page

    async def record_result(self, request: bytes, result: bytes) -> None:
        outcome = queue_pages.decode_outcome(result)
        page = self._running.pop(outcome.number)
        if outcome.unstarted:
            page.group.unstarted.append(tuple(page.entries[at] for at in outcome.unstarted))
        if outcome.repaired or outcome.failed:
            page.group.record_page(
                has_failed=outcome.failed > outcome.repaired,
                is_retry=page.is_retry,
                took_s=page.read_s + outcome.took_s,
                now=self._clock.monotonic(),
            )
        self.status.repaired += outcome.repaired
        self.status.failed += outcome.failed
        self.status.last_error = outcome.error or self.status.last_error
        self._observer.count_repaired_shards(outcome.shards)
        self._observer.count_incomplete_repairs(outcome.incomplete)
        self._job.track(_describe_set(page.group.view)).add(outcome.repaired, outcome.size_bytes)

    async def save_cursor(self, cursor: _Page) -> None:
        """Stores nothing: the queue itself is the progress, because repaired entries are removed."""


def _size_page(state: _GroupPass) -> int:
    share = -(-state.drive.reported.count // len(state.group.view.members))
    return min(max(share, MIN_PAGE_ENTRIES), PAGE_KEYS)


def _describe_set(view: SetView) -> str:
    return f"erasure set {view.index}"


def _describe_blocked_group(group: QueueGroup) -> str:
    if len(group.online) < group.view.read_quorum:
        return "too few drives of the set are online"
    nodes = sorted({group.view.node_of[slot] for slot in group.missed if slot < group.view.n})
    return f"drives of {', '.join(nodes)} are offline or being rebuilt"
