"""Implements `holdfast migrate verify` for one key: compares each source version with its local copy."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from functools import partial

from node.base.errors import ClientError
from node.base.limits import MIGRATION_DEADLINE_S
from node.base.model import cold_storage
from node.base.model.object_lock_rules import initial_lock_state
from node.base.model.objects import ObjectReader
from node.base.model.versions import SOURCE_ID, version_id_or_null
from node.base.protocol.record import Record, RecordKind
from node.migration import attribute_diff
from node.migration.copy_annotations import RETURNED, attributes_lost_in_copy, read_copy_origin
from node.migration.job import ATTRIBUTES, MigrationJob, TaskKind
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionCopyState
from node.migration.key_result import KeyTaskResult
from node.migration.key_scanner import read_local_side
from node.migration.source import Source
from node.migration.source_parts import compute_etag, part_count_from_etag
from node.migration.source_versions import SourceVersion
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore

_SETTLED = (VersionCopyState.PRESENT, VersionCopyState.SUPERSEDED)


class CopyVerifier:
    def __init__(self, objects: ObjectStore, job_store: JobStore, clock: Clock) -> None:
        self._objects = objects
        self._job_store = job_store
        self._clock = clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def verify_key(
        self, job: MigrationJob, source: Source, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        if any(state not in _SETTLED for _, state, _ in diff.classify_versions()):
            diff = await self.reload_local_versions(job, diff)
        order: list[str] = []
        for version, state, record in diff.classify_versions():
            outcome.add_counts(versions=1, size_bytes=version.size)
            report = partial(outcome.report_problem, version.version)
            if state in (VersionCopyState.MISSING, VersionCopyState.PLACEHOLDER):
                report("is missing in this cluster", different=1)
            elif state is VersionCopyState.CHANGED:
                report("was overwritten at the source", different=1)
            elif record is not None and (
                is_migrated_copy(version, state) or _is_retagged_copy(job, version, record)
            ):
                order += [record.version_id] if record.version_id else []
                compared = KeyTaskResult(diff.key)
                try:
                    await self._compare_version(job, source, version, record, compared)
                except ClientError as error:
                    compared.report_problem(
                        version.version, f"cannot be compared: {error}", failed=1
                    )
                if not compared.problems or not await self._is_superseded_now(job, diff, version):
                    outcome.counters += compared.counters
                    outcome.problems += compared.problems
        for gone in () if job.deletes_originals else diff.find_deleted_at_source():
            outcome.report_problem(gone.version_id, "was deleted at the source", different=1)
        if order != sorted(order):
            outcome.report_problem("", "its versions are in a different order", different=1)

    async def _is_superseded_now(
        self, job: MigrationJob, diff: KeyDiff, version: SourceVersion
    ) -> bool:
        """Returns whether a client has deleted or overwritten the copy while it was being compared."""
        reloaded = await self.reload_local_versions(job, replace(diff, source=(version,)))
        ((_, state, record),) = reloaded.classify_versions()
        if record is not None and _is_retagged_copy(job, version, record):
            return False
        return state is VersionCopyState.SUPERSEDED and (record is None or version.is_null_version)

    async def reload_local_versions(self, job: MigrationJob, diff: KeyDiff) -> KeyDiff:
        """Reads this side again: a client may have fetched or deleted a version since the range was listed."""
        return await read_local_side(
            self._objects, self._job_store, job.bucket, diff, self._new_deadline
        )

    async def _compare_version(
        self,
        job: MigrationJob,
        source: Source,
        version: SourceVersion,
        record: Record,
        outcome: KeyTaskResult,
    ) -> None:
        if found := _diff_listing_entry(version, record):
            outcome.report_problem(version.version, found, different=1)
            return
        if version.is_marker:
            return
        outcome.add_counts(etags=record.etag != version.etag)
        original = await source.fetch_metadata(version)
        names = diff_attributes_needing_recopy(original, record)
        if read_copy_origin(record) is not None and original.tags != record.tags:
            names.append(attribute_diff.TAGS)
        if await self.has_source_lock_state_changed(job, version.key, original, record):
            names.append(attribute_diff.PROTECTION)
        if job.task is TaskKind.CONTENT and not await self._has_same_data(
            job, source, version, record
        ):
            names.append("data")
        if job.task is TaskKind.RECLAIM and not await self._has_data_of_etag(job, version, record):
            names.append("data")
        found_lines = [f"differs in {', '.join(names)}"] if names else []
        if ATTRIBUTES not in job.accepted:
            found_lines += [
                f"{lost} (--accept-loss {ATTRIBUTES})" for lost in attributes_lost_in_copy(record)
            ]
        if found_lines:
            outcome.report_problem(version.version, "; ".join(found_lines), different=1)

    async def has_source_lock_state_changed(
        self, job: MigrationJob, key: str, original: Record, record: Record
    ) -> bool:
        """A retention or legal hold that only a client here has changed is no difference."""
        theirs, now_s = (
            initial_lock_state(original),
            self._objects.cluster.trusted_clock.earliest_s(),
        )
        synced = attribute_diff.last_synced_lock_state(record)
        if attribute_diff.is_same_lock_state(theirs, synced, now_s):
            return False
        ours = await self._objects.get_object_lock_state(
            job.bucket, key, record, deadline=self._new_deadline()
        )
        return not attribute_diff.is_same_lock_state(theirs, ours, now_s)

    async def _has_same_data(
        self, job: MigrationJob, source: Source, version: SourceVersion, record: Record
    ) -> bool:
        theirs = await _hash_stream(await source.open(version), "sha256")
        version_id = version_id_or_null(record)
        here = await self._objects.get(
            job.bucket, version.key, version=version_id, deadline=self._new_deadline()
        )
        return theirs == await _hash_stream(here, "sha256")

    async def _has_data_of_etag(
        self, job: MigrationJob, version: SourceVersion, record: Record
    ) -> bool:
        """Reads the copy back. It needs no data of the source, which an interrupted deletion may have taken."""
        is_multipart, digests = bool(part_count_from_etag(record.etag)), []
        for number in [part.number for part in record.parts] if is_multipart else (None,):
            reader = await self._objects.get(
                job.bucket,
                version.key,
                version=version_id_or_null(record),
                part_number=number,
                deadline=self._new_deadline(),
            )
            digests.append(await _hash_stream(reader, "md5"))
        return compute_etag(digests, is_multipart=is_multipart) == record.etag


def is_migrated_copy(version: SourceVersion, state: VersionCopyState) -> bool:
    """A version with an id remains a copy when a client changes its tags; a null version may have been replaced."""
    return state is VersionCopyState.PRESENT or (
        state is VersionCopyState.SUPERSEDED and not version.is_null_version
    )


def _is_retagged_copy(job: MigrationJob, version: SourceVersion, record: Record) -> bool:
    """A null version that a client has only tagged still has the data for which the original is about to be deleted."""
    is_copy = SOURCE_ID in record.system and record.mtime_ns == version.mtime_ns
    return job.task is TaskKind.RECLAIM and is_copy


def diff_attributes_needing_recopy(original: Record, record: Record) -> list[str]:
    names = attribute_diff.diff_immutable_attributes(original, record)
    if RETURNED in record.system:  # the source chose its ETag, its checksum and its key
        return names
    if not attributes_lost_in_copy(record):
        local = cold_storage.with_pre_transition_parts(record)
        names += attribute_diff.diff_upload_layout(original, local)
    if not attribute_diff.is_encryption_preserved(original, record):
        names.append("encryption")
    return names


def _diff_listing_entry(version: SourceVersion, record: Record) -> str:
    if (record.kind == RecordKind.MARKER) != version.is_marker:
        return "is a delete marker on one side only"
    if record.size != version.size:
        return f"has {record.size} bytes here and {version.size} at the source"
    origin = read_copy_origin(record)
    if origin is not None and origin.mtime_ns != version.mtime_ns:
        return "has a different modification time"
    return ""


async def _hash_stream(reader: ObjectReader, algorithm: str) -> bytes:
    digest = hashlib.new(algorithm, usedforsecurity=False)
    try:
        async for chunk in reader.chunks():
            digest.update(chunk)
    finally:
        await reader.close()
    return digest.digest()
