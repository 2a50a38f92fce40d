"""Deletes a tombstone once every drive of its erasure set has committed it and holds no older version.

The model-checked rule: tombstone T may be dropped when every drive of the set either has T marked committed and
synced, with nothing older, or holds nothing and has a floor at or above T (as does a drive that already dropped T).
Both states are stable, so responses may be old or from different moments, two nodes may collect the same tombstone,
and an interrupted range is simply repeated. A drive that drops T raises its floor to at least its promise for the key,
in the same synced batch.

Every drive must also have held T for COLLECT_GRACE_S, which is longer than any listing takes, so no listing sees one
drive before it had the tombstone and another after it dropped it. The drives check that themselves.

A vacant slot is left out: its drive never responds again, and its next drive gets the others' floors with its rebuild.
The other drives must be a majority, and online for COLLECT_GRACE_S since the loss, so that their nodes know of it and
no listing still has a page of the lost drive.

A floor applies to all keys of a drive. Raising it forces a retry of any write of a new key that has just read its
epochs, and turns a repair below it into a new write. Floors therefore rise in large steps, usually one for a whole
pass (see `round_up_floor`), and a pass starts only after the repair queue has drained, unless that takes too long.

One member of each set coordinates its passes (node.services.repair.tombstones.passes), and all nodes run their ranges
(node.services.repair.tombstones.ranges). A pass skips the tombstones that are too young. If they are many, the next
pass waits until they are due, so that each is skipped about once.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass

from node.base.errors import HoldfastError
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, COLLECT_STRAY_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.metrics.repair import RepairMetrics
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.repair.tombstones.passes import (
    CursorStore,
    PassCursor,
    TombstonePass,
    list_tombstones,
)
from node.services.repair.tombstones.ranges import RangeOutcome

COLLECT_RUN_S = 40.0
COLLECT_MAX_DEFER_S = 3600.0  # how long the repair queue may defer collection
MIN_PASS_INTERVAL_S = 30.0
SKIPPED_PER_S = 200  # the tombstones that a pass leaves delay the next one at this rate

_COUNT_ONLY = drive_ops.ListTombstones(after=b"\xff")  # above every key


@dataclass(slots=True)
class _SetSchedule:
    """When the passes over one set are due, in monotonic time. `problem` is what the last one ran into."""

    cursors: CursorStore
    next_sweep_at: float
    next_pass_at: float = 0.0
    pass_started_at: float = 0.0
    lacking: int = 0
    vacant: frozenset[int] = frozenset()
    vacant_since: float = 0.0  # with all other drives online
    problem: str = ""


class TombstoneCollector:
    """Coordinates the collection in this node's share of the erasure sets."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        job: JobHandle,
        observer: RepairMetrics,
        busy: Callable[[], bool],
    ) -> None:
        """`busy` returns whether repairs are waiting."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._job = job
        self._observer = observer
        self._busy = busy
        self._busy_since: float | None = None
        self._created_at = cluster.clock.monotonic()
        self._schedules: dict[int, _SetSchedule] = {}
        self.collected = 0

    async def run_once(self) -> None:
        """Starts or continues the passes that are due, for at most COLLECT_RUN_S."""
        cluster, now = self._cluster, self._clock.monotonic()
        if not self._busy():
            self._busy_since = None
        elif self._busy_since is None:
            self._busy_since = now
        depths = {view.index: await self._count_tombstones(view) for view in cluster.views}
        self._observer.set_tombstone_count(max(depths.values(), default=0))
        # A set that got its first keys during the count waits for the next run.
        mine = [v for v in cluster.views if v.index in depths and self.is_coordinator(v)]
        self._schedules = {view.index: self._get_schedule(view) for view in mine}
        self._job.untrack_all(keep=[_describe_set(view) for view in mine])
        outcomes = await asyncio.gather(
            *(self._collect_in_set(view, depths[view.index], now + COLLECT_RUN_S) for view in mine),
            return_exceptions=True,  # the other sets continue
        )
        for outcome in outcomes:
            if outcome is not None:
                raise outcome

    def is_coordinator(self, view: SetView) -> bool:
        """Sets take their online members in turn, starting with the second: the first runs the cluster-wide jobs."""
        online = {member.node for member in self._cluster.online_members(view)}
        names = [member.node for member in view.members if member.node in online]
        return bool(names) and names[(view.index + 1) % len(names)] == self._cluster.me

    def _get_schedule(self, view: SetView) -> _SetSchedule:
        return self._schedules.get(view.index) or _SetSchedule(
            CursorStore(self._cluster, self._documents, view.index),
            next_sweep_at=self._created_at + COLLECT_STRAY_S,
        )

    def _find_local_slot(self, view: SetView) -> int | None:
        member, online = view.by_node.get(self._cluster.me), self._cluster.online_slots(view)
        return next((slot for slot in member.slots if slot in online), None) if member else None

    async def _count_tombstones(self, view: SetView) -> int:
        if (slot := self._find_local_slot(view)) is not None:
            with contextlib.suppress(HoldfastError):  # the drive has just gone offline
                return (await list_tombstones(self._cluster, view, slot, _COUNT_ONLY)).depth
        return 0

    async def _collect_in_set(self, view: SetView, depth: int, until: float) -> None:
        schedule, now = self._schedules[view.index], self._clock.monotonic()
        blocker = self._find_blocker(view)
        is_due = now >= schedule.next_pass_at and (depth > 0 or now >= schedule.next_sweep_at)
        if not depth:
            schedule.problem = ""
        try:
            if is_due and not blocker and not self._job.paused:
                cursor = await schedule.cursors.load()
                if cursor is None and self._is_deferred_for_repairs():
                    blocker = "the repair queue is drained first"
                elif not await self._run_pass(view, depth, cursor, until):
                    return
        except HoldfastError as error:
            schedule.problem = str(error)
            schedule.next_pass_at = self._clock.monotonic() + MIN_PASS_INTERVAL_S
            self._job.track(_describe_set(view)).blocked = schedule.problem
            raise
        progress = self._job.track(_describe_set(view))
        progress.blocked = (blocker if depth else "") or schedule.problem
        if not progress.blocked:
            progress.finish()

    def _find_blocker(self, view: SetView) -> str:
        schedule, now = self._schedules[view.index], self._clock.monotonic()
        missing = len(view.occupied) - len(self._cluster.voting_slots(view))
        if missing or schedule.vacant != view.vacant:
            schedule.vacant, schedule.vacant_since = view.vacant, now
        if missing:
            return f"{missing} of {view.n} drives are offline or being rebuilt"
        if len(view.vacant) >= view.read_quorum:
            return f"{len(view.vacant)} of {view.n} drives are lost"
        if view.vacant and now < schedule.vacant_since + COLLECT_GRACE_S:
            return "requests that may have read a lost drive end first"
        return ""

    def _is_deferred_for_repairs(self) -> bool:
        since = self._busy_since
        return since is not None and self._clock.monotonic() < since + COLLECT_MAX_DEFER_S

    async def _run_pass(
        self, view: SetView, depth: int, cursor: PassCursor | None, until: float
    ) -> bool:
        """Continues the pass at `cursor`, or starts one. Returns whether it is complete."""
        schedule = self._schedules[view.index]
        if cursor is None:
            self._job.track(_describe_set(view)).finish()
            cursor = self._start_pass(view)
        progress = self._job.track(_describe_set(view))
        progress.total, progress.blocked, schedule.problem = progress.done + depth, "", ""

        def record_outcome(outcome: RangeOutcome) -> None:
            self.collected += outcome.collected
            schedule.lacking += outcome.lacking
            progress.add(outcome.collected)
            self._observer.count_collected_tombstones(outcome.collected)
            self._observer.count_uncollectable_tombstones(outcome.lacking)

        source = TombstonePass(
            self._cluster, self._job, view, schedule.cursors, depth, record_outcome
        )
        if not await self._job.run_ranges(source, cursor, until=until):
            return False
        await schedule.cursors.save(None)
        wait_s = min(await self._count_tombstones(view) / SKIPPED_PER_S, COLLECT_AFTER_S)
        schedule.next_pass_at = schedule.pass_started_at + max(wait_s, MIN_PASS_INTERVAL_S)
        if schedule.lacking:
            schedule.problem = f"{schedule.lacking} tombstones wait for a drive to be repaired"
        return True

    def _start_pass(self, view: SetView) -> PassCursor:
        """Returns the first cursor. A sweep reads every drive, to find what an interrupted range left on some."""
        schedule, now = self._schedules[view.index], self._clock.monotonic()
        schedule.pass_started_at, schedule.lacking = now, 0
        slots: tuple[int, ...] = (self._find_local_slot(view) or 0,)
        if now >= schedule.next_sweep_at:
            slots, schedule.next_sweep_at = view.occupied, now + COLLECT_STRAY_S
        return PassCursor(slots, self._clock.now() - COLLECT_AFTER_S - COLLECT_GRACE_S)


def _describe_set(view: SetView) -> str:
    return f"erasure set {view.index}"
