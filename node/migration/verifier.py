"""Implements `holdfast migrate verify` for one key: compares each source version with its local copy."""

from __future__ import annotations

import hashlib
from dataclasses import replace

from node.errors import ClientError
from node.limits import MIGRATION_DEADLINE_S
from node.migration import attribute_diff
from node.migration.importer import RETURNED, lost_attributes, read_copy_origin
from node.migration.job import ATTRIBUTES, Job, TaskKind
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionState
from node.migration.key_result import KeyResult
from node.migration.key_scanner import list_local_versions
from node.migration.source import SourceBucket
from node.migration.source_versions import SourceVersion
from node.model import cold_storage
from node.model.object_lock_rules import initial_protection
from node.model.objects import ObjectReader
from node.model.versions import public_id
from node.objects.store import ObjectStore
from node.protocol.record import Record, RecordKind
from node.runtime.interfaces import Clock

_SETTLED = (VersionState.PRESENT, VersionState.SUPERSEDED)


class CopyVerifier:
    def __init__(self, objects: ObjectStore, job_store: JobStore, clock: Clock) -> None:
        self._objects = objects
        self._job_store = job_store
        self._clock = clock

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, job: Job, source: SourceBucket, diff: KeyDiff, outcome: KeyResult) -> None:
        if any(state not in _SETTLED for _, state, _ in diff.classify_versions()):
            diff = await self._reload_local_side(job, diff)
        order: list[str] = []
        for one, state, record in diff.classify_versions():
            outcome.add_counts(versions=1, size_bytes=one.size)
            if state is VersionState.MISSING:
                outcome.report_problem(one.version, "is missing in this cluster", different=1)
            elif state is VersionState.CHANGED:
                outcome.report_problem(one.version, "was overwritten at the source", different=1)
            elif record is not None and is_migrated_copy(one, state, record):
                order += [record.version_id] if record.version_id else []
                try:
                    await self._compare_version(job, source, one, record, outcome)
                except ClientError as error:
                    outcome.report_problem(one.version, f"cannot be compared: {error}", failed=1)
        for gone in diff.find_deleted_at_source():
            outcome.report_problem(gone.version_id, "was deleted at the source", different=1)
        if order != sorted(order):
            outcome.report_problem("", "its versions are in a different order", different=1)

    async def _reload_local_side(self, job: Job, diff: KeyDiff) -> KeyDiff:
        """Reads this side again: a client may have fetched or deleted a version since the range was listed.

        The notes are read last, because a client's delete writes its note first.
        """
        local = await list_local_versions(self._objects, job.bucket, diff.key, self._deadline())
        deleted = await self._job_store.list_key_deletions(
            job.bucket, diff.key, deadline=self._deadline()
        )
        return replace(diff, local=local, deleted=frozenset(deleted))

    async def _compare_version(
        self,
        job: Job,
        source: SourceBucket,
        one: SourceVersion,
        record: Record,
        outcome: KeyResult,
    ) -> None:
        if found := _diff_listing_entry(one, record):
            outcome.report_problem(one.version, found, different=1)
            return
        if one.is_marker:
            return
        outcome.add_counts(etags=record.etag != one.etag)
        original = await source.fetch_metadata(one)
        names = diff_stored_attributes(original, record)
        if read_copy_origin(record) is not None and original.tags != record.tags:
            names.append(attribute_diff.TAGS)
        if await self.protection_changed_at_source(job, one.key, original, record):
            names.append(attribute_diff.PROTECTION)
        if job.task is TaskKind.CONTENT and not await self._has_same_data(job, source, one, record):
            names.append("data")
        found_lines = [f"differs in {', '.join(names)}"] if names else []
        if ATTRIBUTES not in job.accepted:
            found_lines += [
                f"{lost} (--accept-loss {ATTRIBUTES})" for lost in lost_attributes(record)
            ]
        if found_lines:
            outcome.report_problem(one.version, "; ".join(found_lines), different=1)

    async def protection_changed_at_source(
        self, job: Job, key: str, original: Record, record: Record
    ) -> bool:
        """A retention or legal hold that only a client here has changed is no difference."""
        theirs, now_s = initial_protection(original), self._clock.now()
        if attribute_diff.is_same_protection(
            theirs, attribute_diff.last_synced_protection(record), now_s
        ):
            return False
        ours = await self._objects.get_protection(
            job.bucket, key, record, deadline=self._deadline()
        )
        return not attribute_diff.is_same_protection(theirs, ours, now_s)

    async def _has_same_data(
        self, job: Job, source: SourceBucket, one: SourceVersion, record: Record
    ) -> bool:
        theirs = await _sha256_of_stream(await source.open(one))
        here = await self._objects.get(
            job.bucket, one.key, version=public_id(record), deadline=self._deadline()
        )
        return theirs == await _sha256_of_stream(here)


def is_migrated_copy(one: SourceVersion, state: VersionState, record: Record) -> bool:
    """A version with an id remains a copy when a client changes its tags; a null version may have been replaced."""
    return state is VersionState.PRESENT or (state is VersionState.SUPERSEDED and not one.is_null)


def diff_stored_attributes(original: Record, record: Record) -> list[str]:
    names = attribute_diff.diff_immutable_attributes(original, record)
    if RETURNED in record.system:  # the source chose its ETag, its checksum and its key
        return names
    if not lost_attributes(record):
        names += attribute_diff.diff_upload_layout(
            original, cold_storage.with_original_parts(record)
        )
    return (
        names
        if attribute_diff.is_encryption_preserved(original, record)
        else [*names, "encryption"]
    )


def _diff_listing_entry(one: SourceVersion, record: Record) -> str:
    if (record.kind == RecordKind.MARKER) != one.is_marker:
        return "is a delete marker on one side only"
    if record.size != one.size:
        return f"has {record.size} bytes here and {one.size} at the source"
    origin = read_copy_origin(record)
    if origin is not None and origin.mtime_ns != one.mtime_ns:
        return "has a different modification time"
    return ""


async def _sha256_of_stream(reading: ObjectReader) -> str:
    digest = hashlib.sha256()
    try:
        async for chunk in reading.chunks():
            digest.update(chunk)
    finally:
        await reading.close()
    return digest.hexdigest()
