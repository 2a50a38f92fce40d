"""Copies a version from the source on demand when a client requests it before the background copy reaches it.

Concurrent requests for a version share one copy, which continues after a client times out. A request that
does not read the data gets a placeholder instead (node.migration.stand_ins).
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

from node.base.config.feature_levels import PLACEHOLDERS
from node.base.errors import (
    ClientError,
    DeadlineExceeded,
    NoSuchBucket,
    PreconditionFailed,
    Shed,
    Unavailable,
)
from node.base.limits import BUCKET_CACHE_S, MIGRATION_DEADLINE_S
from node.base.model.buckets import MIGRATION
from node.base.model.versions import NULL, matches_version_id, sort_key_of
from node.base.protocol.record import Record
from node.migration.copier import VersionCopier
from node.migration.copy_annotations import source_version_id
from node.migration.import_commits import SupersededByClient
from node.migration.job import MigrationJob
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionCopyState
from node.migration.key_scanner import KeyScanner
from node.migration.source import Source, SourceChanged
from node.migration.source_factory import SourceFactory
from node.migration.source_versions import SourceVersion
from node.migration.stand_ins import is_placeholder, remove_stand_in
from node.services.objects.store import ObjectStore

MIGRATION_FETCHES = 64  # concurrent on-demand copies


@dataclass(frozen=True, slots=True)
class OnDemandCopyPlan:
    """The source version to copy for a client. `first` lists other versions that need a record before it.

    With `reads_source`, a read leaves no copy. That would hide a later write at a source on standby, and would need
    space that a takeover may not have.
    """

    source: Source
    version: SourceVersion
    first: tuple[SourceVersion, ...] = ()
    reads_source: bool = False
    placeholder: Record | None = None


class _ComparedKey(NamedTuple):
    job: MigrationJob
    source: Source
    diff: KeyDiff


class OnDemandCopier:
    """Copies versions from the source when clients of this node request them."""

    def __init__(
        self,
        objects: ObjectStore,
        job_store: JobStore,
        sources: SourceFactory,
        scanner: KeyScanner,
        copier: VersionCopier,
    ) -> None:
        self._objects = objects
        self._cluster = objects.cluster
        self._clock = objects.cluster.clock
        self._job_store = job_store
        self._sources = sources
        self._scanner = scanner
        self._copier = copier
        self._known: dict[str, tuple[float, MigrationJob]] = {}
        self._in_flight: dict[tuple[str, str, str], asyncio.Future[None]] = {}

    async def get_job(self, bucket: str, *, deadline: float) -> MigrationJob | None:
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
            info = await self._objects.buckets.get(bucket, fresh=True, deadline=deadline)
        except NoSuchBucket:
            return None
        if MIGRATION in info.settings:  # a 404 to the client could be wrong
            raise Unavailable(
                f"the start of the migration of {bucket} was interrupted: run the command again"
            )
        return None

    def source_bucket_for(self, job: MigrationJob) -> Source:
        return self._sources.for_job(job)

    async def _compare_key(self, bucket: str, key: str, deadline: float) -> _ComparedKey | None:
        """Returns None if the migration has ended, or if its source is unreachable and the bucket is fully copied."""
        job = await self.get_job(bucket, deadline=deadline)
        if job is None:
            return None
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                source = self._sources.for_job(job)
                return _ComparedKey(job, source, await self._scanner.diff_key(source, job, key))
        except TimeoutError:
            if job.whole:
                return None
            raise DeadlineExceeded(f"{job.source_path} did not respond in time") from None
        except Unavailable:
            if job.whole:
                return None
            raise

    async def plan_copy_if_missing(
        self, bucket: str, key: str, version: str, *, deadline: float
    ) -> OnDemandCopyPlan | None:
        """Returns what to copy if the data of `version` ("" for the current one) is only at the source, else None.

        Raises Unavailable if the source is unreachable, unless the bucket is fully copied.
        """
        while (compared := await self._compare_key(bucket, key, deadline)) is not None:
            job, source, diff = compared
            record = _find_local_version(diff, version)
            if not is_placeholder(record):
                plan = _plan_on_demand_copy(source, diff, version)
            elif (plan := _plan_for_placeholder(source, diff, record)) is None:
                if not await _has_lost_original(compared, record):
                    return None
                await remove_stand_in(self._objects, bucket, key, record, deadline)
                continue
            return plan and replace(plan, reads_source=job.is_on_standby or job.is_takeover)
        return None

    async def ensure_record(self, bucket: str, key: str, version: str, *, deadline: float) -> None:
        """Gives a version that exists only at the source a record here, so that a request can test or change it."""
        if (compared := await self._compare_key(bucket, key, deadline)) is None:
            return
        if plan := _plan_on_demand_copy(compared.source, compared.diff, version):
            await self._add_records(bucket, plan, deadline)

    async def prepare_delete(
        self, bucket: str, key: str, version: str, *, deadline: float
    ) -> KeyDiff | None:
        """Gives a record to the version, which may be locked, and to the one that may become current in its place.

        Returns both sides as they were before, if they are known.
        """
        if (compared := await self._compare_key(bucket, key, deadline)) is None:
            return None
        _, source, diff = compared
        if plan := _plan_on_demand_copy(source, diff, version):
            await self._add_records(bucket, plan, deadline)
        if (older := _find_missing_predecessor(diff, version, plan)) is None:
            return diff
        older_plan = OnDemandCopyPlan(source, older)
        if any(sort_key_of(one.record) > older.sort_key for one in diff.local):
            await self._add_records(bucket, older_plan, deadline)
        elif self._has_placeholders:  # the copy of a still older one may be in progress
            with suppress(ClientError):
                await self._add_records(bucket, older_plan, deadline)
        return diff

    @property
    def _has_placeholders(self) -> bool:
        """An older node would take a placeholder for a complete copy."""
        return self._cluster.supports_feature_level(PLACEHOLDERS)

    async def _add_records(self, bucket: str, plan: OnDemandCopyPlan, deadline: float) -> None:
        if not self._has_placeholders:
            await self.copy_and_wait(bucket, plan, deadline=deadline)
            return
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                for one in (*plan.first, plan.version):
                    with suppress(SupersededByClient):
                        await self._copier.add_placeholder(
                            plan.source, bucket, one, deadline=deadline
                        )
        except TimeoutError:
            raise DeadlineExceeded(f"{plan.source.name} did not respond in time") from None
        except SourceChanged:
            raise Unavailable(f"{plan.version.key} has just changed at the source") from None

    async def copy_and_wait(self, bucket: str, plan: OnDemandCopyPlan, *, deadline: float) -> None:
        """Waits for the copy. Raises DeadlineExceeded on timeout, while the copy continues."""
        coming = self.start_copy(bucket, plan)
        left_s = max(0.0, deadline - self._clock.monotonic())
        done, _ = await asyncio.wait({coming}, timeout=left_s)
        if not done:
            raise DeadlineExceeded(
                f"{plan.version.key} is still being copied from {plan.source.name}"
            )
        coming.result()

    def start_copy(self, bucket: str, plan: OnDemandCopyPlan) -> asyncio.Future[None]:
        """Starts the copy or joins one in progress. Raises Shed if too many are running."""
        name = (bucket, plan.version.key, plan.version.sort_key)
        coming = self._in_flight.get(name)
        if coming is None:
            if len(self._in_flight) >= MIGRATION_FETCHES:
                raise Shed(f"{len(self._in_flight)} objects are being copied for clients")
            coming = self._cluster.spawn_task(self._copy_versions(bucket, plan))
            self._in_flight[name] = coming
            coming.add_done_callback(lambda _: self._in_flight.pop(name, None))
        return coming

    async def _copy_versions(self, bucket: str, plan: OnDemandCopyPlan) -> None:
        versions = (*plan.first, plan.version)
        if self._has_placeholders:
            for one in plan.first:
                deadline = self._clock.monotonic() + MIGRATION_DEADLINE_S
                await self._add_records(bucket, OnDemandCopyPlan(plan.source, one), deadline)
            versions = (plan.version,)
        for one in versions:
            with suppress(PreconditionFailed):  # a client wrote the key, or the source changed
                await self._copier.copy(plan.source, bucket, one)


def _find_local_version(diff: KeyDiff, version: str) -> Record | None:
    found = (one.record for one in diff.local)
    return next((one for one in found if not version or matches_version_id(one, version)), None)


def _plan_for_placeholder(
    source: Source, diff: KeyDiff, placeholder: Record
) -> OnDemandCopyPlan | None:
    for one, state, record in diff.classify_versions():
        if record is placeholder and state is VersionCopyState.PLACEHOLDER:
            return OnDemandCopyPlan(source, one, placeholder=placeholder)
    return None


async def _has_lost_original(compared: _ComparedKey, placeholder: Record) -> bool:
    """Returns whether the source has overwritten or deleted a version that it no longer lists as it was."""
    job, source, diff = compared
    for one, _, record in diff.classify_versions():
        if record is placeholder:
            if not one.is_marker:
                with suppress(SourceChanged):  # it was replaced once more
                    await source.fetch_metadata(one)  # raises if the source cannot describe it
            return True
    if job.is_takeover:  # the version was just reclaimed, or drives are missing
        return False
    version = (source_version_id(placeholder) or NULL) if source.versioned else ""
    return not await source.has_version(diff.key, version)


def _list_missing(diff: KeyDiff) -> list[SourceVersion]:
    return [one for one, state, _ in diff.classify_versions() if state is VersionCopyState.MISSING]


def _find_missing_predecessor(
    diff: KeyDiff, version: str, plan: OnDemandCopyPlan | None
) -> SourceVersion | None:
    """Returns the next older version than `version` if only the source has it."""
    if plan is not None:
        sort_key = plan.version.sort_key
    elif (record := _find_local_version(diff, version)) is not None:
        sort_key = sort_key_of(record)
    else:
        return None
    older = next((one for one in _list_missing(diff) if one.sort_key > sort_key), None)
    if older and any(sort_key < sort_key_of(one.record) < older.sort_key for one in diff.local):
        return None
    return older


def _plan_on_demand_copy(source: Source, diff: KeyDiff, version: str) -> OnDemandCopyPlan | None:
    """Copies the newest version before an older one, which would otherwise appear to be current."""
    missing = _list_missing(diff)
    if not version:
        return OnDemandCopyPlan(source, missing[0]) if missing and not diff.local else None
    for one in missing:
        if version in ((NULL,) if one.is_null_version else (one.sort_key, one.version)):
            first = () if diff.local or one is missing[0] else (missing[0],)
            return OnDemandCopyPlan(source, one, first)
    return None
