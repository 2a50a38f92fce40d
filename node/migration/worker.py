"""The background job that runs migration tasks on this node, one key range at a time (node.migration.job).

Every node claims ranges in the migration's document, and processes their keys in steps. After a crash, this node or
another restarts the range and skips what was copied. If the source is unreachable, the node keeps the range, records
the reason in the migration and resumes later. Ranges run one at a time, so a target that timed out yields to the
others.

It does not use JobHandle.run_ranges, which stores only a cursor and repeats the ranges after it. A task's counters
decide whether the migration may finish, so each range must count exactly once, and a claim is completed in the same
write that adds its counters. Nodes of 0.3.0 claim ranges of the same document, so a coordinator would have to
claim for its peers, on top of this protocol.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial

import msgspec

from node.base.errors import CodedError, HoldfastError, NoSuchBucket, TargetDown, TargetFailed
from node.base.limits import (
    MIGRATION_BATCH,
    MIGRATION_BEGIN_S,
    MIGRATION_CONCURRENCY,
    MIGRATION_DEADLINE_S,
    MIGRATION_POLL_INTERVAL_S,
    SLOW_FAILURE_S,
)
from node.base.model.buckets import MIGRATION, MINIO_DRIVES
from node.base.model.listings import ListRequest
from node.base.model.versions import VERSIONING
from node.cluster.quorum.cluster import Cluster
from node.migration import job as jobs
from node.migration.cleanup import MigrationCleanup
from node.migration.job import (
    COPYING,
    KeyRange,
    MigrationJob,
    SourceSize,
    TaskCounters,
    TaskKind,
)
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff
from node.migration.key_scanner import KeyScanner
from node.migration.listing_check import ListingChecker, ListingCheckProgress
from node.migration.remote_source import SourceBucket
from node.migration.source import MIGRATION_RANGE_BYTES, Source
from node.migration.source_factory import SourceFactory
from node.migration.task_runner import TaskRunner, error_text
from node.runtime.observe.log import Log
from node.services.jobs.job import JobHandle
from node.services.objects.store import ObjectStore

MIGRATION_AHEAD_PAGES = 10  # source pages counted between two ranges
MIGRATION_RUN_S = 40.0
MIGRATION_RETRY_S = 15.0  # after the source was unreachable
MIGRATION_YIELD_S = 600.0  # after a slow failure, while other targets have work


class MigrationStopped(Exception):
    """The migration was paused or ended."""


@dataclass(slots=True)
class _RangeProgress:
    """This node's progress in a key range. `done` has the finished keys after `after`."""

    begun_s: float  # of the migration
    key_range: KeyRange
    after: str
    is_complete: bool = False
    done: set[str] = field(default_factory=set)
    counters: TaskCounters = field(default_factory=TaskCounters)
    problems: list[str] = field(default_factory=list)
    scan: ListingCheckProgress | None = None  # of the cross-check


class MigrationWorker:
    """Claims and processes the key ranges of all migrations."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        job_store: JobStore,
        sources: SourceFactory,
        scanner: KeyScanner,
        tasks: TaskRunner,
        cross_check: ListingChecker,
        cleanup: MigrationCleanup,
        handle: JobHandle,
        log: Log,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._job_store = job_store
        self._sources = sources
        self._scanner = scanner
        self._tasks = tasks
        self.space = tasks.space
        self._cross_check = cross_check
        self._cleanup = cleanup
        self._handle = handle
        self._log = log
        self._next_run_at = 0.0
        self.get_promotion_s: Callable[[], float] = lambda: 0.0  # 0 if the store was no standby
        self.has_migrations = False  # as of the last run
        self._retry_at: dict[str, float] = {}  # by bucket, after a failure
        self._yields_until: dict[str, float] = {}  # by target
        self._busy_at = 0.0  # when the last range ended or failed slowly
        self._progress: dict[str, _RangeProgress] = {}  # by bucket

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    @property
    def is_paused(self) -> bool:
        return self._handle.paused

    def wake(self) -> None:
        """Makes the next run check for work that an operator has just requested on this node."""
        self._next_run_at = 0.0
        self._retry_at.clear()
        self._yields_until.clear()

    async def run_once(self) -> None:
        """Starts ranges for at most MIGRATION_RUN_S. When idle, checks every MIGRATION_POLL_INTERVAL_S."""
        now = self._clock.monotonic()
        if now < self._next_run_at or self._handle.paused:
            return
        self._next_run_at = now + MIGRATION_POLL_INTERVAL_S
        buckets = await self._job_store.list_migrating_buckets(deadline=self._new_deadline())
        self.has_migrations = bool(buckets)
        self._progress = {name: one for name, one in self._progress.items() if name in buckets}
        self._handle.untrack_all(keep=buckets)
        # The bucket that failed last goes last, or it would use up every retry of its target.
        buckets = sorted(buckets, key=lambda bucket: self._retry_at.get(bucket, 0.0))
        while buckets and self._clock.monotonic() < now + MIGRATION_RUN_S:
            buckets = [bucket for bucket in buckets if await self._run_next_range(bucket)]
        if buckets:
            self._next_run_at = 0.0

    async def _run_next_range(self, bucket: str) -> bool:
        """Processes one range of a bucket. Returns whether more work may be ready."""
        if self._handle.paused or self._clock.monotonic() < self._retry_at.get(bucket, 0.0):
            return False

        def start_next_task(job: MigrationJob) -> MigrationJob | None:
            if job.paused or job.ends:
                return None
            return jobs.start_next_task_if_due(job, self._clock.now())

        try:
            job = await self._job_store.update(
                bucket, start_next_task, deadline=self._new_deadline()
            )
            if job is not None and job.ends and self._cluster.is_leader():
                await self._cleanup.run(job)
            if job is not None and await self._drop_if_failed_over(job):
                job = None
            self._report_progress(bucket, job)
            if job is None or job.ends or job.paused or job.is_between_tasks:
                return False
            if not await self._confirm_bucket_or_drop_job(job):
                return False
            return not self._must_yield(job.target) and await self._claim_and_run_range(job)
        except MigrationStopped:
            return False
        except HoldfastError as error:
            await self._record_blocked_reason(bucket, error_text(error))
            return False

    def _must_yield(self, target: str) -> bool:
        idle_at = self._busy_at + MIGRATION_RETRY_S
        return self._clock.monotonic() < min(self._yields_until.get(target, 0.0), idle_at)

    async def _claim_and_run_range(self, job: MigrationJob) -> bool:
        """Returns whether there was a range."""
        began = self._clock.monotonic()
        try:
            source = self._sources.for_job(job, nullcontext)
            job = await self._count_source_versions(job, source)
            await self._tasks.check_room(job)
            key_range = await self._claim_range(job, source)
            if key_range is None:
                return False
            await self._run_range(job, source, key_range)
        except TargetFailed, TargetDown:
            if (now := self._clock.monotonic()) - began >= SLOW_FAILURE_S:
                self._yields_until[job.target], self._busy_at = now + MIGRATION_YIELD_S, now
            raise
        self._yields_until.pop(job.target, None)
        self._busy_at = self._clock.monotonic()
        return True

    def _report_progress(self, bucket: str, job: MigrationJob | None) -> None:
        """The document counts the work of all nodes, so only the leader node reports it."""
        if job is None or job.ends or job.is_between_tasks or not self._cluster.is_leader():
            self._handle.track(bucket).finish()
            return
        done = job.tally.versions
        progress = self._handle.track(bucket, total=job.ahead.versions, done=done)
        progress.add(max(done - progress.done, 0))
        progress.done = done  # each task counts from zero
        progress.blocked = "the migration is paused" if job.paused else job.waits

    async def _drop_if_failed_over(self, job: MigrationJob) -> bool:
        """As a standby, this store got the other one's bucket, and did not learn what clients deleted there."""
        if job.ends or job.recheck or job.begun_s >= self.get_promotion_s():
            return False
        with suppress(NoSuchBucket):
            info = await self._objects.head_bucket(job.bucket, deadline=self._new_deadline())
            if MIGRATION in info.settings:
                return False
        await self._job_store.clear_all_client_deletions(job.bucket, deadline=self._new_deadline())
        await self._job_store.delete(job.bucket, deadline=self._new_deadline())
        self._log.warning("migration ended by a failover", bucket=job.bucket)
        return True

    async def _confirm_bucket_or_drop_job(self, job: MigrationJob) -> bool:
        """Returns whether the job's bucket exists. Deletes a job whose start was interrupted before creating it.

        The bucket of a takeover that continues as a live migration still names MinIO's drives.
        """
        try:
            info = await self._objects.head_bucket(job.bucket, deadline=self._new_deadline())
        except NoSuchBucket:
            info = None
        if info is not None and (
            info.created_s <= job.begun_s
            if job.recheck
            else info.settings.get(MIGRATION) in (job.source_path, f"{MINIO_DRIVES}/{job.source}")
        ):
            if job.versioned and job.task in COPYING and VERSIONING not in info.settings:
                raise CodedError(
                    "InvalidBucketState",
                    f"{job.source_path} has versions and {job.bucket} cannot hold them: enable versioning here",
                )
            return True
        if self._cluster.trusted_clock.measure_age_s(job.begun_s) > MIGRATION_BEGIN_S:
            await self._job_store.delete(job.bucket, deadline=self._new_deadline())
            self._log.warning("incomplete migration start discarded", bucket=job.bucket)
        return False

    async def _record_blocked_reason(self, bucket: str, reason: str) -> None:
        self._retry_at[bucket] = self._clock.monotonic() + MIGRATION_RETRY_S
        self._log.warning("migration blocked", bucket=bucket, reason=reason)
        change = partial(msgspec.structs.replace, waits=reason)
        try:
            await self._job_store.update(bucket, change, deadline=self._new_deadline())
        except HoldfastError as error:  # the next failure tries to record it again
            self._log.warning("migration state write failed", reason=error_text(error))

    async def _claim_range(self, job: MigrationJob, source: Source) -> KeyRange | None:
        """Claims an abandoned range, or else the next keys of the listing."""
        me, alive = self._cluster.me, {self._cluster.me, *self._cluster.membership.online_peers()}
        found: list[KeyRange] = []

        def is_current(now: MigrationJob) -> bool:
            """Other nodes may have finished the task and begun the next while this one waited for the source."""
            return _is_same_task(now, job) and not now.paused

        def inherit(now: MigrationJob) -> MigrationJob | None:
            found.clear()
            if not is_current(now) or (taken := jobs.take_over_range(now, me, alive)) is None:
                return None
            found.append(taken[1])
            return taken[0]

        stored = await self._job_store.update(job.bucket, inherit, deadline=self._new_deadline())
        while not found and stored is not None and stored.cursor is not None and is_current(stored):
            after = stored.cursor
            page = await source.lister.list_page(ListRequest(after=after, limit=MIGRATION_BATCH))
            if not after and not page.keys and page.after is None:
                _raise_if_source_became_empty(stored)

            def take(
                now: MigrationJob, after: str = after, until: str | None = page.after
            ) -> MigrationJob | None:
                found.clear()
                if now.cursor != after or not is_current(now):
                    return None  # another node was faster
                taken, key_range = jobs.claim_range(now, me, until)
                found.append(key_range)
                return taken

            stored = await self._job_store.update(job.bucket, take, deadline=self._new_deadline())
        return found[0] if found else None

    async def _run_range(self, job: MigrationJob, source: Source, key_range: KeyRange) -> None:
        progress = self._progress.get(job.bucket)
        if progress is None or (progress.begun_s, progress.key_range) != (job.begun_s, key_range):
            progress = _RangeProgress(job.begun_s, key_range, key_range.after)
            self._progress[job.bucket] = progress
        checked = None
        if key_range.is_listing_check_placeholder:
            progress.scan = progress.scan or ListingCheckProgress.for_job(job)
            if progress.scan.result is None:
                assert isinstance(source, SourceBucket)
                async with self._handle.step():
                    await self._cross_check.check_next_page(job, source.bucket, progress.scan)
            if (checked := progress.scan.result) is None:
                return  # the range stays with this node, whose next step takes the next page
        elif not progress.is_complete:
            await self._process_keys(job, source, progress)
        now_s = self._clock.now()
        await self._job_store.update(
            job.bucket,
            lambda now: jobs.complete_range(
                now, key_range, progress.counters, progress.problems, now_s, checked
            ),
            deadline=self._new_deadline(),
        )
        del self._progress[job.bucket]

    async def _process_keys(
        self, job: MigrationJob, source: Source, progress: _RangeProgress
    ) -> None:
        check_at = self._clock.monotonic() + MIGRATION_POLL_INTERVAL_S

        async def one(diff: KeyDiff, source: Source = source) -> None:
            nonlocal check_at
            if self._clock.monotonic() >= check_at:
                check_at = self._clock.monotonic() + MIGRATION_POLL_INTERVAL_S
                await self._raise_if_stopped(job)
            outcome = await self._tasks.run(job, source, diff)
            progress.counters += outcome.counters
            progress.problems.extend(outcome.problems)
            progress.done.add(diff.key)

        async def run_large(diffs: Iterator[KeyDiff]) -> None:
            """A large object would make too long a step, so each of its ranges is one."""
            for diff in diffs:
                async with self._handle.step():
                    if self._handle.paused:
                        return
                await one(diff, self._sources.for_job(job, self._handle.step))

        until = progress.key_range.until
        async for batch in self._scanner.scan_range(source, job, progress.after, until):
            left = [diff for diff in batch.diffs if diff.key not in progress.done]
            small = [diff for diff in left if not _has_large_version(diff)]
            await self._handle.run_all(small, one, concurrency=MIGRATION_CONCURRENCY)
            large = filter(_has_large_version, left)  # shared by the tasks
            tasks = [asyncio.ensure_future(run_large(large)) for _ in range(MIGRATION_CONCURRENCY)]
            try:
                await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()  # if another one failed
            if any(diff.key not in progress.done for diff in left):
                raise MigrationStopped()
            progress.after = batch.until
            progress.done.clear()
        progress.is_complete = True

    async def _raise_if_stopped(self, job: MigrationJob) -> None:
        now = await self._job_store.read(job.bucket, deadline=self._new_deadline())
        if now is None or now.paused or now.ends or not _is_same_task(now, job):
            raise MigrationStopped()

    async def _count_source_versions(self, job: MigrationJob, source: Source) -> MigrationJob:
        """Counts more of the source's versions for the time estimate. Only the leader node does this."""
        if job.ahead.after is None or not self._cluster.is_leader():
            return job
        ahead = job.ahead
        for _page in range(MIGRATION_AHEAD_PAGES):
            if ahead.after is None:
                break
            page = await source.lister.list_page(ListRequest(after=ahead.after))
            every = [one for versions in page.keys.values() for one in versions]
            size_bytes = ahead.size_bytes + sum(one.size for one in every)
            ahead = SourceSize(ahead.versions + len(every), size_bytes, page.after)

        def advance(now: MigrationJob) -> MigrationJob | None:
            return msgspec.structs.replace(now, ahead=ahead) if now.ahead == job.ahead else None

        await self._job_store.update(job.bucket, advance, deadline=self._new_deadline())
        return msgspec.structs.replace(job, ahead=ahead)


def _is_same_task(now: MigrationJob, job: MigrationJob) -> bool:
    is_same = now.begun_s == job.begun_s and now.task_begun_s == job.task_begun_s
    return is_same and not now.is_between_tasks


def _has_large_version(diff: KeyDiff) -> bool:
    return any(version.size > MIGRATION_RANGE_BYTES for version in diff.source)


def _raise_if_source_became_empty(job: MigrationJob) -> None:
    """Refuses to delete all copies after an empty listing, which a source that lost its drive also returns."""
    seen = max((report.tally.versions for report in job.reports.values()), default=0)
    if job.task is TaskKind.SWITCH and seen:
        raise TargetFailed(
            f"{job.source_path} is now empty but had {seen} versions, so nothing was deleted here. "
            f"If that is correct, run `holdfast migrate finish --force {job.bucket}` and "
            "delete the objects yourself"
        )
