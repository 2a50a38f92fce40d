"""Implements `holdfast migrate verify` for one key: compares each source version with its local copy."""

from __future__ import annotations

import hashlib
from dataclasses import replace

from node.errors import ClientError
from node.limits import MIGRATION_DEADLINE_S
from node.migration import comparison
from node.migration.importer import RETURNED, missing_attributes, read_copy_origin
from node.migration.job import ATTRIBUTES, Job, Task
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionState
from node.migration.key_outcome import KeyOutcome
from node.migration.key_scanner import local_versions
from node.migration.source import SourceBucket
from node.migration.source_versions import SourceVersion
from node.model import cold_storage
from node.model.objects import ObjectReader
from node.model.protection import initial_protection
from node.model.versions import public_id
from node.objects.store import ObjectStore
from node.protocol.record import Kind, Record
from node.runtime.interfaces import Clock

_SETTLED = (VersionState.PRESENT, VersionState.SUPERSEDED)


class Verifier:
    def __init__(self, objects: ObjectStore, job_store: JobStore, clock: Clock) -> None:
        self._objects = objects
        self._job_store = job_store
        self._clock = clock

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, job: Job, source: SourceBucket, diff: KeyDiff, outcome: KeyOutcome) -> None:
        if any(state not in _SETTLED for _, state, _ in diff.states()):
            diff = await self._refreshed(job, diff)
        order: list[str] = []
        for one, state, record in diff.states():
            outcome.add(versions=1, size_bytes=one.size)
            if state is VersionState.MISSING:
                outcome.name(one.version, "is missing in this cluster", different=1)
            elif state is VersionState.CHANGED:
                outcome.name(one.version, "was overwritten at the source", different=1)
            elif record is not None and is_copy(one, state, record):
                order += [record.version_id] if record.version_id else []
                try:
                    await self._compare(job, source, one, record, outcome)
                except ClientError as error:
                    outcome.name(one.version, f"cannot be compared: {error}", failed=1)
        for gone in diff.deleted_at_source():
            outcome.name(gone.version_id, "was deleted at the source", different=1)
        if order != sorted(order):
            outcome.name("", "its versions are in a different order", different=1)

    async def _refreshed(self, job: Job, diff: KeyDiff) -> KeyDiff:
        """Reads this side again: a client may have fetched or deleted a version since the range was listed.

        The notes are read last, because a client's delete writes its note first.
        """
        local = await local_versions(self._objects, job.bucket, diff.key, self._deadline())
        deleted = await self._job_store.deleted_of(job.bucket, diff.key, deadline=self._deadline())
        return replace(diff, local=local, deleted=frozenset(deleted))

    async def _compare(
        self,
        job: Job,
        source: SourceBucket,
        one: SourceVersion,
        record: Record,
        outcome: KeyOutcome,
    ) -> None:
        if found := _listed_difference(one, record):
            outcome.name(one.version, found, different=1)
            return
        if one.is_marker:
            return
        outcome.add(etags=record.etag != one.etag)
        there = await source.describe(one)
        names = stored_differences(there, record)
        if read_copy_origin(record) is not None and there.tags != record.tags:
            names.append(comparison.TAGS)
        if await self.protection_changed_at_source(job, one.key, there, record):
            names.append(comparison.PROTECTION)
        if job.task is Task.CONTENT and not await self._same_data(job, source, one, record):
            names.append("data")
        found_lines = [f"differs in {', '.join(names)}"] if names else []
        if ATTRIBUTES not in job.accepted:
            found_lines += [
                f"{lost} (--accept-loss {ATTRIBUTES})" for lost in missing_attributes(record)
            ]
        if found_lines:
            outcome.name(one.version, "; ".join(found_lines), different=1)

    async def protection_changed_at_source(
        self, job: Job, key: str, there: Record, record: Record
    ) -> bool:
        """A retention or legal hold that only a client here has changed is no difference."""
        theirs, now_s = initial_protection(there), self._clock.now()
        if comparison.same_protection(theirs, comparison.last_synced_protection(record), now_s):
            return False
        ours = await self._objects.protection(job.bucket, key, record, deadline=self._deadline())
        return not comparison.same_protection(theirs, ours, now_s)

    async def _same_data(
        self, job: Job, source: SourceBucket, one: SourceVersion, record: Record
    ) -> bool:
        theirs = await _digest(await source.open(one))
        here = await self._objects.get(
            job.bucket, one.key, version=public_id(record), deadline=self._deadline()
        )
        return theirs == await _digest(here)


def is_copy(one: SourceVersion, state: VersionState, record: Record) -> bool:
    """A version with an id remains a copy when a client changes its tags; a null version may have been replaced."""
    return state is VersionState.PRESENT or (state is VersionState.SUPERSEDED and not one.is_null)


def stored_differences(there: Record, record: Record) -> list[str]:
    """Names what differs among the attributes that only storing the version again can change."""
    names = comparison.immutable_attribute_differences(there, record)
    if RETURNED in record.system:  # the source chose its ETag, its checksum and its key
        return names
    if not missing_attributes(record):
        names += comparison.upload_layout_differences(
            there, cold_storage.with_original_parts(record)
        )
    return names if comparison.is_encryption_preserved(there, record) else [*names, "encryption"]


def _listed_difference(one: SourceVersion, record: Record) -> str:
    if (record.kind == Kind.MARKER) != one.is_marker:
        return "is a delete marker on one side only"
    if record.size != one.size:
        return f"has {record.size} bytes here and {one.size} at the source"
    origin = read_copy_origin(record)
    if origin is not None and origin.mtime_ns != one.mtime_ns:
        return "has a different modification time"
    return ""


async def _digest(reading: ObjectReader) -> str:
    digest = hashlib.sha256()
    try:
        async for chunk in reading.chunks():
            digest.update(chunk)
    finally:
        await reading.close()
    return digest.hexdigest()
