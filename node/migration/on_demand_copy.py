"""Copies a version from the source on demand when a client requests it before the background copy reaches it.

Concurrent requests for a version share one copy, which continues after a client times out.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from node.buckets.registry import BucketRegistry
from node.errors import DeadlineExceeded, NoSuchBucket, PreconditionFailed, Shed, Unavailable
from node.limits import BUCKET_CACHE_S
from node.migration.copier import VersionCopier
from node.migration.job import MIGRATION, Job
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionState
from node.migration.key_scanner import KeyScanner
from node.migration.source import SourceBucket, SourceBucketFactory
from node.migration.source_versions import SourceVersion
from node.model.versions import NULL, sort_key_of
from node.quorum.erasure_sets import Cluster

MIGRATION_FETCHES = 64  # concurrent on-demand copies


@dataclass(frozen=True, slots=True)
class FetchRequest:
    """The source version to copy for a client. `first` lists other versions that must be copied before it."""

    source: SourceBucket
    version: SourceVersion
    first: tuple[SourceVersion, ...] = ()


class OnDemandCopier:
    """Copies versions from the source when clients of this node request them."""

    def __init__(
        self,
        cluster: Cluster,
        buckets: BucketRegistry,
        job_store: JobStore,
        sources: SourceBucketFactory,
        scanner: KeyScanner,
        copier: VersionCopier,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._buckets = buckets
        self._job_store = job_store
        self._sources = sources
        self._scanner = scanner
        self._copier = copier
        self._known: dict[str, tuple[float, Job]] = {}
        self._in_flight: dict[tuple[str, str, str], asyncio.Future[None]] = {}

    async def get_job(self, bucket: str, *, deadline: float) -> Job | None:
        """Returns the bucket's migration, cached for up to BUCKET_CACHE_S, or None if it has ended."""
        now = self._clock.monotonic()
        self._known = {name: one for name, one in self._known.items() if one[0] > now}
        if bucket in self._known:
            return self._known[bucket][1]
        job = await self._job_store.read(bucket, deadline=deadline)
        if job is not None:
            self._known[bucket] = now + BUCKET_CACHE_S, job
            return job
        try:
            info = await self._buckets.get(bucket, fresh=True, deadline=deadline)
        except NoSuchBucket:
            return None
        if MIGRATION in info.settings:  # a 404 to the client could be wrong
            raise Unavailable(
                f"the start of the migration of {bucket} was interrupted: run the command again"
            )
        return None

    def source_for(self, job: Job) -> SourceBucket:
        return self._sources.for_job(job)

    async def find_uncopied(
        self, bucket: str, key: str, version: str, *, deleting: bool = False, deadline: float
    ) -> FetchRequest | None:
        """Returns what to copy if `version` ("" for the current one) exists only at the source, else None.

        Raises Unavailable if the source is unreachable, unless the bucket is fully copied. With `deleting`, the
        version that would become current is copied too.
        """
        job = await self.get_job(bucket, deadline=deadline)
        if job is None:
            return None
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                source = self._sources.for_job(job)
                diff = await self._scanner.diff_key(source, job, key)
        except TimeoutError:
            if job.whole:
                return None
            raise DeadlineExceeded(f"{job.source_path} did not respond in time") from None
        except Unavailable:
            if job.whole:
                return None
            raise
        wanted = _plan_fetch(source, diff, version)
        return _add_next_current(source, diff, wanted) if deleting else wanted

    async def copy_and_wait(self, bucket: str, wanted: FetchRequest, *, deadline: float) -> None:
        """Waits for the copy. Raises DeadlineExceeded on timeout, while the copy continues."""
        coming = self.start_copy(bucket, wanted)
        left_s = max(0.0, deadline - self._clock.monotonic())
        done, _ = await asyncio.wait({coming}, timeout=left_s)
        if not done:
            raise DeadlineExceeded(
                f"{wanted.version.key} is still being copied from {wanted.source.name}"
            )
        coming.result()

    def start_copy(self, bucket: str, wanted: FetchRequest) -> asyncio.Future[None]:
        """Starts the copy or joins one in progress. Raises Shed if too many are running."""
        name = (bucket, wanted.version.key, wanted.version.sort_key)
        coming = self._in_flight.get(name)
        if coming is None:
            if len(self._in_flight) >= MIGRATION_FETCHES:
                raise Shed(f"{len(self._in_flight)} objects are being copied for clients")
            coming = self._cluster.spawn_task(self._copy_versions(bucket, wanted))
            self._in_flight[name] = coming
            coming.add_done_callback(lambda _: self._in_flight.pop(name, None))
        return coming

    async def _copy_versions(self, bucket: str, wanted: FetchRequest) -> None:
        for one in (*wanted.first, wanted.version):
            with suppress(PreconditionFailed):  # a client wrote the key, or the source changed
                await self._copier.copy(wanted.source, bucket, one)


def _add_next_current(
    source: SourceBucket, diff: KeyDiff, wanted: FetchRequest | None
) -> FetchRequest | None:
    """Adds the newest other missing version if an older one is here, which would otherwise become current."""
    coming = (*wanted.first, wanted.version) if wanted else ()
    for one, state, _ in diff.classify_versions():
        if state is VersionState.MISSING and one not in coming:
            if any(sort_key_of(local.record) > one.sort_key for local in diff.local):
                return FetchRequest(source, one, coming)
            break
    return wanted


def _plan_fetch(source: SourceBucket, diff: KeyDiff, version: str) -> FetchRequest | None:
    """Copies the newest version before an older one, which would otherwise appear to be current."""
    missing = [one for one, state, _ in diff.classify_versions() if state is VersionState.MISSING]
    if not version:
        return FetchRequest(source, missing[0]) if missing and not diff.local else None
    for one in missing:
        if version in ((NULL,) if one.is_null else (one.sort_key, one.version)):
            first = () if diff.local or one is missing[0] else (missing[0],)
            return FetchRequest(source, one, first)
    return None
