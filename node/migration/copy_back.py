"""Implements `holdfast migrate back`: copies client writes back to the source and reports those it cannot apply."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace

from node.api.s3.imported_settings import parse_xml
from node.base.errors import ClientError, CodedError
from node.base.limits import MIGRATION_DEADLINE_S
from node.base.model.encryption import KEY_ID, METHOD, SseMethod
from node.base.model.grants import ACL
from node.base.model.object_lock_rules import ObjectLockState, initial_lock_state
from node.base.model.objects import Subresource
from node.base.model.versions import version_id_or_null
from node.base.protocol.record import CLASS_HEADER, Record, RecordKind
from node.migration import attribute_diff
from node.migration.copy_annotations import mark_copied_back, read_copy_origin
from node.migration.job import MigrationJob
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionCopyState, local_and_source_id_suffixes
from node.migration.key_result import KeyTaskResult
from node.migration.remote_source import SourceBucket
from node.migration.source_versions import SourceVersion
from node.migration.stand_ins import is_blocking_marker, remove_stand_in
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import AmbiguousRemoteError, RemoteBucket
from node.services.remote_s3.object_metadata import RemoteMetadataWriter, without_expired_retention

# Writes a version of a bucket and key here to a remote bucket, with further headers. Returns its ETag there.
WriteBack = Callable[[RemoteBucket, str, str, Record, Mapping[str, str]], Awaitable[str]]

_SSE = "x-amz-server-side-encryption"
_OWN_KEY = "holdfast"  # the master key of objects that name none: the source uses its own default
_REFUSALS = (ClientError, AmbiguousRemoteError)


class ReverseCopier:
    """Copies the changes that clients made to a key in this cluster back to the migration source."""

    def __init__(
        self, objects: ObjectStore, job_store: JobStore, write_back: WriteBack, clock: Clock
    ) -> None:
        self._objects = objects
        self._job_store = job_store
        self._write_back = write_back
        self._clock = clock
        self._trusted = objects.cluster.trusted_clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def copy_key_back(
        self, job: MigrationJob, source: SourceBucket, diff: KeyDiff, outcome: KeyTaskResult
    ) -> None:
        """Writes before it deletes, so that the key is never absent at the source. Running it again is harmless."""
        states = list(diff.classify_versions())
        counterparts = {
            version_id_or_null(record): version
            for version, _, record in states
            if record is not None
        }
        local = [version.record for version in diff.local[: None if source.versioned else 1]]
        # Other servers take what they receive last for the newest version.
        newest_shared = next(
            (n for n, record in enumerate(local) if _exists_at_source(record, counterparts)),
            len(local),
        )
        # An interrupted run may have written a version without noting it here.
        unnoted = states[0][0] if states and states[0][1] is VersionCopyState.MISSING else None
        for number, record in reversed(list(enumerate(local))):
            version_id = version_id_or_null(record)
            remote = counterparts.get(version_id)
            try:
                if read_copy_origin(record) is not None:
                    await self._push_lock_state_if_changed(job, source, remote, record, outcome)
                    continue
                outcome.add_counts(versions=1, size_bytes=record.size)
                written_s = record.mtime_ns // 10**9
                if remote is None and unnoted and unnoted.mtime_ns // 10**9 >= written_s:
                    remote, unnoted = unnoted, None
                await self._copy_version_back(
                    job, source, diff.key, record, remote, outcome, (number, newest_shared)
                )
            except _REFUSALS as error:
                outcome.report_problem(version_id, f"was not copied back: {error}", failed=1)
        for version, state, copy in states:
            if state is VersionCopyState.SUPERSEDED and copy is None:
                await self._delete_at_source(job, source, version, outcome)
            elif version.id_suffix in diff.deleted:  # it would block the source's next null version
                await self._job_store.clear_client_deletion(
                    job.bucket, diff.key, version.id_suffix, deadline=self._new_deadline()
                )
        for record in local:
            if ACL in record.system:
                outcome.report_problem(
                    version_id_or_null(record), "its ACL was not copied back", failed=1
                )

    async def _copy_version_back(
        self,
        job: MigrationJob,
        source: SourceBucket,
        key: str,
        record: Record,
        remote: SourceVersion | None,
        outcome: KeyTaskResult,
        position: tuple[int, int],
    ) -> None:
        """Copies one version back. `position` is its index in the key's versions, and that of the source's newest."""
        number, newest_shared = position
        is_written = remote is None or not await self._matches_source(source, remote, record)
        if is_written:
            if number > newest_shared and not await source.copy_back.preserves_version_ids():
                raise CodedError("InvalidRequest", "it would hide a newer version at the source")
            remote = await self._write_to_source(job, source, key, record, remote, outcome)
        if remote is None:
            return
        if remote.is_null_version and record.version_id and number:
            raise CodedError("InvalidRequest", "the source keeps only one version of this key")
        protection = await self._get_local_lock_state(job, key, record)
        if not remote.is_marker and await self._push_tags_and_lock_state(
            source, remote, record, protection
        ):
            outcome.add_counts(copied=not is_written)

        def annotate(now: Record) -> Record:
            if _content_fingerprint(now) != _content_fingerprint(record) or now.tags != record.tags:
                return now
            mark_synced = attribute_diff.synced_lock_state_updater(protection)
            return mark_synced(mark_copied_back(now, remote))

        await self._objects.update_replication_metadata(
            job.bucket, key, version_id_or_null(record), annotate, deadline=self._new_deadline()
        )

    async def _matches_source(
        self, source: SourceBucket, remote: SourceVersion, record: Record
    ) -> bool:
        """Returns whether the source has this version, apart from its tags and its protection."""
        if remote.is_marker or record.kind == RecordKind.MARKER:
            return remote.is_marker and record.kind == RecordKind.MARKER
        if not remote.is_null_version and remote.id_suffix in local_and_source_id_suffixes(record):
            return True
        if (remote.etag, remote.size) != (record.etag, record.size):
            return False
        source_record = await source.fetch_metadata(remote)
        is_protected = METHOD not in record.system or METHOD in source_record.system
        return is_protected and not attribute_diff.diff_immutable_attributes(source_record, record)

    async def _write_to_source(
        self,
        job: MigrationJob,
        source: SourceBucket,
        key: str,
        record: Record,
        before: SourceVersion | None,
        outcome: KeyTaskResult,
    ) -> SourceVersion | None:
        """Returns the version at the source, or None for a deletion that leaves no delete marker there."""
        is_marker = record.kind == RecordKind.MARKER
        etag = ""
        if not is_marker or source.versioned or before is not None:
            headers = _build_upload_headers(record)
            if _SSE in headers and not job.of_minio:  # MinIO refuses what it cannot encrypt
                await _check_source_encrypts(source.copy_back, key, headers)
            etag = await self._write_back(source.copy_back, job.bucket, key, record, headers)
            outcome.add_counts(copied=1, copied_bytes=record.size)
        versions = await source.lister.list_key_versions(key)
        suffixes = local_and_source_id_suffixes(record)
        same = (one for one in versions if one.id_suffix in suffixes and not one.is_null_version)
        found = next(same, versions[0] if versions else None)
        if is_marker and found is None:
            if is_blocking_marker(record):
                await remove_stand_in(self._objects, job.bucket, key, record, self._new_deadline())
            return None
        if found is None or (found.is_marker, found.size) != (is_marker, record.size):
            raise CodedError("InvalidRequest", "the source acknowledged it, but does not list it")
        if not is_marker and METHOD not in record.system and found.etag != etag != record.etag:
            raise CodedError("InvalidRequest", "the source lists data that differs from the upload")
        return found

    async def _push_tags_and_lock_state(
        self,
        source: SourceBucket,
        remote: SourceVersion,
        record: Record,
        protection: ObjectLockState,
    ) -> bool:
        """Sends the tags and the protection if they differ, and checks the result. Returns whether it sent any."""
        source_record = await source.fetch_metadata(remote)
        if subresources := self._diff_tags_and_lock_state(source_record, record, protection):
            version = (("versionId", remote.version),) if remote.version else ()
            await RemoteMetadataWriter(source.copy_back, remote.key, version).put_subresources(
                record,
                without_expired_retention(protection, self._trusted.earliest_s()),
                subresources,
                str,
            )
            source_record = await source.fetch_metadata(remote)
        dropped: list[str] = [*self._diff_tags_and_lock_state(source_record, record, protection)]
        dropped += attribute_diff.diff_immutable_attributes(source_record, record)
        if (
            METHOD in record.system
            and METHOD not in source_record.system
            and remote.id_suffix not in local_and_source_id_suffixes(record)
        ):
            dropped.append("encryption")
        if dropped:
            raise CodedError("InvalidRequest", f"the source did not keep its {', '.join(dropped)}")
        return bool(subresources)

    def _diff_tags_and_lock_state(
        self, source_record: Record, record: Record, local_state: ObjectLockState
    ) -> list[Subresource]:
        theirs = initial_lock_state(source_record)
        retention = replace(theirs, legal_hold=local_state.legal_hold)
        differs = {
            Subresource.TAGS: source_record.tags != record.tags,
            Subresource.RETENTION: not attribute_diff.is_same_lock_state(
                retention, local_state, self._trusted.earliest_s()
            ),
            Subresource.LEGAL_HOLD: bool(theirs.legal_hold) != bool(local_state.legal_hold),
        }
        return [subresource for subresource, is_different in differs.items() if is_different]

    async def _push_lock_state_if_changed(
        self,
        job: MigrationJob,
        source: SourceBucket,
        remote: SourceVersion | None,
        record: Record,
        outcome: KeyTaskResult,
    ) -> None:
        """A change of retention or legal hold leaves no trace in the record of a copy."""
        if remote is None or remote.is_marker:
            return
        protection = await self._get_local_lock_state(job, remote.key, record)
        agreed = attribute_diff.last_synced_lock_state(record)
        if attribute_diff.is_same_lock_state(protection, agreed, self._trusted.earliest_s()):
            return
        outcome.add_counts(versions=1, size_bytes=record.size)
        is_sent = await self._push_tags_and_lock_state(source, remote, record, protection)
        outcome.add_counts(copied=is_sent)
        annotate = attribute_diff.synced_lock_state_updater(protection)
        version_id = version_id_or_null(record)
        await self._objects.update_replication_metadata(
            job.bucket, remote.key, version_id, annotate, deadline=self._new_deadline()
        )

    async def _get_local_lock_state(
        self, job: MigrationJob, key: str, record: Record
    ) -> ObjectLockState:
        return await self._objects.get_object_lock_state(
            job.bucket, key, record, deadline=self._new_deadline()
        )

    async def _delete_at_source(
        self, job: MigrationJob, source: SourceBucket, one: SourceVersion, outcome: KeyTaskResult
    ) -> None:
        """Deletes a version that a client deleted here by its id."""
        version = (("versionId", one.version),) if one.version else ()
        try:
            try:
                await source.copy_back.send_or_raise("DELETE", one.key, version)
            except _REFUSALS:  # the client that deleted it here was allowed to bypass its retention
                bypass = {"x-amz-bypass-governance-retention": "true"}
                await source.copy_back.send_or_raise("DELETE", one.key, version, bypass)
            if await source.has_version(one.key, one.version):
                raise CodedError("InvalidRequest", "the source acknowledged it, but still has it")
        except _REFUSALS as error:
            outcome.report_problem(
                one.version, f"its deletion was not copied back: {error}", failed=1
            )
            return
        outcome.add_counts(dropped=1)
        await self._job_store.clear_client_deletion(
            job.bucket, one.key, one.id_suffix, deadline=self._new_deadline()
        )


def _exists_at_source(record: Record, counterparts: Mapping[str, SourceVersion]) -> bool:
    """The null version of a client has the id of the one that it replaced, but not its data."""
    has_own_id = bool(record.version_id) or read_copy_origin(record) is not None
    return has_own_id and version_id_or_null(record) in counterparts


def _content_fingerprint(record: Record) -> tuple[int, int, str]:
    return record.kind, record.mtime_ns, record.etag


def _build_upload_headers(record: Record) -> dict[str, str]:
    """Returns the headers that keep the version's encryption and storage class. Raises CodedError for SSE-C."""
    headers = {}
    if record.headers.get(CLASS_HEADER) == "REDUCED_REDUNDANCY":
        headers[CLASS_HEADER] = record.headers[CLASS_HEADER]
    if method := record.system.get(METHOD):
        if method == SseMethod.CUSTOMER:
            raise CodedError("InvalidRequest", "only its client has the key (SSE-C)")
        headers[_SSE] = method
        if method == SseMethod.KMS and record.system.get(KEY_ID, _OWN_KEY) != _OWN_KEY:
            headers[f"{_SSE}-aws-kms-key-id"] = record.system[KEY_ID]
    return headers


async def _check_source_encrypts(
    remote: RemoteBucket, key: str, headers: Mapping[str, str]
) -> None:
    """Raises CodedError unless the source confirms the encryption of an empty upload: some ignore the header."""
    begun = await remote.send_or_raise("POST", key, (("uploads", ""),), headers)
    upload = parse_xml(begun.body).findtext("UploadId", "")
    if upload:
        await remote.send_or_raise("DELETE", key, (("uploadId", upload),))
    if _SSE not in begun.headers:
        raise CodedError("InvalidRequest", "the source would store it without encryption")
