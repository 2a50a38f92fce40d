"""Coordinates the scans that apply lifecycle rules. Their key ranges run on all nodes (lifecycle_actions).

The leader node scans every bucket with rules once per day (UTC), and a bucket again after its settings change. A scan
covers only the prefixes of the enabled rules. Its cursor is stored, so it resumes after a restart or on another node.
After a failure, the bucket is rescanned hourly, and the failure stays in the status until a scan succeeds.
A bucket whose expirations wait for the event queue is rescanned as soon as that has room.

The stored document extends that of older releases. They resume from its `place`, and drop the other fields. Either
kind of node then repeats some work after the other, which is harmless.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Awaitable, Callable, Container, Sequence
from dataclasses import dataclass
from itertools import islice

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import JOB_RETRY_INTERVAL_S, LIFECYCLE_INTERVAL_S
from node.base.model.lifecycle_rules import LIFECYCLE, merge_prefixes
from node.base.protocol.bucket_labels import DOCUMENT_PREFIX
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.buckets import BucketMetrics
from node.services.buckets.change_feed import MAX_CHANGED_BUCKETS, BucketChangeFeed
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.object_jobs import lifecycle_actions as actions
from node.services.object_jobs.bucket_ranges import (
    BucketRange,
    list_buckets_with_setting,
    plan_bucket_range,
)
from node.services.object_jobs.cold_storage import ColdStorageJob
from node.services.object_jobs.expiration_events import ExpirationEvents
from node.services.object_jobs.lifecycle_actions import LifecycleRequest, LifecycleResult
from node.services.objects.store import ObjectStore

LIFECYCLE_RUN_S = 50.0
MAX_FAILED_BUCKETS = 100  # with this many, the retry scans all buckets
MAX_WAITING_BUCKETS = 100  # further ones count as failed
CHANGE_MARGIN_S = 10.0  # for clock skew and for changes in flight
_NAME = "lifecycle/progress"
_DAILY, _RESCAN = "daily scan", "changed buckets"
_NEVER = -1


class LifecycleCursor(msgspec.Struct, frozen=True):
    """Where a scan continues: with the bucket's uploads, then with its first prefix from `prefix`, after `key`."""

    bucket: str = ""
    key: str = ""
    prefix: str = ""
    uploads_done: bool = False


class LifecycleScan(msgspec.Struct):
    """A scan of the sorted `buckets`, or of all. `failures` has the first failure in each bucket."""

    buckets: list[str] | None = None
    place: LifecycleCursor = LifecycleCursor()
    listed: int = 0
    failures: dict[str, str] = {}


class LifecycleProgress(msgspec.Struct):
    """The stored progress of the job. Its size does not depend on the number of buckets."""

    place: LifecycleCursor = LifecycleCursor()  # of the daily scan
    finished_s: float = 0.0  # wall-clock time when all buckets were last complete
    failed: dict[str, str] = {}  # by bucket, from finished scans
    day: int = _NEVER  # on which the last daily scan began
    daily: LifecycleScan | None = None
    last_listed: int = 0  # by the last daily scan
    rescan: LifecycleScan | None = None
    changed: set[str] = set()  # buckets for the next rescan
    changes_known_s: float = 0.0  # wall-clock time up to which `changed` is complete
    waiting: dict[str, set[str]] = {}  # by bucket, each `EventsNotQueued.target` that held it up


class LifecycleStatus(msgspec.Struct, array_like=True):
    """Counters of the scans that this node coordinated since it started. It is sent to peers: only append fields."""

    bucket: str = ""  # "" when idle
    expired: int = 0
    protected: int = 0  # due, but locked or not yet replicated
    finished_s: float = 0.0
    problem: str = ""
    cold_objects: int = 0  # as of the last cold storage sweep
    cold_bytes: int = 0


@dataclass(slots=True)
class _ScanRanges:
    """Plans the ranges of one scan, across all of its buckets."""

    objects: ObjectStore
    scan: LifecycleScan
    buckets: Sequence[str]
    target_recovered_s: float
    on_result: Callable[[str, LifecycleResult], None]
    store_progress: Callable[[], Awaitable[None]]

    async def plan_range(self, cursor: LifecycleCursor) -> tuple[bytes, LifecycleCursor | None]:
        for index in range(bisect_left(self.buckets, cursor.bucket), len(self.buckets)):
            bucket = self.buckets[index]
            start = cursor if bucket == cursor.bucket else LifecycleCursor(bucket)
            if (planned := await self._plan_in_bucket(start)) is not None:
                request, following = planned
                return actions.encode(request), following or self._find_next_bucket(bucket)
        return actions.encode(LifecycleRequest(BucketRange(""))), None  # an empty range

    async def _plan_in_bucket(
        self, cursor: LifecycleCursor
    ) -> tuple[LifecycleRequest, LifecycleCursor | None] | None:
        """Returns the bucket's next range, if any, and the cursor after it unless it is the last."""
        bucket = cursor.bucket
        found = await actions.read_rules(self.objects, bucket)
        if found is None:
            return None
        generation, rules = found[0].generation, found[1]
        prefixes = merge_prefixes(rule.prefix for rule in rules if rule.acts_on_versions)
        prefixes = [prefix for prefix in prefixes if prefix >= cursor.prefix]
        if not cursor.uploads_done and any(rule.upload_days is not None for rule in rules):
            following = msgspec.structs.replace(cursor, uploads_done=True)
            request = LifecycleRequest(BucketRange(bucket), generation, uploads=True)
            return request, following if prefixes else None
        if not prefixes:
            return None
        after = cursor.key if cursor.key.startswith(prefixes[0]) else ""
        keys = await plan_bucket_range(
            self.objects.cluster, BucketRange(bucket, prefixes[0], after)
        )
        request = LifecycleRequest(keys, generation, target_recovered_s=self.target_recovered_s)
        if keys.until:
            return request, LifecycleCursor(bucket, keys.until, keys.prefix, True)
        return request, LifecycleCursor(bucket, "", prefixes[1], True) if prefixes[1:] else None

    def _find_next_bucket(self, bucket: str) -> LifecycleCursor | None:
        index = bisect_right(self.buckets, bucket)
        return LifecycleCursor(self.buckets[index]) if index < len(self.buckets) else None

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        outcome = actions.decode_result(result)
        bucket = actions.decode_request(request).keys.bucket
        self.scan.listed += outcome.listed
        if outcome.failure and len(self.scan.failures) < MAX_FAILED_BUCKETS:
            self.scan.failures.setdefault(bucket, outcome.failure)
        self.on_result(bucket, outcome)
        return None if outcome.rest is None else actions.encode(outcome.rest)

    async def save_cursor(self, cursor: LifecycleCursor) -> None:
        self.scan.place = cursor
        await self.store_progress()


class LifecycleJob:
    """Scans buckets daily and applies their lifecycle rules."""

    def __init__(
        self,
        objects: ObjectStore,
        cold: ColdStorageJob,
        documents: DocumentStore,
        job: JobHandle,
        observer: BucketMetrics,
        log: Log,
        day_s: float,
    ) -> None:
        self._cluster = objects.cluster
        self._clock = objects.cluster.clock
        self._objects = objects
        self._cold = cold
        self._documents = documents
        self._job = job
        self._observer = observer
        self._log = log
        self._day_ns = int(day_s * 1e9)
        self._poll_s = min(LIFECYCLE_INTERVAL_S, day_s / 20)
        self._retry_s = day_s / 24
        self._next_run_at = self._retries_at = 0.0
        self._changes = BucketChangeFeed(objects.buckets, self._cluster)
        self._progress = LifecycleProgress()
        self._stored: bytes | None = None  # the document as it was last read or written
        self._buckets_with_rules: list[str] | None = None  # for the running daily scan
        self._has_scanned = False
        self._problem = ""  # why no scan can run
        self._cold_problem = ""
        self.status = LifecycleStatus()
        self._events = ExpirationEvents(objects, documents)
        job.handle_ranges(
            actions.LifecycleActions(objects, cold, self._events, job, day_s).run_range
        )

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + actions.LIFECYCLE_DEADLINE_S

    async def run_once(self) -> None:
        """Starts ranges for at most LIFECYCLE_RUN_S. When idle, checks every LIFECYCLE_INTERVAL_S."""
        status, there = self.status, self._cold.status
        if not self._cluster.is_leader():
            status.bucket = status.problem = ""
            status.cold_objects = status.cold_bytes = 0
            self._buckets_with_rules = None
            self._changes.mark_gap()
            self._job.untrack_all()
            return
        status.cold_objects, status.cold_bytes = there.objects, there.size_bytes
        if self._cold_problem and not there.problem:  # a target has recovered
            self._next_run_at = self._retries_at = 0.0
        self._cold_problem = there.problem
        now = self._clock.monotonic()
        if now >= self._next_run_at and not self._job.paused:
            self._next_run_at = now + self._poll_s
            self._problem = ""
            try:
                await self._continue_scans(now + LIFECYCLE_RUN_S)
                unresolved = await self._events.resolve_all()
                self._problem = next(iter(unresolved.values()), "")
                await self._resume_waiting_buckets(unresolved)
            except HoldfastError as error:
                self._problem = str(error)
            if self._problem or self._progress.failed or self._progress.waiting:
                self._next_run_at = min(self._next_run_at, now + JOB_RETRY_INTERVAL_S)
        self._update_reported_problem()

    async def _resume_waiting_buckets(self, unresolved: Container[str]) -> None:
        """Asks the queue instead of trying, because a scan of a large bucket is expensive."""
        progress = self._progress
        ready = {
            bucket
            for bucket, targets in progress.waiting.items()
            if bucket not in unresolved
            and any(not target or not self._events.find_obstacle(target) for target in targets)
        }
        if ready:
            progress.changed |= ready
            self._stop_waiting(ready)
            self._next_run_at = 0.0
            await self._store_progress()

    def _stop_waiting(self, buckets: Container[str]) -> None:
        waiting = self._progress.waiting
        self._progress.waiting = {name: waiting[name] for name in waiting if name not in buckets}

    def _describe_wait(self) -> str:
        for bucket, targets in sorted(self._progress.waiting.items()):
            for target in sorted(filter(None, targets)):  # `_problem` has the failure of an intent
                if obstacle := self._events.find_obstacle(target):
                    return f"{bucket}: {obstacle}"
        return ""

    def _update_reported_problem(self) -> None:
        progress = self._progress
        scans = {_DAILY: progress.daily, _RESCAN: progress.rescan}
        running = {subject: scan for subject, scan in scans.items() if scan is not None}
        failures = [text for scan in running.values() for text in scan.failures.values()]
        failure = min(failures or progress.failed.values(), default="")
        of_targets = self._cold.status.problem
        reasons = (failure, self._describe_wait(), "" if of_targets in failure else of_targets)
        problem = self._problem or "; ".join(filter(None, reasons))
        if problem and problem != self.status.problem:
            self._log.warning("lifecycle job failing", reason=problem)
        self.status.problem = problem
        self._job.untrack_all(keep=running)
        for subject, scan in running.items():
            self._job.track(subject, done=scan.listed).blocked = self._problem
        if problem and not (running and self._problem):  # the alert sends the operator to `jobs`
            self._job.track().blocked = problem

    async def _continue_scans(self, until: float) -> None:
        try:
            await self._load_progress()
            await self._start_due_scans()
        except BaseException:
            self._changes.mark_gap()  # the changes that were taken may not be stored
            raise
        progress = self._progress
        if progress.rescan is not None:
            # Neither a large changed bucket nor a long daily scan may hold up the other.
            end = until - LIFECYCLE_RUN_S / 2 if progress.daily else until
            if await self._run_scan(_RESCAN, progress.rescan, progress.rescan.buckets or [], end):
                progress.rescan = None
        if progress.daily is not None:
            self._job.track(_DAILY, total=progress.last_listed, done=progress.daily.listed)
            buckets = await self._list_buckets_with_rules()
            if await self._run_scan(_DAILY, progress.daily, buckets, until):
                progress.last_listed, progress.daily = progress.daily.listed, None
                self._buckets_with_rules = None
        if progress.daily or progress.rescan or progress.day != self._get_today():
            self._next_run_at = 0.0
        else:
            self.status.bucket = ""
        self.status.finished_s = progress.finished_s
        await self._store_progress()

    def _get_today(self) -> int:
        return self._cluster.trusted_clock.earliest_ns() // self._day_ns

    async def _list_buckets_with_rules(self) -> list[str]:
        if self._buckets_with_rules is None:
            self._buckets_with_rules = await list_buckets_with_setting(self._objects, LIFECYCLE)
        return self._buckets_with_rules

    async def _start_due_scans(self) -> None:
        progress, now_s = self._progress, self._clock.now()
        changed = self._changes.take_changes()
        if progress.daily is None and progress.day != self._get_today():
            self._buckets_with_rules = None
            progress.day, progress.daily = self._get_today(), LifecycleScan()
            progress.changed, progress.changes_known_s = set(), now_s
            progress.waiting = {}
        elif changed is None:
            missed = await self._find_changed_buckets(progress.changes_known_s)
            progress.changed |= missed
            # Storing only a new time would wake resting drives every hour.
            if missed or not progress.changes_known_s:
                progress.changes_known_s = now_s
        else:
            progress.changed |= changed  # a notice does not prove that no earlier one was lost
        if (
            not progress.daily
            and not progress.rescan
            and self._clock.monotonic() >= self._retries_at
        ):
            progress.changed |= progress.failed.keys()
            if len(progress.failed) >= MAX_FAILED_BUCKETS:
                progress.day = _NEVER
        if len(progress.changed) > MAX_CHANGED_BUCKETS:
            progress.day, progress.changed = _NEVER, set()
        if progress.rescan is None and progress.changed:
            self._stop_waiting(progress.changed)  # the scan finds out whether they still must
            progress.rescan, progress.changed = LifecycleScan(sorted(progress.changed)), set()
        await self._store_progress()

    async def _find_changed_buckets(self, since_s: float) -> set[str]:
        """Finds the changes whose notices were missed, from the modification times of the buckets' documents."""
        if not since_s:
            return set()  # an older release wrote the document, so a daily scan follows anyway
        if not await list_buckets_with_setting(self._objects, LIFECYCLE):
            return set()
        entries = self._objects.lister.scan_system_bucket(DOCUMENT_PREFIX, self._new_deadline)
        return {
            entry.key.decode().removeprefix(DOCUMENT_PREFIX)
            async for entry in entries
            if entry.mtime_ns / 1e9 >= since_s - CHANGE_MARGIN_S
        }

    async def _run_scan(
        self, subject: str, scan: LifecycleScan, buckets: Sequence[str], until: float
    ) -> bool:
        """Continues a scan and returns whether it is complete."""
        progress, tracked = self._progress, self._job.track(subject, done=scan.listed)

        def record_result(bucket: str, result: LifecycleResult) -> None:
            tracked.add(result.listed)
            self._record_wait(scan, bucket, result)
            self._count_result(bucket, result)
            # The status names only one bucket, so each bucket's first failure is logged unless it is known.
            is_first = result.failure and result.failure == scan.failures.get(bucket)
            if is_first and result.failure != progress.failed.get(bucket):
                self._log.warning("lifecycle rule failed", reason=result.failure)

        if buckets:
            actions.require_write_quorums(self._cluster)
            recovered_s = self._cold.target_recovered_s
            ranges = _ScanRanges(
                self._objects, scan, buckets, recovered_s, record_result, self._store_progress
            )
            if not await self._job.run_ranges(ranges, scan.place, until=until):
                return False
        if self._has_scanned and (scan is progress.daily or progress.daily is None):
            progress.finished_s = self._clock.now()
        others = set() if scan.buckets is None else progress.failed.keys() - buckets
        failed = {name: progress.failed[name] for name in sorted(others)} | scan.failures
        progress.failed = dict(islice(failed.items(), MAX_FAILED_BUCKETS))
        if scan.failures:
            self._retries_at = self._clock.monotonic() + self._retry_s
        return True

    def _record_wait(self, scan: LifecycleScan, bucket: str, result: LifecycleResult) -> None:
        waiting = self._progress.waiting
        for target, reason in result.waits_for.items():
            if bucket in waiting or len(waiting) < MAX_WAITING_BUCKETS:
                waiting.setdefault(bucket, set()).add(target)
            elif len(scan.failures) < MAX_FAILED_BUCKETS:
                scan.failures.setdefault(bucket, reason)

    def _count_result(self, bucket: str, result: LifecycleResult) -> None:
        self._has_scanned |= bool(bucket)
        self.status.bucket = bucket
        self.status.protected += result.protected
        for what, count in result.expired.items():
            self.status.expired += count
            self._observer.count_lifecycle_expiration(what, count)
        if result.transitioned:
            self._cold.request_recount()
        if result.failure or result.waits_for:
            self._update_reported_problem()

    async def _load_progress(self) -> None:
        document = await self._documents.read(_NAME, deadline=self._new_deadline())
        if document is None:
            return
        if document.data != self._stored:
            self._buckets_with_rules = None  # another node has written it
        self._stored = document.data
        self._progress = progress = msgspec.json.decode(document.data, type=LifecycleProgress)
        if progress.daily is None and progress.place.bucket:  # an older release was scanning
            progress.daily = LifecycleScan(place=progress.place)

    async def _store_progress(self) -> None:
        """Writes the document if it has changed. A cluster that never had a rule to apply needs none."""
        progress = self._progress
        progress.place = progress.daily.place if progress.daily else LifecycleCursor()
        data = msgspec.json.encode(progress, order="deterministic")
        if data != self._stored and (self._has_scanned or self._stored is not None):
            await self._documents.write(_NAME, data, expected=None, deadline=self._new_deadline())
            self._stored = data
