"""Runs a migration task on one key: copies, repairs, verifies or copies back its versions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from node.errors import ClientError, CodedError, HoldfastError
from node.limits import MIGRATION_DEADLINE_S
from node.migration import comparison
from node.migration.copier import Copier, CopyResult
from node.migration.copy_back import CopyBack
from node.migration.importer import RETURNED, RETURNED_ID, read_copy_origin, source_version_id
from node.migration.job import Job, Task
from node.migration.key_diff import KeyDiff, VersionState
from node.migration.key_outcome import KeyOutcome
from node.migration.source import SourceBucket, SourceChanged
from node.migration.source_existence import source_has
from node.migration.source_versions import SourceVersion
from node.migration.verifier import Verifier, is_copy, stored_differences
from node.model.objects import Subresource
from node.model.protection import Protection, initial_protection
from node.model.versions import NULL, SOURCE_ID, VERSIONING, public_id
from node.objects.store import ObjectStore
from node.protocol import record as records
from node.protocol.record import Record
from node.runtime.interfaces import Clock

_Work = Callable[[Job, SourceBucket, KeyDiff, KeyOutcome], Awaitable[None]]


class TaskRunner:
    """Runs a migration's current task on one key. Raises Unavailable only if every key would fail now."""

    def __init__(
        self,
        objects: ObjectStore,
        copier: Copier,
        verifier: Verifier,
        copy_back: CopyBack,
        clock: Clock,
    ) -> None:
        self._objects = objects
        self._copier = copier
        self._verifier = verifier
        self._clock = clock
        self._work: dict[Task, _Work] = {
            Task.COPY: self._copy,
            Task.SWITCH: self._switch,
            Task.VERIFY: verifier.run,
            Task.CONTENT: verifier.run,
            Task.BACK: copy_back.run,
            Task.REPAIR: self._repair,
        }

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, job: Job, source: SourceBucket, diff: KeyDiff) -> KeyOutcome:
        """A problem with one version is part of the outcome."""
        outcome = KeyOutcome(diff.key)
        if job.task is not Task.REPAIR or diff.key.startswith(job.prefix):
            await self._work[job.task](job, source, diff, outcome)
        return outcome

    async def _copy(
        self, job: Job, source: SourceBucket, diff: KeyDiff, outcome: KeyOutcome
    ) -> None:
        """Copies the newest version first, so that clients get the right one soonest.

        If that one cannot be copied, no older one is: clients would take it for the current version.
        """
        covered, held_up = bool(diff.local), False
        for one, state, _record in diff.states():
            outcome.add(versions=1, size_bytes=one.size)
            if held_up:
                outcome.name(
                    one.version, "blocked because a newer version could not be copied", failed=1
                )
                continue
            failed = outcome.tally.failed
            try:
                if state is VersionState.CHANGED and source.versioned:
                    await self._drop_null(job, source, diff, one)
                if state in (VersionState.MISSING, VersionState.CHANGED):
                    _count(outcome, one, await self._copier.copy(source, job.bucket, one))
                    covered = True
            except SourceChanged:
                outcome.name(
                    one.version, "changed at the source; the next round retries it", failed=1
                )
            except ClientError as error:
                if error.code != "PreconditionFailed":  # a client wrote the key first
                    outcome.name(one.version, str(error), failed=1)
            held_up = not covered and outcome.tally.failed > failed

    async def _drop_null(
        self, job: Job, source: SourceBucket, diff: KeyDiff, new: SourceVersion
    ) -> None:
        """Deletes the local null version once the source confirms that it has replaced it."""
        if not new.is_marker:
            await source.describe(new)  # raises SourceChanged unless it has the listed ETag
        elif await source_has(source, diff.key, "") and new is diff.source[0]:
            raise SourceChanged()
        for one in diff.local:
            if one.version_id == NULL:
                await self._drop(job.bucket, diff.key, one.record)

    async def _switch(
        self, job: Job, source: SourceBucket, diff: KeyDiff, outcome: KeyOutcome
    ) -> None:
        await self._copy(job, source, diff, outcome)
        for one in diff.deleted_at_source():
            try:
                if await _still_has(source, diff.key, one.record):
                    what = "is kept: the source does not list it, but still serves it"
                    outcome.name(one.version_id, what, failed=1)
                    continue
                await self._drop(job.bucket, diff.key, one.record)
                outcome.add(dropped=1)
            except ClientError as error:  # such as a retention that remains only here
                outcome.name(one.version_id, f"cannot be deleted: {error}", failed=1)

    async def _drop(self, bucket: str, key: str, record: Record) -> None:
        """Deletes this very copy. Raises PreconditionFailed if it was replaced or changed meanwhile."""
        info = await self._objects.head_bucket(bucket, deadline=self._deadline())
        version = public_id(record) if VERSIONING in info.settings else ""
        origin = read_copy_origin(record)
        await self._objects.expire(
            bucket,
            key,
            version,
            lambda there, _: origin is not None and read_copy_origin(there) == origin,
            deadline=self._deadline(),
        )

    async def _repair(
        self, job: Job, source: SourceBucket, diff: KeyDiff, outcome: KeyOutcome
    ) -> None:
        """Copies what is missing, and corrects the copies that differ from the source."""
        await self._copy(job, source, diff, outcome)
        for one, state, record in diff.states():
            if record is None or one.is_marker or not is_copy(one, state, record):
                continue
            try:
                there = await source.describe(one)
                copied = None
                if RETURNED not in record.system and stored_differences(there, record):
                    copied = await self._copier.repair(source, job.bucket, one, record)
                if copied is not None:
                    _count(outcome, one, copied)
                # After a migration has ended, nothing records which side changed these.
                if not job.recheck and await self._follow(job, one.key, there, record):
                    outcome.add(copied=copied is None)
            except ClientError as error:
                outcome.name(one.version, f"cannot be repaired: {error}", failed=1)

    async def _follow(self, job: Job, key: str, there: Record, record: Record) -> bool:
        """Applies the tags and the protection that changed at the source. Returns whether there were any."""
        bucket, version, theirs = job.bucket, public_id(record), initial_protection(there)

        def retag(now: Record) -> Record:
            return (
                records.replace(now, tags=there.tags) if read_copy_origin(now) is not None else now
            )

        def protect(now: Protection) -> Protection:
            now_ns = int(self._clock.now() * 1e9)
            retained = now.retained(theirs.mode, theirs.until_ns, now_ns, bypass=True)
            return replace(retained, legal_hold=theirs.legal_hold)

        has_tags = read_copy_origin(record) is not None and there.tags != record.tags
        if has_tags:
            await self._objects.revise(
                bucket, key, retag, version=version, deadline=self._deadline()
            )
        if not await self._verifier.protection_changed_at_source(job, key, there, record):
            return has_tags
        await self._objects.protect(
            bucket,
            key,
            protect,
            aspect=Subresource.RETENTION,
            version=version,
            deadline=self._deadline(),
        )
        note = comparison.record_synced_protection(theirs)
        await self._objects.replicated(bucket, key, version, note, deadline=self._deadline())
        return True


def _count(outcome: KeyOutcome, one: SourceVersion, copied: CopyResult) -> None:
    outcome.add(copied=1, copied_bytes=copied.size, etags=not copied.etag)
    if copied.lost:
        outcome.name(one.version, "; ".join(copied.lost))


async def _still_has(source: SourceBucket, key: str, record: Record) -> bool:
    """Returns whether the source still has a copy's original. Raises CodedError if that is inconclusive."""
    origin = read_copy_origin(record)
    assert origin is not None
    if not source.versioned:
        return await source_has(source, key, "")
    source_id = source_version_id(record) or NULL
    is_known = (
        RETURNED_ID in record.system if RETURNED in record.system else record.system.get(SOURCE_ID)
    )
    if is_known or source_id == NULL:
        return await source_has(source, key, source_id)
    # A copy by an earlier release keeps only an id suffix, which gives the id only at MinIO or Holdfast.
    for version in (source_id, public_id(record)):
        with suppress(CodedError):
            if await source_has(source, key, version):
                return True
    return any(one.mark == origin.mark for one in await source.lister.key(key))


def error_text(error: HoldfastError) -> str:
    return str(error) or type(error).__name__
