"""Scans replicated buckets for versions that are pending replication but not queued, and queues them.

The record of a version has its replication status, so a scan recovers events that a full outbox rejected or that a
crash lost. A scan runs every RESYNC_INTERVAL_S and after each rejection. An operator can request one that includes
failed versions and those that predate the rules. All nodes search key ranges for candidates. The leader node queues
them, and stores the cursor, so another node can resume the scan. It waits while one of the bucket's targets has a long
backlog, which leaves capacity for client writes. The scans of other buckets continue.

A scan sees only the versions that are stored here. While a migration fills the bucket, a requested scan therefore
repeats, and it ends with a pass that began after the migration.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice

import msgspec

from node.base.errors import HoldfastError, NoSuchBucket, QuorumLost, Shed, Undecided
from node.base.limits import REPLICATION_OPEN_S, RESYNC_POLL_INTERVAL_S
from node.base.model.buckets import BucketInfo
from node.base.model.listings import ListedVersion
from node.base.model.operation_pairs import Operation, must_wait
from node.base.model.replication import (
    NOT_REPLICATED,
    REPLICATION,
    ReplicationState,
    ResyncProgress,
    destination_states,
    find_destinations,
    parse_stored_rules,
    with_destination_states,
)
from node.base.model.versions import AT_SOURCE
from node.base.protocol import epoch as ep
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.log import Log
from node.services.buckets.listing import KeyLister
from node.services.events.event_delivery import DeliveryJob
from node.services.jobs.job import JobHandle
from node.services.jobs.progress import Progress
from node.services.object_jobs.bucket_ranges import (
    REQUEST_PAGES,
    BucketRange,
    list_buckets_with_setting,
    list_range_page,
    plan_bucket_range,
)
from node.services.objects.store import ObjectStore
from node.services.replication.outbox import target_of
from node.services.replication.resync_progress import PREFIX, ResyncScanStore

MAX_RESYNC_BACKLOG = 2000  # a scan pauses while this many versions are queued for its targets
RESYNC_INTERVAL_S = 86400.0
RESYNC_RUN_S = 40.0
RESYNC_CONCURRENCY = 8
RESYNC_BATCH_KEYS = 250  # a result ends with the page that reaches this many candidates
RESYNC_WAIT_S = 0.5  # between checks of a long backlog
# The pause between passes grows with the bucket, so that a migration of weeks is not scanned all the time.
RESYNC_REPEAT_S, RESYNC_REPEAT_VERSIONS_PER_S = 60.0, 200
_QUEUE_IS_LONG = "waiting for queued versions to be delivered"


class _SearchRequest(msgspec.Struct, frozen=True):
    keys: BucketRange
    everything: bool


class _SearchResult(msgspec.Struct):
    """`candidates` has the ids of the versions that may need to be queued, by key and newest first."""

    seen: int
    candidates: dict[str, list[str]]
    rest: BucketRange | None


_encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(_SearchRequest).decode
_decode_result = msgspec.msgpack.Decoder(_SearchResult).decode


class _ScanInterrupted(HoldfastError):
    """Ends a run of ranges, which the next run continues."""


class _AwaitsMigration(HoldfastError):
    """The scan has passed all that is copied so far."""


@dataclass(slots=True)
class _ScanRanges:
    """Plans the ranges of one bucket's scan. `enqueue` returns how many of the candidates it queued."""

    cluster: Cluster
    scans: ResyncScanStore
    bucket: str
    scan: ResyncProgress
    progress: Progress
    enqueue: Callable[[dict[str, list[str]]], Awaitable[int]]

    async def plan_range(self, cursor: BucketRange) -> tuple[bytes, BucketRange | None]:
        keys = await plan_bucket_range(self.cluster, cursor)
        following = BucketRange(self.bucket, after=keys.until) if keys.until else None
        return _encode(_SearchRequest(keys, self.scan.everything)), following

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        found = _decode_result(result)
        queued = await self.enqueue(found.candidates)
        seen, lined_up = self.scan.seen + found.seen, self.scan.lined_up + queued
        self.scan = msgspec.structs.replace(self.scan, seen=seen, lined_up=lined_up)
        self.progress.add(found.seen)
        if found.rest is None:
            return None
        return _encode(_SearchRequest(found.rest, self.scan.everything))

    async def save_cursor(self, cursor: BucketRange) -> None:
        await self.store_scan(key=cursor.after, version="")

    async def store_scan(self, **changes: object) -> None:
        deadline = self.cluster.clock.monotonic() + REPLICATION_OPEN_S
        if (await self.scans.read(self.bucket, deadline=deadline)).begun_s != self.scan.begun_s:
            raise _ScanInterrupted("a new scan was requested")
        self.scan = msgspec.structs.replace(self.scan, **changes)
        await self.scans.save(self.bucket, self.scan, deadline=deadline)


class ResyncJob:
    """Finds versions that still need replication and queues them again."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        scans: ResyncScanStore,
        lister: KeyLister,
        delivery: DeliveryJob,
        job: JobHandle,
        log: Log,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._scans = scans
        self._lister = lister
        self._delivery = delivery
        self._job = job
        self._log = log
        self._next_run_at = self._searches_at = 0.0
        self._request_count = -1  # when the scans were last listed
        self._finished: dict[str, tuple[int, float]] = {}  # document version and time, by bucket
        self._running: dict[str, None] = {}  # buckets, in turn
        self._pauses: dict[str, tuple[float, float]] = {}  # by bucket: which scan, and until when
        self._next_due_s = 0.0  # wall clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def run_once(self) -> None:
        """Starts ranges for at most RESYNC_RUN_S. When idle, checks every RESYNC_POLL_INTERVAL_S."""
        now = self._clock.monotonic()
        if now < self._next_run_at:
            return
        self._next_run_at = now + RESYNC_POLL_INTERVAL_S
        try:
            await rescan_after_outbox_overflow(self._objects, self._scans)
            if not self._cluster.is_leader():
                self._request_count = -1
                for bucket in list(self._running):
                    self._drop_running_scan(bucket)
            elif not self._job.paused:
                await self._start_initial_scans()
                await self._find_running_scans()
                if await self._run_scans(now + RESYNC_RUN_S):
                    self._next_run_at = 0.0
        except HoldfastError as error:
            self._log.warning("resync blocked", reason=str(error))
            for bucket in islice(self._running, 1):
                self._track(bucket).blocked = str(error)

    def _track(self, bucket: str, done: int = 0) -> Progress:
        return self._job.track(f"resync of {bucket}", done=done)

    def _drop_running_scan(self, bucket: str) -> None:
        del self._running[bucket]
        self._pauses.pop(bucket, None)
        self._track(bucket).finish()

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

    async def _find_running_scans(self) -> None:
        """Lists the scans if one was started or is due, and reads those that changed."""
        count = await self._scans.read_request_count(deadline=self._new_deadline())
        if count == self._request_count and self._clock.now() < self._next_due_s:
            return
        finished = {}
        async for entry in self._lister.scan_system_bucket(PREFIX, self._new_deadline):
            bucket, version = entry.key.decode().removeprefix(PREFIX), ep.epoch_number(entry.epoch)
            known_version, finished_s = self._finished.get(bucket, (0, 0.0))
            if known_version != version and bucket not in self._running:
                async with self._job.step():
                    scan = await self._scans.read(bucket, deadline=self._new_deadline())
                finished_s = scan.finished_s
            if bucket not in self._running and self._clock.now() < finished_s + RESYNC_INTERVAL_S:
                finished[bucket] = version, finished_s
            else:
                self._running.setdefault(bucket)
        oldest_s = min((finished_s for _, finished_s in finished.values()), default=math.inf)
        self._finished, self._request_count = finished, count
        self._next_due_s = oldest_s + RESYNC_INTERVAL_S

    async def _run_scans(self, until: float) -> bool:
        """Returns whether more work is ready."""
        blocked = 0
        for bucket in list(self._running):
            if self._clock.monotonic() >= until or self._job.paused:
                break
            self._running[bucket] = self._running.pop(bucket)  # the others go first next time
            try:
                if await self._continue_scan(bucket, until):
                    self._drop_running_scan(bucket)
                    self._next_due_s = min(self._next_due_s, self._clock.now() + RESYNC_INTERVAL_S)
            except _ScanInterrupted:
                continue
            except _AwaitsMigration:
                blocked += 1
            except Shed as error:
                self._track(bucket).blocked = str(error)
                blocked += 1
        return len(self._running) > blocked

    async def _continue_scan(self, bucket: str, until: float) -> bool:
        """Starts the bucket's scan if it is due, and returns whether it has finished. Raises Shed if it must wait."""
        info = await self._get_replicated_bucket(bucket)
        if info is None:
            await self._scans.delete(bucket, deadline=self._new_deadline())
            return True
        if not self._has_queue_capacity(info):
            raise Shed(_QUEUE_IS_LONG)
        scan = await self._scans.read(bucket, deadline=self._new_deadline())
        if not scan.is_running:
            if self._clock.now() - scan.finished_s < RESYNC_INTERVAL_S:
                return True
            deadline = self._new_deadline()
            scan = await self._scans.start_scan(bucket, everything=False, deadline=deadline)
        if must_wait(Operation.REPLICATION, info.settings) and scan.everything:
            begun_s, resumes_at = self._pauses.get(bucket, (0.0, 0.0))
            if begun_s == scan.begun_s and self._clock.monotonic() < resumes_at:
                raise _AwaitsMigration()
            scan = msgspec.structs.replace(scan, repeats=True)
        if not (scan.key or scan.version):
            scan = msgspec.structs.replace(scan, seen=0)
        progress = self._track(bucket)
        progress.done, progress.blocked = scan.seen, ""
        enqueue = partial(self._enqueue_candidates, info, scan.everything, until)
        ranges = _ScanRanges(self._cluster, self._scans, bucket, scan, progress, enqueue)
        start = BucketRange(bucket, after=scan.key, after_version=scan.version)
        if not await self._job.run_ranges(ranges, start, until=until):
            return False
        if scan.repeats:
            await ranges.store_scan(key="", version="", repeats=False)
            pause_s = RESYNC_REPEAT_S + ranges.scan.seen / RESYNC_REPEAT_VERSIONS_PER_S
            self._pauses[bucket] = scan.begun_s, self._clock.monotonic() + pause_s
            progress.finish()
            return False
        await ranges.store_scan(key="", version="", finished_s=self._clock.now())
        return True

    async def _get_replicated_bucket(self, bucket: str) -> BucketInfo | None:
        """Returns None if the bucket or its replication rules no longer exist."""
        try:
            info = await self._objects.head_bucket(bucket, deadline=self._new_deadline())
        except NoSuchBucket:
            return None
        return info if REPLICATION in info.settings else None

    def _has_queue_capacity(self, info: BucketInfo) -> bool:
        rules = parse_stored_rules(info.settings[REPLICATION])
        targets = {target_of(rule.destination) for rule in rules}
        waiting = self._delivery.status.waiting
        queued = sum(count for name, count in waiting.items() if target_of(name) in targets)
        return queued < MAX_RESYNC_BACKLOG

    def _is_any_drive_offline(self) -> bool:
        cluster = self._cluster
        return any(len(cluster.online_slots(view)) < len(view.occupied) for view in cluster.views)

    async def _enqueue_candidates(
        self, info: BucketInfo, everything: bool, until: float, candidates: dict[str, list[str]]
    ) -> int:
        """Waits until the queue is short, and queues the candidates. Returns the number of versions."""
        while candidates and not self._has_queue_capacity(info):
            if self._clock.monotonic() >= until:
                raise _ScanInterrupted(_QUEUE_IS_LONG)
            await self._clock.sleep(RESYNC_WAIT_S)
        counts = await self._job.run_all(
            list(candidates),
            lambda key: self._enqueue_versions(info, key, candidates[key], everything=everything),
            concurrency=RESYNC_CONCURRENCY,
        )
        if len(counts) < len(candidates):
            raise _ScanInterrupted("paused")
        return sum(counts)

    async def _enqueue_versions(
        self, info: BucketInfo, key: str, version_ids: list[str], *, everything: bool
    ) -> int:
        """Queues the pending versions of one key, oldest first, and returns their number."""
        count = 0
        for version_id in reversed(version_ids):
            try:
                record = await self._objects.find_version(
                    info.name, key, version_id, deadline=self._new_deadline()
                )
            except (QuorumLost, Undecided) as error:
                if self._is_any_drive_offline():
                    raise  # retry when the drive is online
                self._log.warning("resync skipped an unreadable key", reason=str(error))
                return count
            if record is None or record.system.get(REPLICATION) in (
                ReplicationState.REPLICA,
                NOT_REPLICATED,
            ):
                continue
            there = destination_states(record)
            wanted = find_destinations(info.settings, key, record) if everything else []
            changes = {
                name: ReplicationState.PENDING
                for name in wanted
                if there.get(name) not in (ReplicationState.PENDING, ReplicationState.COMPLETED)
            }
            if changes:
                await self._objects.update_replication_metadata(
                    info.name,
                    key,
                    version_id,
                    partial(with_destination_states, changes=changes),
                    deadline=self._new_deadline(),
                )
                record = with_destination_states(record, changes)
            if ReplicationState.PENDING in destination_states(record).values():
                await self._objects.replication.add(info.name, key, record, late=True)
                count += 1
        return count


async def rescan_after_outbox_overflow(objects: ObjectStore, scans: ResyncScanStore) -> None:
    """Requests scans for the versions that this process could not queue."""
    refused = objects.replication.buckets_to_rescan
    for bucket in list(refused):
        deadline = objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
        await scans.start_scan(bucket, everything=False, deadline=deadline)
        refused.discard(bucket)


async def search_range(objects: ObjectStore, job: JobHandle, data: bytes) -> bytes:
    """Runs in any process, and only reads."""
    request = _decode_request(data)
    result = _SearchResult(0, {}, request.keys)
    deadline = objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
    info = await objects.head_bucket(request.keys.bucket, deadline=deadline)
    for _ in range(REQUEST_PAGES):
        if result.rest is None or len(result.candidates) >= RESYNC_BATCH_KEYS:
            break
        async with job.step():
            versions, result.rest = await list_range_page(objects, result.rest, noncurrent=True)
            result.seen += len(versions)
            for one in versions:
                if _may_need_queueing(info, one, everything=request.everything):
                    result.candidates.setdefault(one.key, []).append(one.version_id)
    return _encode(result)


def _may_need_queueing(info: BucketInfo, version: ListedVersion, *, everything: bool) -> bool:
    if AT_SOURCE in version.record.system:
        return False  # it would hold up the queue, and a later pass finds it with its data
    states = destination_states(version.record)
    if ReplicationState.PENDING in states.values():
        return True
    wanted = find_destinations(info.settings, version.key, version.record) if everything else []
    return any(states.get(name) is not ReplicationState.COMPLETED for name in wanted)
