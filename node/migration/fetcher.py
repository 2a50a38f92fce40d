"""Copies what a client asks for and what is not here yet, out of its turn.

Requests that want the same version wait for it together. What takes longer than a client may wait comes all the same,
so the next one finds it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from node.buckets.registry import BucketRegistry
from node.errors import DeadlineExceeded, NoSuchBucket, PreconditionFailed, Shed, Unavailable
from node.limits import BUCKET_CACHE_S
from node.migration.copier import Copier
from node.migration.job import MIGRATION, Job
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionState
from node.migration.key_scanner import KeyScanner
from node.migration.source import Source, Sources
from node.migration.source_versions import SourceVersion
from node.model.versions import NULL, sort_key_of
from node.quorum.sets import Cluster

MIGRATION_FETCHES = 64  # versions on their way at once because clients asked for them


@dataclass(frozen=True, slots=True)
class FetchRequest:
    """`one` is what a client asked for; `first`: what has to come before it."""

    source: Source
    one: SourceVersion
    first: tuple[SourceVersion, ...] = ()


class Fetcher:
    """Of this node."""

    def __init__(
        self,
        cluster: Cluster,
        buckets: BucketRegistry,
        job_store: JobStore,
        sources: Sources,
        scanner: KeyScanner,
        copier: Copier,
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

    async def job(self, bucket: str, *, deadline: float) -> Job | None:
        """As it was BUCKET_CACHE_S ago at the most. None: the bucket does not migrate any more."""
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
        if MIGRATION in info.settings:  # nobody may be told that something is not there
            raise Unavailable(
                f"the start of the migration of {bucket} was cut short: give the command again"
            )
        return None

    def source(self, job: Job) -> Source:
        return self._sources.of(job)

    async def missing(
        self, bucket: str, key: str, version: str, *, deleting: bool = False, deadline: float
    ) -> FetchRequest | None:
        """The version that a client asks for, "" for the current one, where it is there and not here.

        None: there is none. Unavailable where nobody knows, unless all had come already. `deleting`: the version is
        about to be deleted, so the one that may become current must be here too.
        """
        job = await self.job(bucket, deadline=deadline)
        if job is None:
            return None
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                source = self._sources.of(job)
                diff = await self._scanner.diff(source, job, key)
        except TimeoutError:
            if job.whole:
                return None
            raise DeadlineExceeded(f"{job.place} did not answer in time") from None
        except Unavailable:
            if job.whole:
                return None
            raise
        wanted = _fetch_request(source, diff, version)
        return _with_successor(source, diff, wanted) if deleting else wanted

    async def fetch(self, bucket: str, wanted: FetchRequest, *, deadline: float) -> None:
        """DeadlineExceeded: it comes all the same."""
        coming = self.begin(bucket, wanted)
        left_s = max(0.0, deadline - self._clock.monotonic())
        done, _ = await asyncio.wait({coming}, timeout=left_s)
        if not done:
            raise DeadlineExceeded(
                f"{wanted.one.key} is still being copied from {wanted.source.name}"
            )
        coming.result()

    def begin(self, bucket: str, wanted: FetchRequest) -> asyncio.Future[None]:
        """Shed where too many are under way."""
        name = (bucket, wanted.one.key, wanted.one.sort_key)
        coming = self._in_flight.get(name)
        if coming is None:
            if len(self._in_flight) >= MIGRATION_FETCHES:
                raise Shed(f"{len(self._in_flight)} objects are being copied for clients")
            coming = self._cluster.spawn(self._copy(bucket, wanted))
            self._in_flight[name] = coming
            coming.add_done_callback(lambda _: self._in_flight.pop(name, None))
        return coming

    async def _copy(self, bucket: str, wanted: FetchRequest) -> None:
        for one in (*wanted.first, wanted.one):
            with suppress(PreconditionFailed):  # a client here was faster, or it changed there
                await self._copier.copy(wanted.source, bucket, one)


def _with_successor(
    source: Source, diff: KeyDiff, wanted: FetchRequest | None
) -> FetchRequest | None:
    """Adds the newest other missing version if an older one is here, which would become current in its place."""
    coming = (*wanted.first, wanted.one) if wanted else ()
    for one, state, _ in diff.states():
        if state is VersionState.MISSING and one not in coming:
            if any(sort_key_of(local.record) > one.sort_key for local in diff.local):
                return FetchRequest(source, one, coming)
            break
    return wanted


def _fetch_request(source: Source, diff: KeyDiff, version: str) -> FetchRequest | None:
    """What would be the current version here comes before any older one, or that would be taken for it."""
    missing = [one for one, state, _ in diff.states() if state is VersionState.MISSING]
    if not version:
        return FetchRequest(source, missing[0]) if missing and not diff.local else None
    for one in missing:
        if version in ((NULL,) if one.is_null else (one.sort_key, one.version)):
            first = () if diff.local or one is missing[0] else (missing[0],)
            return FetchRequest(source, one, first)
    return None
