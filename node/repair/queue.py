"""Processes the repair queue, which lists the writes that some drives missed.

The queue is stored on the drives, so it survives any failure. A commit leaves an in-doubt row, which the commit
notification removes or turns into an entry that lists the missed slots (node.repair.in_doubt_resolver handles rows
that stay in doubt). node.repair.work_assignment assigns entries to nodes. Objects with the fewest spare shards come
first. An entry is removed when its slots have the version, never merely because no error occurred, and only a
redundancy scan confirms that repair is complete (node.repair.completion_check).
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from dataclasses import dataclass

from node import limits
from node.buckets.registry import BucketRegistry, write_retrying_stale_bucket
from node.buckets.repair_pause import RepairPauseFlag
from node.buckets.system_documents import DocumentConflict
from node.drives.dispatcher import DriveDispatcher
from node.errors import HoldfastError
from node.jobs.job import Job
from node.limits import REPAIR_CONCURRENCY, REPAIR_DEADLINE_S, REPAIR_GROUP_KEYS, REPAIR_RUN_S
from node.model.conditions import Condition
from node.observe.log import Log
from node.observe.metrics.repair import RepairMetrics
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.record import Record, RecordKind
from node.quorum.coordinator import WriteCoordinator
from node.quorum.erasure_sets import Cluster, SetView
from node.repair.key_repair import KeyRepairer, RepairResult, RepairTask
from node.repair.work_assignment import DriveQueueReader, QueuePage
from node.runtime.interfaces import Clock

# Minimum time for which a failed repair ranks behind all untried ones.
REPAIR_BACKOFF_S = 10.0
MAX_REPAIR_BACKOFF_S = 3600.0
MAX_BACKOFF_ENTRIES = 65_536  # failed objects whose backoff a node tracks

# Number of most urgent entries that are processed before the next ones.
_STEP_ENTRIES = REPAIR_CONCURRENCY * REPAIR_GROUP_KEYS


@dataclass(slots=True, kw_only=True)
class RepairStatus:
    """Repair progress for the console and metrics. `queue` is the longest queue on this node's drives."""

    queue: int = 0
    oldest_s: float = 0.0
    repaired: int = 0
    failed: int = 0
    working: bool = False
    last_error: str = ""


class _RetryBackoff:
    """Gives an object whose repair failed the lowest priority, for as long as it has been failing.

    Otherwise objects that lost too many shards would keep a node from those that it can save.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failing: dict[bytes, tuple[float, float]] = {}  # (first, last) failure time

    def record_failure(self, key: bytes) -> None:
        now = self._clock.monotonic()
        since, _ = self._failing.pop(key, (now, now))
        self._failing[key] = (since, now)
        if len(self._failing) > MAX_BACKOFF_ENTRIES:
            del self._failing[next(iter(self._failing))]

    def reset(self, key: bytes) -> None:
        self._failing.pop(key, None)

    def is_backing_off(self, key: bytes) -> bool:
        if key not in self._failing:
            return False
        since, last = self._failing[key]
        wait_s = min(max(last - since, REPAIR_BACKOFF_S), MAX_REPAIR_BACKOFF_S)
        return self._clock.monotonic() < last + wait_s


@dataclass(frozen=True, slots=True)
class DueRepair:
    """A queue entry that is due. `in_backoff` means that its repair failed recently."""

    in_backoff: bool
    spare_shards: int
    since_s: float
    view: SetView
    entry: drive_ops.PendingEntry


class RepairQueue:
    """Processes this node's share of the repair queue."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        repairer: KeyRepairer,
        writer: WriteCoordinator,
        buckets: BucketRegistry,
        observer: RepairMetrics,
        log: Log,
        pause: RepairPauseFlag,
        job: Job,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._pending = DriveQueueReader(cluster, dispatcher, writes=False)
        self._repairer = repairer
        self._writer = writer
        self._buckets = buckets
        self._observer = observer
        self._log = log
        self._job = job
        self.pause = pause
        self.status = RepairStatus()
        self._backoff = _RetryBackoff(self._clock)

    async def run_once(self, until: float | None = None) -> bool:
        """Processes the queues of this node's drives up to `until`. Returns whether anything was done."""
        if until is None:
            until = self._clock.monotonic() + REPAIR_RUN_S
        self.status.working = True
        try:
            work = await self.find_due_repairs()
            done = False
            for begin in range(0, len(work), _STEP_ENTRIES):
                if self.pause.paused:
                    break
                done |= await self._repair_batch(work[begin : begin + _STEP_ENTRIES], until)
        finally:
            self.status.working = False
        return done

    async def find_due_repairs(self) -> list[DueRepair]:
        """Returns up to REPAIR_BATCH due entries, those with the fewest spare shards first."""
        depth, oldest_s = 0, 0.0
        found: dict[bytes, DueRepair] = {}
        for first in await self._pending.read_first_pages():
            page: QueuePage | None = first
            online = self._cluster.online_slots(first.view)
            while page is not None:
                depth = max(depth, page.depth)
                oldest_s = max([oldest_s, *map(self._pending.age_s, page.entries)])
                for entry in page.entries:
                    if entry.key not in found and self._pending.is_due(page, entry):
                        margin = _count_spare_shards(page.view, entry, online)
                        waits = self._backoff.is_backing_off(entry.key)
                        found[entry.key] = DueRepair(waits, margin, entry.since_s, page.view, entry)
                if self.pause.paused:
                    break  # one page gives the queue depth; reading more would slow clients
                if len(found) > 2 * limits.REPAIR_BATCH:
                    found = _select_most_urgent(found)
                page = await self._pending.read_next_page(page)
        self.status.queue, self.status.oldest_s = depth, oldest_s if depth else 0.0
        self._observer.set_repair_queue(depth, self.status.oldest_s)
        return list(_select_most_urgent(found).values())

    async def _repair_batch(self, work: Sequence[DueRepair], until: float) -> bool:
        """Repairs a batch of entries. Returns whether anything was done."""
        tasks = []
        for one in work:
            missed = frozenset(one.entry.missed) - self._cluster.rebuilding_slots(one.view)
            if missed:
                tasks.append(RepairTask(one.view, one.entry.key, missed))
        results = await self._repairer.repair_all(
            tasks, self._job, concurrency=REPAIR_CONCURRENCY, until=until
        )
        dequeues: dict[int, list[drive_ops.DriveOp]] = {}
        done = False
        for one in work:
            if one.entry.key in results:
                done |= await self._record_outcome(one, results[one.entry.key], dequeues)
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        for view in self._cluster.views:
            if dequeue := dequeues.get(view.index):
                self._cluster.send_one_way_ops(view, range(view.n), *dequeue, deadline=deadline)
        return done

    async def _record_outcome(
        self,
        work: DueRepair,
        outcome: RepairResult | HoldfastError,
        dequeues: dict[int, list[drive_ops.DriveOp]],
    ) -> bool:
        """Counts one entry's outcome and collects the operation that dequeues it. Returns whether anything was done."""
        key = work.entry.key
        try:
            if isinstance(outcome, HoldfastError):
                raise outcome
            if outcome.below_floor:
                await self._recommit_with_new_epoch(work.view, key)
        except DocumentConflict:
            return True  # a newer version exists, with its own entry if a drive missed it
        except HoldfastError as error:
            # One failing object never stops the others; its entry stays for a later round.
            self._backoff.record_failure(key)
            self.status.failed += 1
            self.status.last_error = f"{type(error).__name__}: {error}"
            return False
        slots = tuple(sorted(outcome.repaired | outcome.below_floor))
        if slots or not outcome.missing:
            # Only these slots: another drive's entry may list slots that have not been checked yet.
            dequeue = drive_ops.MarkRepaired(key, work.entry.epoch, slots)
            dequeues.setdefault(work.view.index, []).append(dequeue)
        if outcome.missing:
            self._backoff.record_failure(key)
            if not outcome.missing <= outcome.unreachable:
                self._observer.count_incomplete_repairs(1)
            return False
        self._backoff.reset(key)
        self.status.repaired += 1
        self._observer.count_repaired_shards(len(outcome.repaired))
        return True

    async def _recommit_with_new_epoch(self, view: SetView, key: bytes) -> None:
        """Rewrites a version that is at or below a drive's floor as a new version with the same data.

        Uses the current bucket generation, because a failed DeleteBucket has fenced the older ones.
        """
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        found = await self._repairer.find_current_version(view, key, deadline=deadline)
        record = found.record
        if record is None:
            return
        shards = self._repairer.rebuild_inline_shards(found, range(view.n))
        bucket, name = records.split_catalog_key(key)
        await write_retrying_stale_bucket(
            self._writer,
            self._buckets,
            view,
            await self._buckets.get(bucket, fresh=True, deadline=deadline),
            name,
            lambda epoch, base: records.replace(record, epoch=epoch, base=base),
            shards={slot: shards.get(slot, b"") for slot in range(view.n)},
            condition=_build_same_version_condition(record),
            deadline=deadline,
        )
        self._observer.count_recommitted_version()


def _build_same_version_condition(record: Record) -> Condition:
    """Returns the condition that the key still has this version, or is absent if it is a tombstone."""

    def condition(there: Record | None) -> None:
        same = there is None if record.kind == RecordKind.TOMBSTONE else there is not None
        if not same or (there is not None and there.epoch != record.epoch):
            raise DocumentConflict("the key was overwritten during its repair")

    return condition


def _count_spare_shards(
    view: SetView, entry: drive_ops.PendingEntry, online: frozenset[int]
) -> int:
    bucket = entry.key.partition(b"\0")[0].decode(errors="replace")
    return len(online.difference(entry.missed)) - view.geometry_for(bucket).k


def _select_most_urgent(found: dict[bytes, DueRepair]) -> dict[bytes, DueRepair]:
    """Returns the first REPAIR_BATCH entries by fewest spare shards, then age. Recent failures come last."""

    def urgency(item: tuple[bytes, DueRepair]) -> tuple[bool, int, float]:
        return item[1].in_backoff, item[1].spare_shards, item[1].since_s

    urgent = heapq.nsmallest(limits.REPAIR_BATCH, found.items(), key=urgency)
    return dict(urgent)
