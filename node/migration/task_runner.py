"""Runs a migration task on one key: copies, repairs, verifies or copies back its versions."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial

from node.base.errors import ClientError, CodedError, HoldfastError, QuorumLost
from node.base.limits import MIGRATION_DEADLINE_S
from node.base.model.object_lock_rules import ObjectLockState, initial_lock_state
from node.base.model.objects import Subresource
from node.base.model.versions import NULL, SOURCE_ID, VERSIONING, version_id_or_null
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.migration import attribute_diff
from node.migration.copier import CopyResult, VersionCopier
from node.migration.copy_annotations import (
    RETURNED,
    RETURNED_ID,
    read_copy_origin,
    source_version_id,
)
from node.migration.copy_back import ReverseCopier
from node.migration.job import MigrationJob, TaskKind
from node.migration.key_diff import KeyDiff, VersionCopyState
from node.migration.key_result import KeyTaskResult
from node.migration.minio_drives.free_space import MAKE_ROOM, FreeSpace
from node.migration.reclaimer import KeyWork, Reclaimer
from node.migration.remote_source import SourceBucket
from node.migration.source import Source, SourceChanged
from node.migration.source_versions import SourceVersion
from node.migration.stand_ins import is_placeholder, remove_stand_in
from node.migration.verifier import CopyVerifier, diff_attributes_needing_recopy, is_migrated_copy
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore


class TaskRunner:
    """Runs a migration's current task on one key. Raises Unavailable only if every key would fail now."""

    def __init__(
        self,
        objects: ObjectStore,
        copier: VersionCopier,
        verifier: CopyVerifier,
        copy_back: ReverseCopier,
        space: FreeSpace,
        clock: Clock,
    ) -> None:
        self._objects = objects
        self._copier = copier
        self._verifier = verifier
        self._copy_back = copy_back
        self.space = space
        self._clock = clock
        reclaimer = Reclaimer(objects.cluster, self._copy_key, verifier)
        self._work: dict[TaskKind, KeyWork] = {
            TaskKind.COPY: self._copy_key,
            TaskKind.SWITCH: self._copy_and_mirror_deletes,
            TaskKind.VERIFY: verifier.verify_key,
            TaskKind.CONTENT: verifier.verify_key,
            TaskKind.BACK: self._copy_key_back,
            TaskKind.REPAIR: self._repair_key,
            TaskKind.RECLAIM: reclaimer.reclaim_key,
        }

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, job: MigrationJob, source: Source, diff: KeyDiff) -> KeyTaskResult:
        """A problem with one version is part of the outcome."""
        outcome = KeyTaskResult(diff.key)
        if job.task is not TaskKind.REPAIR or diff.key.startswith(job.prefix):
            await self._work[job.task](job, source, diff, outcome)
        return outcome

    async def check_room(self, job: MigrationJob) -> None:
        """Stops the first copy of a takeover that cannot fit, before it takes the space that clients need."""
        if job.is_takeover and job.task is TaskKind.COPY and not (job.reports or job.ranges):
            async with self.space.reserve(job, max(job.ahead.size_bytes - job.tally.size_bytes, 0)):
                pass

    async def _copy_key_back(
        self, job: MigrationJob, source: Source, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        assert isinstance(source, SourceBucket)
        states = diff.classify_versions()
        if lacking := tuple(
            one for one, state, _ in states if state is VersionCopyState.PLACEHOLDER
        ):
            # Only a complete copy shows that a client has changed it.
            copied = KeyTaskResult(diff.key)
            await self._copy_key(job, source, replace(diff, source=lacking), copied)
            outcome.problems += copied.problems
            outcome.add_counts(failed=copied.counters.failed)
            diff = await self._verifier.reload_local_versions(job, diff)
        await self._copy_back.copy_key_back(job, source, diff, outcome)

    async def _copy_key(
        self, job: MigrationJob, source: Source, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        """Copies the newest version first, so that clients get the right one soonest.

        If that one cannot be copied, no older one is: clients would take it for the current version.
        """
        covered, blocked = bool(diff.local), False
        for version, state, _record in diff.classify_versions():
            outcome.add_counts(versions=1, size_bytes=version.size)
            report_failure = partial(outcome.report_problem, version.version, failed=1)
            if blocked:
                report_failure("blocked because a newer version could not be copied")
                continue
            failed = outcome.counters.failed
            try:
                if state is VersionCopyState.CHANGED and await self._is_versioned(job.bucket):
                    await self._delete_null_version(job, source, diff, version)
                if state not in (VersionCopyState.PRESENT, VersionCopyState.SUPERSEDED):
                    async with self.space.reserve(job, version.size if job.is_takeover else 0):
                        copied = await self._copier.copy(source, job.bucket, version)
                    _record_copy_result(outcome, version, copied)
                    covered = True
            except SourceChanged:
                report_failure("changed at the source; the next round retries it")
            except ClientError as error:
                if error.code != "PreconditionFailed":  # a client wrote the key first
                    report_failure(str(error))
            blocked = not covered and outcome.counters.failed > failed

    async def _is_versioned(self, bucket: str) -> bool:
        info = await self._objects.get_cached_bucket(bucket, deadline=self._new_deadline())
        return VERSIONING in info.settings

    async def _delete_null_version(
        self, job: MigrationJob, source: Source, diff: KeyDiff, new: SourceVersion
    ) -> None:
        """Deletes the local null version once the source confirms that it has replaced it."""
        if not new.is_marker:
            await source.fetch_metadata(new)  # raises SourceChanged unless it has the listed ETag
        elif await source.has_version(diff.key, "") and new is diff.source[0]:
            raise SourceChanged()
        for version in diff.local:
            if version.version_id == NULL:
                await self._delete_local_copy(job.bucket, diff.key, version.record)

    async def _copy_and_mirror_deletes(
        self, job: MigrationJob, source: Source, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        await self._copy_key(job, source, diff, outcome)
        for version in diff.find_deleted_at_source():
            try:
                if await _source_has_original(source, diff.key, version.record):
                    what = "is kept: the source does not list it, but still serves it"
                    outcome.report_problem(version.version_id, what, failed=1)
                    continue
                await self._delete_local_copy(job.bucket, diff.key, version.record)
                outcome.add_counts(dropped=1)
            except ClientError as error:  # such as a retention that remains only here
                outcome.report_problem(version.version_id, f"cannot be deleted: {error}", failed=1)

    async def _delete_local_copy(self, bucket: str, key: str, record: Record) -> None:
        """Deletes this very copy. Raises PreconditionFailed if it was replaced or changed meanwhile."""
        if is_placeholder(record):
            await remove_stand_in(self._objects, bucket, key, record, self._new_deadline())
            return
        info = await self._objects.head_bucket(bucket, deadline=self._new_deadline())
        version = version_id_or_null(record) if VERSIONING in info.settings else ""
        origin = read_copy_origin(record)
        await self._objects.expire_version(
            bucket,
            key,
            version,
            lambda original, _: origin is not None and read_copy_origin(original) == origin,
            deadline=self._new_deadline(),
        )

    async def _repair_key(
        self, job: MigrationJob, source: Source, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        await self._copy_key(job, source, diff, outcome)
        for version, state, record in diff.classify_versions():
            if record is None or version.is_marker or not is_migrated_copy(version, state):
                continue
            try:
                original = await source.fetch_metadata(version)
                copied = None
                if RETURNED not in record.system and diff_attributes_needing_recopy(
                    original, record
                ):
                    copied = await self._copier.recopy_if_incomplete(
                        source, job.bucket, version, record
                    )
                if copied is not None:
                    _record_copy_result(outcome, version, copied)
                # After a migration has ended, nothing records which side changed these.
                if not job.recheck and await self._pull_tags_and_lock_state(
                    job, version.key, original, record
                ):
                    outcome.add_counts(copied=copied is None)
            except ClientError as error:
                outcome.report_problem(version.version, f"cannot be repaired: {error}", failed=1)

    async def _pull_tags_and_lock_state(
        self, job: MigrationJob, key: str, original: Record, record: Record
    ) -> bool:
        """Applies the tags and the protection that changed at the source. Returns whether there were any."""
        bucket, version = job.bucket, version_id_or_null(record)
        theirs = initial_lock_state(original)

        def retag(now: Record) -> Record:
            if read_copy_origin(now) is None:
                return now
            return records.replace(now, tags=original.tags)

        def protect(now: ObjectLockState) -> ObjectLockState:
            now_ns = self._objects.cluster.trusted_clock.earliest_ns()
            retained = now.with_retention(theirs.mode, theirs.until_ns, now_ns, bypass=True)
            return replace(retained, legal_hold=theirs.legal_hold)

        has_tags = read_copy_origin(record) is not None and original.tags != record.tags
        if has_tags:
            await self._objects.update_metadata(
                bucket, key, retag, version=version, deadline=self._new_deadline()
            )
        if not await self._verifier.has_source_lock_state_changed(job, key, original, record):
            return has_tags
        await self._objects.update_object_lock_state(
            bucket,
            key,
            protect,
            aspect=Subresource.RETENTION,
            version=version,
            deadline=self._new_deadline(),
        )
        annotate = attribute_diff.synced_lock_state_updater(theirs)
        await self._objects.update_replication_metadata(
            bucket, key, version, annotate, deadline=self._new_deadline()
        )
        return True


def _record_copy_result(outcome: KeyTaskResult, version: SourceVersion, copied: CopyResult) -> None:
    outcome.add_counts(copied=1, copied_bytes=copied.size, etags=not copied.etag)
    if copied.lost:
        outcome.report_problem(version.version, "; ".join(copied.lost))


async def _source_has_original(source: Source, key: str, record: Record) -> bool:
    """Returns whether the source still has a copy's original. Raises CodedError if that is inconclusive."""
    origin = read_copy_origin(record)
    assert origin is not None
    if not source.versioned:
        return await source.has_version(key, "")
    source_id = source_version_id(record) or NULL
    is_known = (
        RETURNED_ID in record.system if RETURNED in record.system else record.system.get(SOURCE_ID)
    )
    if is_known or source_id == NULL:
        return await source.has_version(key, source_id)
    # A copy by an earlier release keeps only an id suffix, which gives the id only at MinIO or Holdfast.
    for version in (source_id, version_id_or_null(record)):
        with suppress(CodedError):
            if await source.has_version(key, version):
                return True
    return any(one.id_suffix == origin.mark for one in await source.lister.list_key_versions(key))


def error_text(error: HoldfastError) -> str:
    if isinstance(error, QuorumLost) and error.drives_full:
        return f"the drives are full: {MAKE_ROOM}"
    return str(error) or type(error).__name__
