"""Scans each replicated bucket, compares it with its destinations, and queues what has to be sent (decision 0078).

A scan runs every RESYNC_INTERVAL_S, on request, and after a full outbox has rejected an event. It always queues the
versions that are pending, which recovers lost events. A resync also sends what a destination lacks, waits for it, and
compares again.

All nodes compare key ranges. The leader node queues the results and stores the cursor, so another node can resume the
scan. It waits while one of the bucket's targets has a long backlog, which leaves capacity for client writes. The scans
of other buckets continue.

A scan sees only the versions that are stored here. While a migration fills the bucket, a resync therefore repeats, and
it ends with a pass that began after the migration.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from itertools import islice

import msgspec

from node.base.config.feature_levels import RANGE_COMPARISON
from node.base.errors import DeadlineExceeded, HoldfastError, NoSuchBucket, Shed
from node.base.limits import REPLICATION_OPEN_S, RESYNC_POLL_INTERVAL_S
from node.base.model.buckets import BucketInfo
from node.base.model.copy_coverage import get_enabled_rules
from node.base.model.operation_pairs import Operation, must_wait
from node.base.model.replication import REPLICATION, ResyncProgress
from node.base.model.replication_findings import DestinationReport, Findings
from node.base.protocol import epoch as ep
from node.runtime.observe.log import Log
from node.services.buckets.listing import KeyLister
from node.services.events.event_delivery import DeliveryJob
from node.services.jobs.job import JobHandle
from node.services.jobs.progress import Progress
from node.services.object_jobs.bucket_ranges import BucketRange, list_buckets_with_setting
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteTargets
from node.services.replication.backlog import ReplicationBacklogCounter
from node.services.replication.comparison import Destination
from node.services.replication.comparison_content import ComparisonPaused
from node.services.replication.comparison_listing import probe_destination
from node.services.replication.comparison_ranges import (
    REMOTE_ERRORS,
    SearchResult,
    describe_failure,
    list_destinations,
)
from node.services.replication.outbox import target_of
from node.services.replication.reports import ReportMonitor, ReportStore, store_delivery_failures
from node.services.replication.resync_progress import PREFIX, ResyncScanStore
from node.services.replication.resync_queueing import KeyQueuer
from node.services.replication.resync_ranges import ScanInterrupted, ScanRanges

MAX_RESYNC_BACKLOG = 10_000  # a scan pauses while this many versions are queued for its targets
RESYNC_INTERVAL_S = 86400.0
RESYNC_RUN_S = 40.0
RESYNC_CONCURRENCY = 16
RESYNC_WAIT_S = 0.5  # between checks of a long backlog
# The pause between passes grows with the bucket, so that a migration of weeks is not scanned all the time.
RESYNC_REPEAT_S, RESYNC_REPEAT_VERSIONS_PER_S = 60.0, 200
# So does the pause before a comparison that met an outage is repeated, and also with the length of the outage.
RESYNC_RETRY_S, RESYNC_RETRY_VERSIONS_PER_S = 300.0, 50
STALLED_QUEUE_S = 60.0  # after which a resync stops waiting for its versions, and compares
_QUEUE_IS_LONG = "waiting for queued versions to be delivered"


class _AwaitsMigration(HoldfastError):
    """The scan has passed all that is copied so far."""


def name_scan(bucket: str) -> str:
    """Returns the subject under which the job reports the bucket's scan."""
    return f"resync of {bucket}"


def _find_due_s(scan: ResyncProgress) -> float:
    """Returns when the bucket is to be scanned, which is in the past while a scan runs."""
    return min(scan.retry_s or math.inf, scan.finished_s + RESYNC_INTERVAL_S)


class ResyncJob:
    """Coordinates the scans of all buckets on the leader node."""

    def __init__(
        self,
        objects: ObjectStore,
        targets: RemoteTargets,
        scans: ResyncScanStore,
        reports: ReportStore,
        lister: KeyLister,
        delivery: DeliveryJob,
        backlog: ReplicationBacklogCounter,
        job: JobHandle,
        log: Log,
    ) -> None:
        self._cluster = objects.cluster
        self._clock = objects.cluster.clock
        self._objects = objects
        self._targets = targets
        self._scans = scans
        self._reports = reports
        self._lister = lister
        self._delivery = delivery
        self._backlog = backlog
        self._job = job
        self._log = log
        self._queuer = KeyQueuer(objects, log)
        self.monitor = ReportMonitor(reports, objects.buckets, lister, self._clock)
        self._next_run_at = self._searches_at = 0.0
        self.get_promotion_s: Callable[[], float] = lambda: 0.0  # 0 if the store was no standby
        self._scanned_promotion_s = 0.0
        self._request_count = -1  # when the scans were last listed
        self._finished: dict[
            str, tuple[int, float]
        ] = {}  # document version and due time, by bucket
        self._running: dict[str, None] = {}  # buckets, in turn
        self._pauses: dict[str, tuple[float, float]] = {}  # by bucket: which scan, and until when
        self._shortest_queues: dict[
            str, tuple[int, float]
        ] = {}  # by bucket: length, and since when
        self._next_due_s = 0.0  # wall clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def request_scan(
        self, bucket: str, *, send: bool, content: bool, deadline: float
    ) -> None:
        await self._scans.start_scan(bucket, everything=send, content=content, deadline=deadline)
        self._next_run_at = 0.0

    async def run_once(self) -> None:
        """Starts ranges for at most RESYNC_RUN_S. When idle, checks every RESYNC_POLL_INTERVAL_S."""
        now = self._clock.monotonic()
        if now < self._next_run_at:
            return
        self._next_run_at = now + RESYNC_POLL_INTERVAL_S
        try:
            if self._cluster.is_leader() and not self._job.paused:
                # First, because it skips buckets with a newer scan.
                await self._start_scans_after_promotion()
            await store_delivery_failures(self._objects, self._scans, self._reports)
            if not self._cluster.is_leader():
                self._request_count = -1
                self.monitor.clear()
                for bucket in list(self._running):
                    self._drop_running_scan(bucket)
                return
            if not self._job.paused:
                await self._start_initial_scans()
            await self._follow_changes()
            if await self._run_scans(now + RESYNC_RUN_S):
                self._next_run_at = 0.0
        except HoldfastError as error:
            self._log.warning("resync blocked", reason=str(error))
            for bucket in islice(self._running, 1):
                self._track(bucket).blocked = str(error)

    def _track(self, bucket: str, done: int = 0) -> Progress:
        return self._job.track(name_scan(bucket), done=done)

    def _drop_running_scan(self, bucket: str) -> None:
        del self._running[bucket]
        self._pauses.pop(bucket, None)
        self._shortest_queues.pop(bucket, None)
        self._track(bucket).finish()

    async def _start_scans_after_promotion(self) -> None:
        """A standby has copied the rules and the pending versions, but not the primary's queue or scans."""
        promotion_s = self.get_promotion_s()
        if promotion_s <= self._scanned_promotion_s:
            return
        for bucket in await list_buckets_with_setting(self._objects, REPLICATION):
            async with self._job.step():
                info, deadline = await self._get_replicated_bucket(bucket), self._new_deadline()
                scan = await self._scans.read(bucket, deadline=deadline)
                if info is not None and scan.begun_s < promotion_s:
                    existing = any(rule.existing for rule in get_enabled_rules(info.settings))
                    await self._scans.start_scan(bucket, everything=existing, deadline=deadline)
        self._scanned_promotion_s = promotion_s

    async def _start_initial_scans(self) -> None:
        now = self._clock.monotonic()
        if now < self._searches_at:
            return
        entries = self._lister.scan_system_bucket(PREFIX, self._new_deadline)
        known = {entry.key.decode().removeprefix(PREFIX) async for entry in entries}
        for bucket in await list_buckets_with_setting(self._objects, REPLICATION):
            if bucket not in known:
                async with self._job.step():
                    deadline = self._new_deadline()
                    await self._scans.start_scan(bucket, everything=False, deadline=deadline)
        self._searches_at, self._request_count = now + RESYNC_INTERVAL_S, -1

    async def _follow_changes(self) -> None:
        """Lists the scans and reports if one has changed or is due, and reads those that changed."""
        await self.monitor.follow_rule_changes()
        count = await self._scans.read_request_count(deadline=self._new_deadline())
        if count == self._request_count and self._clock.now() < self._next_due_s:
            return
        finished = {}
        async for entry in self._lister.scan_system_bucket(PREFIX, self._new_deadline):
            bucket, version = entry.key.decode().removeprefix(PREFIX), ep.epoch_number(entry.epoch)
            known_version, due_s = self._finished.get(bucket, (0, 0.0))
            if known_version != version and bucket not in self._running:
                scan = await self._scans.read(bucket, deadline=self._new_deadline())
                due_s = _find_due_s(scan)
            if bucket not in self._running and self._clock.now() < due_s:
                finished[bucket] = version, due_s
            else:
                self._running.setdefault(bucket)
        # Such as a target that has a new address.
        for bucket in await self.monitor.read_changed():
            if finished.pop(bucket, None):
                await self._scans.start_scan(
                    bucket, everything=False, deadline=self._new_deadline()
                )
                self._running[bucket] = None
        self._next_due_s = min((due_s for _, due_s in finished.values()), default=math.inf)
        self._finished, self._request_count = finished, count

    async def _run_scans(self, until: float) -> bool:
        """Returns whether more work is ready."""
        blocked = 0
        for bucket in list(self._running):
            if self._job.paused:
                return False
            if self._clock.monotonic() >= until:
                break
            self._running[bucket] = self._running.pop(bucket)  # the others go first next time
            try:
                if (due_s := await self._continue_scan(bucket, until)) is not None:
                    self._drop_running_scan(bucket)
                    self._next_due_s = min(self._next_due_s, due_s)
            except ScanInterrupted, ComparisonPaused:
                continue
            except _AwaitsMigration:
                blocked += 1
            except Shed as error:
                self._track(bucket).blocked = str(error)
                blocked += 1
        return len(self._running) > blocked

    async def _continue_scan(self, bucket: str, until: float) -> float | None:
        """Starts the bucket's scan if it is due. Returns when the next is due, or None until this one has finished.

        Raises Shed if it must wait.
        """
        info = await self._get_replicated_bucket(bucket)
        if info is None:
            await self._reports.delete(bucket, deadline=self._new_deadline())
            await self._scans.delete(bucket, deadline=self._new_deadline())
            return math.inf
        scan = await self._scans.read(bucket, deadline=self._new_deadline())
        if not scan.is_running and self._clock.now() < _find_due_s(scan):
            return _find_due_s(scan)
        if not self._has_queue_capacity(info):
            raise Shed(_QUEUE_IS_LONG)
        if not scan.is_running:
            deadline = self._new_deadline()
            scan = await self._scans.start_scan(bucket, everything=False, deadline=deadline)
        if must_wait(Operation.REPLICATION, info.settings) and scan.everything:
            begun_s, resumes_at = self._pauses.get(bucket, (0.0, 0.0))
            if begun_s == scan.begun_s and self._clock.monotonic() < resumes_at:
                raise _AwaitsMigration()
            scan = msgspec.structs.replace(scan, repeats=True)
        if scan.queued_s and scan.findings is None and await self._is_delivering(bucket, scan):
            return None
        ranges = await self._prepare_ranges(info, scan, until)
        start = BucketRange(bucket, after=ranges.scan.key, after_version=ranges.scan.version)
        can_all_compare = self._cluster.supports_feature_level(RANGE_COMPARISON)
        nodes = None if can_all_compare else (self._cluster.me,)
        if not await self._job.run_ranges(ranges, start, until=until, nodes=nodes):
            return None
        return await self._finish_pass(info, ranges)

    async def _prepare_ranges(
        self, info: BucketInfo, scan: ResyncProgress, until: float
    ) -> ScanRanges:
        names, findings = list_destinations(info.settings), scan.findings
        if findings is None or sorted(findings) != names:
            reports = await self._reports.read(info, deadline=self._new_deadline())
            findings = {name: Findings() for name in names}
            scan = msgspec.structs.replace(
                scan,
                key="",
                version="",
                seen=0,
                pass_begun_s=self._clock.now(),
                known_failures={name: one.new_failures for name, one in reports.items()},
            )
        reachable = [
            destination
            for name, found in findings.items()
            if not found.error and (destination := await self._probe(name, found))
        ]
        progress = self._track(info.name)
        progress.done, progress.blocked = scan.seen, ""
        enqueue = partial(self._enqueue_candidates, info, until)
        return ScanRanges(
            self._objects, self._scans, info.name, scan, findings, reachable, progress, enqueue
        )

    async def _probe(self, name: str, findings: Findings) -> Destination | None:
        """Returns None, and notes the error, if the destination cannot be listed."""
        target, _, bucket = name.partition("/")
        for is_last_try in (False, True):
            try:
                remote = self._targets.open_bucket(target, bucket, row="ask_source")
                destination = await probe_destination(name, remote)
            except (*REMOTE_ERRORS, DeadlineExceeded) as error:
                if is_last_try:
                    findings.add(describe_failure(error))
            else:
                findings.is_bucket_absent |= destination.is_absent
                return destination
        return None

    async def _finish_pass(self, info: BucketInfo, ranges: ScanRanges) -> float | None:
        ranges.add_up_results(None)
        await ranges.require_not_replaced()
        scan, findings = ranges.scan, ranges.findings

        def publish(name: str, report: DestinationReport) -> DestinationReport:
            later = max(report.new_failures - scan.known_failures.get(name, 0), 0)
            report = report.with_scan(findings[name], scan.pass_begun_s, content=scan.content)
            return msgspec.structs.replace(report, new_failures=later)

        await self._reports.update(info, publish, deadline=self._new_deadline())
        reports = await self.monitor.read_bucket(info.name)
        end = partial(ranges.store_scan, key="", version="", findings=None)
        errors = [found for found in findings.values() if found.error]
        if scan.repeats:
            await end(repeats=False, queued_s=0.0)
            pause_s = RESYNC_REPEAT_S + scan.seen / RESYNC_REPEAT_VERSIONS_PER_S
            self._pauses[info.name] = scan.begun_s, self._clock.monotonic() + pause_s
            ranges.progress.finish()
            return None
        has_outage = any(not found.is_permanent for found in errors)
        has_repaired = scan.everything and not scan.queued_s
        retry_resync = scan.retry_resync or (has_repaired and has_outage)
        has_changes = scan.lined_up or any(found.failed for found in findings.values())
        if has_repaired and has_changes and len(errors) < len(findings):
            await end(queued_s=self._cluster.trusted_clock.latest_s(), retry_resync=retry_resync)
            return None
        now_s, retry_s = self._clock.now(), 0.0
        if has_outage or retry_resync:
            outage_s = now_s - min(
                (r.error_since_s for r in reports.values() if r.error), default=now_s
            )
            pause_s = RESYNC_RETRY_S + scan.seen / RESYNC_RETRY_VERSIONS_PER_S
            retry_s = now_s + max(pause_s, outage_s / 4)
        await end(finished_s=now_s, retry_s=retry_s, retry_resync=retry_resync)
        return _find_due_s(ranges.scan)

    async def _is_delivering(self, bucket: str, scan: ResyncProgress) -> bool:
        """Returns whether versions of the resync are still queued, and the queue is getting shorter."""
        queued = await self._backlog.count_queued(bucket, deadline=self._new_deadline())
        length = sum(len(one.versions) for one in queued.values())
        shortest, since = self._shortest_queues.get(bucket, (math.inf, 0.0))
        if length < shortest:
            since = self._clock.monotonic()
            self._shortest_queues[bucket] = length, since
        is_queued = any(one.oldest_s <= scan.queued_s for one in queued.values())
        if is_queued and self._clock.monotonic() < since + STALLED_QUEUE_S:
            return True
        del self._shortest_queues[bucket]
        return False

    async def _get_replicated_bucket(self, bucket: str) -> BucketInfo | None:
        """Returns None if the bucket or its replication rules no longer exist."""
        try:
            info = await self._objects.head_bucket(bucket, deadline=self._new_deadline())
        except NoSuchBucket:
            return None
        return info if REPLICATION in info.settings else None

    def _has_queue_capacity(self, info: BucketInfo) -> bool:
        targets = set(map(target_of, list_destinations(info.settings)))
        waiting = self._delivery.status.waiting
        queued = sum(count for name, count in waiting.items() if target_of(name) in targets)
        return queued < MAX_RESYNC_BACKLOG

    async def _enqueue_candidates(self, info: BucketInfo, until: float, found: SearchResult) -> int:
        """Waits until the queue is short, and queues the candidates. Returns the number of versions."""
        candidates = found.candidates
        while candidates and not self._has_queue_capacity(info):
            if self._clock.monotonic() >= until:
                raise ScanInterrupted(_QUEUE_IS_LONG)
            await self._clock.sleep(RESYNC_WAIT_S)
        counts = await self._job.run_all(
            list(candidates),
            lambda key: self._queuer.enqueue(
                info.name, key, candidates[key], found.repairs.get(key, {})
            ),
            concurrency=RESYNC_CONCURRENCY,
        )
        if len(counts) < len(candidates):
            raise ScanInterrupted("paused")
        return sum(counts)
