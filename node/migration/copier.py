"""Copies one version from the source with its data, parts, ETag, checksum, encryption, headers, tags and retention.

A copy is idempotent because its sort key identifies the version, so a crash in the middle leaves no trace.
Attributes that cannot be kept are listed in the result and in the copy's annotations.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from iam.errors import DirectoryError
from node.base.errors import ClientError, CodedError, HoldfastError, NoSuchUpload
from node.base.model import cold_storage
from node.base.model.checksums import COMPOSITE, FULL_OBJECT, combine_part_checksums
from node.base.model.encryption import KEY_ID, METHOD, VAULT_PREFIX
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.objects import BodyDigests, NewObjectMetadata
from node.base.model.replication import ReplicaOrigin, replica_origin_of, replica_origin_to_metadata
from node.base.model.versions import ORIGIN, version_id_or_null
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record
from node.cluster.shards.upload_bodies import CopySourceBody
from node.migration.copy_annotations import (
    ETAG,
    LOST,
    is_copy_by_older_release,
    mark_old_copy_as_checked,
)
from node.migration.importer import VersionImporter
from node.migration.source import Source, SourceChanged, SourceReader
from node.migration.source_metadata import encryption_for_copy, headers_for_copy
from node.migration.source_parts import compute_etag, part_count_from_etag
from node.migration.source_versions import SourceVersion
from node.migration.stand_ins import is_placeholder
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore
from node.services.objects.upload_records import UploadRecords

MIGRATION_WRITE_S = 60.0  # to commit a version, once its data is here

# Creates the master key with this name before the deadline, unless it exists.
CreateKey = Callable[[str, float], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class CopyResult:
    """The result of a copy. `etag` is whether it has the source's ETag; `lost` lists the attributes it lacks."""

    size: int
    etag: bool
    lost: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Digests:
    """The ETag and the checksum (or "") of an object's data."""

    etag: str
    checksum: str


class DigestMismatch(CodedError):
    """The data does not have the digests that were expected."""

    def __init__(self, actual: _Digests) -> None:
        super().__init__("BadDigest", "the source returned different data each time it was read")
        self.found = actual


@dataclass(frozen=True, slots=True)
class _CopyPlan:
    """How a version is stored, and what its data must match before it is committed."""

    new: NewObjectMetadata
    parts: tuple[Part, ...]
    expected: _Digests
    lost: tuple[str, ...]
    is_etag_opaque: bool  # the source's ETag cannot be computed from the data

    def check_digests(self, actual: _Digests) -> None:
        is_proven = self.is_etag_opaque and actual.checksum == self.expected.checksum != ""
        if actual != self.expected and not is_proven:
            raise DigestMismatch(actual)

    def with_actual_digests(self, actual: _Digests) -> _CopyPlan:
        """Returns the plan for data that does not have the digests that the source states."""
        lost = self.lost
        if actual.etag != self.expected.etag and not self.is_etag_opaque:
            lost += (
                f"the ETag {self.expected.etag} does not match the data and became {actual.etag}",
            )
        if actual.checksum != self.expected.checksum:
            name = self.new.checksum_algorithm
            lost += (f"the {name} checksum does not match the data and was computed again",)
        return replace(self, expected=actual, lost=lost)


class _VerifyingBody(CopySourceBody):
    """An upload body that computes the MD5 and one checksum, and passes both to `check` before the commit."""

    def __init__(
        self, reader: SourceReader, algorithm: str, check: Callable[[_Digests], None] | None = None
    ) -> None:
        super().__init__(reader)
        self.checksum = algorithm
        self._check = check

    async def finish_and_verify(self) -> BodyDigests:
        result = await super().finish_and_verify()
        if self._check is not None:
            self._check(_Digests(result.md5_hex, result.checksums.get(self.checksum, "")))
        return result


class VersionCopier:
    """Copies versions into buckets of this cluster."""

    def __init__(
        self,
        objects: ObjectStore,
        importer: VersionImporter,
        uploads: UploadRecords,
        create_key: CreateKey,
        clock: Clock,
    ) -> None:
        self._objects = objects
        self._importer = importer
        self._uploads = uploads
        self._create_key = create_key
        self._clock = clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_WRITE_S

    async def copy(self, source: Source, bucket: str, version: SourceVersion) -> CopyResult:
        """Raises SupersededByClient, SourceChanged, or CodedError if either side refuses the version."""
        if version.is_marker:
            system = self._build_system_metadata(version)
            await self._importer.delete(
                bucket, version.key, system=system, deadline=self._new_deadline()
            )
            return CopyResult(0, True)
        reader = await source.open(version)
        plan = self._plan_copy(version, reader, await source.fetch_parts(version))
        return await self._execute_plan(self._importer, bucket, reader, plan)

    async def add_placeholder(
        self, source: Source, bucket: str, version: SourceVersion, *, deadline: float
    ) -> None:
        """Stores the version's record without reading its data. Raises as `copy` does."""
        if version.is_marker or not version.size:
            await self.copy(source, bucket, version)
            return
        original = await source.fetch_metadata(version)
        system = _without_encryption(original) | self._build_system_metadata(version)
        described = records.replace(original, headers=headers_for_copy(original), system=system)
        await self._importer.put_placeholder(bucket, version.key, described, deadline=deadline)

    async def recopy_if_incomplete(
        self, source: Source, bucket: str, version: SourceVersion, record: Record
    ) -> CopyResult | None:
        """Stores the copy `record` again if it lacks an attribute that can be kept. Returns None if it lacks none.

        The copy keeps its id, and the tags, retention and legal hold that it has here. Raises as `copy` does.
        """
        reader = await source.open(version)
        plan = self._plan_copy(version, reader, await source.fetch_parts(version))
        if _matches_plan(cold_storage.with_pre_transition_parts(record), plan):
            checked = partial(mark_old_copy_as_checked, one=version)
            version_id = version_id_or_null(record)
            await self._objects.update_replication_metadata(
                bucket, version.key, version_id, checked, deadline=self._new_deadline()
            )
            return None
        if cold_storage.cold_location_of(record) is not None:
            raise CodedError("InvalidObjectState", "its data is in a cold storage class")
        importer = self._importer.for_replacing_data_of(record)
        return await self._execute_plan(importer, bucket, reader, plan)

    def _build_system_metadata(self, version: SourceVersion) -> dict[str, str]:
        """Returns the internal metadata that records a copy's version id, time and ETag at the source."""
        replica = replica_origin_to_metadata(_to_replica_origin(version))
        return replica | self._importer.build_copy_origin_metadata(version)

    def _plan_copy(
        self, version: SourceVersion, reader: SourceReader, parts: tuple[Part, ...]
    ) -> _CopyPlan:
        original, lost = reader.record, reader.lost
        algorithm, checksum = next(iter(original.checksums.items()), ("", ""))
        lacks_parts = bool(part_count_from_etag(version.etag)) and not parts
        if lacks_parts:
            lost += ("the source does not reveal its parts, so it is stored as one part",)
            if "-" in checksum:
                lost += (f"the composite {algorithm} checksum became one of the whole object",)
                checksum = ""
        system = _without_encryption(original) | self._build_system_metadata(version)
        is_etag_opaque = lacks_parts or METHOD in original.system
        needs_source_etag = is_etag_opaque and self._importer.preserves_source_ids
        if needs_source_etag and _is_etag_safe_for_headers(version.etag):
            system[ETAG] = version.etag
        new = NewObjectMetadata(
            headers=headers_for_copy(original),
            metadata=original.metadata,
            tags=original.tags,
            checksum_algorithm=algorithm if checksum else "",
            checksum_type=(COMPOSITE if "-" in checksum else FULL_OBJECT) if checksum else "",
            system=system,
            encryption=encryption_for_copy(original),
        )
        is_etag_opaque = ETAG in system
        return _CopyPlan(new, parts, _Digests(version.etag, checksum), lost, is_etag_opaque)

    async def _execute_plan(
        self, importer: VersionImporter, bucket: str, reader: SourceReader, plan: _CopyPlan
    ) -> CopyResult:
        try:
            record = await self._ensure_master_key_and_store(importer, bucket, reader, plan)
        except DigestMismatch as error:
            if error.found.etag != plan.expected.etag:
                reader.source.check_other_etag_allowed(reader.version)
            # The data cannot be verified in any other way, so two reads must match.
            plan = plan.with_actual_digests(error.found)
            record = await self._ensure_master_key_and_store(
                importer, bucket, reader.new_whole_version_reader(), plan
            )
        return CopyResult(record.size, record.etag == reader.record.etag, plan.lost)

    async def _ensure_master_key_and_store(
        self, importer: VersionImporter, bucket: str, reader: SourceReader, plan: _CopyPlan
    ) -> Record:
        """Creates the version's master key if that is missing. Without the key the version is not stored."""
        try:
            return await self._store_version(importer, bucket, reader, plan)
        except CodedError as error:
            name = plan.new.encryption.key_id if plan.new.encryption else ""
            if error.code != "KMS.NotFoundException" or not name or name.startswith(VAULT_PREFIX):
                raise
        try:
            await self._create_key(name, self._new_deadline())
        except DirectoryError as error:
            raise CodedError(
                "KMS.NotFoundException", f"its master key cannot be created: {error}"
            ) from None
        return await self._store_version(importer, bucket, reader, plan)

    async def _store_version(
        self, importer: VersionImporter, bucket: str, reader: SourceReader, plan: _CopyPlan
    ) -> Record:
        new = plan.new
        if plan.lost:
            new = replace(new, system={**new.system, LOST: "\n".join(plan.lost)})
        if plan.parts:
            return await self._store_multipart(importer, bucket, reader, plan, new)
        body = _VerifyingBody(reader, new.checksum_algorithm, plan.check_digests)
        return await importer.put(bucket, reader.key, body, new, deadline=self._new_deadline())

    async def _store_multipart(
        self,
        importer: VersionImporter,
        bucket: str,
        reader: SourceReader,
        plan: _CopyPlan,
        new: NewObjectMetadata,
    ) -> Record:
        key = reader.key
        upload = await importer.create_upload(bucket, key, new, deadline=self._new_deadline())
        done: list[Part] = []
        try:
            start = 0
            for part in plan.parts:
                body = _VerifyingBody(
                    reader.slice(start, start + part.size), new.checksum_algorithm
                )
                stored = await importer.upload_part(
                    bucket, key, upload.upload_id, part.number, body, deadline=self._new_deadline()
                )
                done.append(Part(part.number, part.size, b"", 1, stored.etag, stored.checksums))
                start += part.size
            plan.check_digests(_multipart_digests(done, new))
            parts = tuple(
                CompletedPart(number=part.number, etag=part.etag, checksums=part.checksums)
                for part in done
            )
            record = await importer.complete_upload(
                bucket, key, upload.upload_id, parts, checksums={}, deadline=self._new_deadline()
            )
        except NoSuchUpload:
            return await self._find_concurrent_copy(bucket, reader)
        except HoldfastError:
            await self._abort_upload(bucket, key, upload.upload_id)
            raise
        except asyncio.CancelledError:  # another copy has failed
            if len(done) < len(plan.parts):  # otherwise its commit may be in flight
                self._objects.cluster.spawn_task(self._abort_upload(bucket, key, upload.upload_id))
            raise
        await self._abort_duplicate_uploads(bucket, reader.version)
        return record

    async def _abort_upload(self, bucket: str, key: str, upload_id: str) -> None:
        with suppress(HoldfastError):  # `_abort_duplicate_uploads` does it after the next copy
            await self._importer.abort_upload(bucket, key, upload_id, deadline=self._new_deadline())

    async def _find_concurrent_copy(self, bucket: str, reader: SourceReader) -> Record:
        """Returns the copy that a concurrent attempt completed before it aborted this one. Raises SourceChanged."""
        original = reader.record
        record = await self._objects.find_version(
            bucket, reader.key, version_id_or_null(original), deadline=self._new_deadline()
        )
        if (
            record is None
            or is_placeholder(record)
            or is_copy_by_older_release(record)
            or record.system.get(ORIGIN) != original.etag
        ):
            raise SourceChanged()
        return record

    async def _abort_duplicate_uploads(self, bucket: str, version: SourceVersion) -> None:
        """Aborts the other uploads of a version that is complete: concurrent ones, and those cut off by a crash."""
        key, replica = version.key, _to_replica_origin(version)
        page = await self._importer.list_uploads(
            bucket, ListRequest(prefix=key), deadline=self._new_deadline()
        )
        for upload in page.uploads:
            if upload.key != key:
                continue
            with suppress(ClientError):
                record = await self._uploads.find_upload(
                    bucket, key, upload.upload_id, self._new_deadline()
                )
                if replica_origin_of(record) == replica:
                    await self._importer.abort_upload(
                        bucket, key, upload.upload_id, deadline=self._new_deadline()
                    )


def _without_encryption(original: Record) -> dict[str, str]:
    return {name: text for name, text in original.system.items() if name not in (METHOD, KEY_ID)}


def _to_replica_origin(version: SourceVersion) -> ReplicaOrigin:
    """Returns the version id and modification time under which the copy of a source version is stored."""
    return ReplicaOrigin(version.sort_key, version.mtime_ns, exact=True)


def _is_etag_safe_for_headers(etag: str) -> bool:
    return etag.isascii() and etag.replace("-", "").isalnum() and len(etag) <= 128


def _multipart_digests(parts: list[Part], new: NewObjectMetadata) -> _Digests:
    etag = compute_etag([bytes.fromhex(part.etag) for part in parts], is_multipart=True)
    checksums = combine_part_checksums(new.checksum_algorithm, new.checksum_type, parts, {})
    return _Digests(etag, checksums.get(new.checksum_algorithm, ""))


def _matches_plan(record: Record, plan: _CopyPlan) -> bool:
    """Returns whether storing the version again would change nothing that clients see."""
    new, expected = plan.new, plan.expected
    wanted, system = new.encryption, record.system
    layout = [(part.number, part.size) for part in plan.parts]
    return (
        record.etag == expected.etag
        and record.checksums.get(new.checksum_algorithm, "") == expected.checksum
        and (not layout or layout == [(part.number, part.size) for part in record.parts])
        and (wanted is None or wanted.method == system.get(METHOD))
        and (wanted is None or wanted.key_id in ("", system.get(KEY_ID)))
        and record.metadata == new.metadata
        and (record.headers == new.headers or cold_storage.cold_location_of(record) is not None)
    )
