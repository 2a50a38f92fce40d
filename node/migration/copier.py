"""Copies one version from the source with its data, parts, ETag, checksum, encryption, headers, tags and retention.

A copy is idempotent because its sort key identifies the version, so a crash in the middle leaves no trace.
Attributes that cannot be kept are listed in the result and in the copy's annotations.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from iam.errors import DirectoryError
from node.errors import ClientError, CodedError, HoldfastError, NoSuchUpload
from node.migration.importer import (
    ETAG,
    LOST,
    VersionImporter,
    is_legacy_copy,
    mark_legacy_copy_checked,
)
from node.migration.source import SourceBucket, SourceChanged, SourceReader
from node.migration.source_metadata import preserved_headers, required_encryption
from node.migration.source_parts import part_count_from_etag
from node.migration.source_versions import SourceVersion
from node.model import cold_storage
from node.model.checksums import COMPOSITE, FULL_OBJECT, combine_checksums
from node.model.encryption import KEY_ID, METHOD, VAULT_PREFIX
from node.model.listings import CompletedPart
from node.model.objects import BodyResult, NewObject
from node.model.replication import ReplicaOrigin, replica_annotations, replica_of
from node.model.versions import ORIGIN, public_id
from node.objects.store import ObjectStore
from node.objects.upload_records import UploadRecords
from node.protocol.record import Part, Record
from node.runtime.interfaces import Clock
from node.shards.upload_bodies import CopySourceBody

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

    def __init__(self, found: _Digests) -> None:
        super().__init__("BadDigest", "the source returned different data each time it was read")
        self.found = found


@dataclass(frozen=True, slots=True)
class _CopyPlan:
    """How a version is stored, and what its data must match before it is committed."""

    new: NewObject
    parts: tuple[Part, ...]
    expected: _Digests
    lost: tuple[str, ...]
    is_etag_opaque: bool  # the source's ETag cannot be computed from the data

    def check_digests(self, found: _Digests) -> None:
        is_proven = self.is_etag_opaque and found.checksum == self.expected.checksum != ""
        if found != self.expected and not is_proven:
            raise DigestMismatch(found)

    def with_actual_digests(self, found: _Digests) -> _CopyPlan:
        """Returns the plan for data that does not have the digests that the source states."""
        lost = self.lost
        if found.etag != self.expected.etag and not self.is_etag_opaque:
            lost += (
                f"the ETag {self.expected.etag} does not match the data and became {found.etag}",
            )
        if found.checksum != self.expected.checksum:
            name = self.new.checksum_algorithm
            lost += (f"the {name} checksum does not match the data and was computed again",)
        return replace(self, expected=found, lost=lost)


class _VerifyingBody(CopySourceBody):
    """An upload body that computes the MD5 and one checksum, and passes both to `check` before the commit."""

    def __init__(
        self, reading: SourceReader, algorithm: str, check: Callable[[_Digests], None] | None = None
    ) -> None:
        super().__init__(reading)
        self.checksum = algorithm
        self._check = check

    async def finish(self) -> BodyResult:
        result = await super().finish()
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

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_WRITE_S

    async def copy(self, source: SourceBucket, bucket: str, one: SourceVersion) -> CopyResult:
        """Raises SupersededByClient, SourceChanged, or CodedError if either side refuses the version."""
        if one.is_marker:
            await self._importer.delete(
                bucket, one.key, system=self._build_system_metadata(one), deadline=self._deadline()
            )
            return CopyResult(0, True)
        reading = await source.open(one)
        plan = self._plan_copy(one, reading, await source.fetch_parts(one))
        return await self._execute_plan(self._importer, bucket, reading, plan)

    async def repair(
        self, source: SourceBucket, bucket: str, one: SourceVersion, record: Record
    ) -> CopyResult | None:
        """Stores the copy `record` again if it lacks an attribute that can be kept. Returns None if it lacks none.

        The copy keeps its id, and the tags, retention and legal hold that it has here. Raises as `copy` does.
        """
        reading = await source.open(one)
        plan = self._plan_copy(one, reading, await source.fetch_parts(one))
        if _matches_plan(cold_storage.with_original_parts(record), plan):
            checked = partial(mark_legacy_copy_checked, one=one)
            await self._objects.update_sync_status(
                bucket, one.key, public_id(record), checked, deadline=self._deadline()
            )
            return None
        if cold_storage.cold_location_of(record) is not None:
            raise CodedError("InvalidObjectState", "its data is in a cold storage class")
        return await self._execute_plan(self._importer.for_rewrite(record), bucket, reading, plan)

    def _build_system_metadata(self, one: SourceVersion) -> dict[str, str]:
        return replica_annotations(_to_replica(one)) | self._importer.origin_metadata(one)

    def _plan_copy(
        self, one: SourceVersion, reading: SourceReader, parts: tuple[Part, ...]
    ) -> _CopyPlan:
        original, lost = reading.record, reading.lost
        algorithm, checksum = next(iter(original.checksums.items()), ("", ""))
        lacks_parts = bool(part_count_from_etag(one.etag)) and not parts
        if lacks_parts:
            lost += ("the source does not reveal its parts, so it is stored as one part",)
            if "-" in checksum:
                lost += (f"the composite {algorithm} checksum became one of the whole object",)
                checksum = ""
        system = {
            name: text for name, text in original.system.items() if name not in (METHOD, KEY_ID)
        }
        system |= self._build_system_metadata(one)
        is_etag_opaque = lacks_parts or METHOD in original.system
        if is_etag_opaque and self._importer.preserves_source_ids and _is_header_safe(one.etag):
            system[ETAG] = one.etag
        new = NewObject(
            headers=preserved_headers(original),
            metadata=original.metadata,
            tags=original.tags,
            checksum_algorithm=algorithm if checksum else "",
            checksum_type=(COMPOSITE if "-" in checksum else FULL_OBJECT) if checksum else "",
            system=system,
            encryption=required_encryption(original),
        )
        is_etag_opaque = ETAG in system
        return _CopyPlan(new, parts, _Digests(one.etag, checksum), lost, is_etag_opaque)

    async def _execute_plan(
        self, importer: VersionImporter, bucket: str, reading: SourceReader, plan: _CopyPlan
    ) -> CopyResult:
        try:
            record = await self._store_creating_master_key(importer, bucket, reading, plan)
        except DigestMismatch as error:
            # The data cannot be verified in any other way, so two reads must match.
            plan = plan.with_actual_digests(error.found)
            record = await self._store_creating_master_key(importer, bucket, reading.reopen(), plan)
        return CopyResult(record.size, record.etag == reading.record.etag, plan.lost)

    async def _store_creating_master_key(
        self, importer: VersionImporter, bucket: str, reading: SourceReader, plan: _CopyPlan
    ) -> Record:
        """Creates the version's master key if that is missing. Without the key the version is not stored."""
        try:
            return await self._store_version(importer, bucket, reading, plan)
        except CodedError as error:
            name = plan.new.encryption.key_id if plan.new.encryption else ""
            if error.code != "KMS.NotFoundException" or not name or name.startswith(VAULT_PREFIX):
                raise
        try:
            await self._create_key(name, self._deadline())
        except DirectoryError as error:
            raise CodedError(
                "KMS.NotFoundException", f"its master key cannot be created: {error}"
            ) from None
        return await self._store_version(importer, bucket, reading, plan)

    async def _store_version(
        self, importer: VersionImporter, bucket: str, reading: SourceReader, plan: _CopyPlan
    ) -> Record:
        new = plan.new
        if plan.lost:
            new = replace(new, system={**new.system, LOST: "\n".join(plan.lost)})
        if plan.parts:
            return await self._store_multipart(importer, bucket, reading, plan, new)
        body = _VerifyingBody(reading, new.checksum_algorithm, plan.check_digests)
        return await importer.put(bucket, reading.key, body, new, deadline=self._deadline())

    async def _store_multipart(
        self,
        importer: VersionImporter,
        bucket: str,
        reading: SourceReader,
        plan: _CopyPlan,
        new: NewObject,
    ) -> Record:
        key = reading.key
        upload = await importer.create_upload(bucket, key, new, deadline=self._deadline())
        try:
            done, start = [], 0
            for part in plan.parts:
                body = _VerifyingBody(
                    reading.slice(start, start + part.size), new.checksum_algorithm
                )
                stored = await importer.upload_part(
                    bucket, key, upload.upload_id, part.number, body, deadline=self._deadline()
                )
                done.append(Part(part.number, part.size, b"", 1, stored.etag, stored.checksums))
                start += part.size
            plan.check_digests(_multipart_digests(done, new))
            record = await importer.complete_upload(
                bucket,
                key,
                upload.upload_id,
                tuple(
                    CompletedPart(number=part.number, etag=part.etag, checksums=part.checksums)
                    for part in done
                ),
                checksums={},
                deadline=self._deadline(),
            )
        except NoSuchUpload:
            return await self._find_concurrent_copy(bucket, reading)
        except (
            HoldfastError
        ):  # `_abort_duplicate_uploads` aborts uploads that were cancelled instead
            with suppress(HoldfastError):
                await importer.abort_upload(
                    bucket, key, upload.upload_id, deadline=self._deadline()
                )
            raise
        await self._abort_duplicate_uploads(bucket, reading.version)
        return record

    async def _find_concurrent_copy(self, bucket: str, reading: SourceReader) -> Record:
        """Returns the copy that a concurrent attempt completed before it aborted this one. Raises SourceChanged."""
        original = reading.record
        record = await self._objects.find_version(
            bucket, reading.key, public_id(original), deadline=self._deadline()
        )
        if record is None or is_legacy_copy(record) or record.system.get(ORIGIN) != original.etag:
            raise SourceChanged()
        return record

    async def _abort_duplicate_uploads(self, bucket: str, one: SourceVersion) -> None:
        """Aborts the other uploads of a version that is complete: concurrent ones, and those cut off by a crash."""
        key, replica = one.key, _to_replica(one)
        page = await self._importer.list_uploads(bucket, prefix=key, deadline=self._deadline())
        for upload in page.uploads:
            if upload.key != key:
                continue
            with suppress(ClientError):
                record = await self._uploads.find(bucket, key, upload.upload_id, self._deadline())
                if replica_of(record) == replica:
                    await self._importer.abort_upload(
                        bucket, key, upload.upload_id, deadline=self._deadline()
                    )


def _to_replica(one: SourceVersion) -> ReplicaOrigin:
    return ReplicaOrigin(one.sort_key, one.mtime_ns, exact=True)


def _is_header_safe(etag: str) -> bool:
    return etag.isascii() and etag.replace("-", "").isalnum() and len(etag) <= 128


def _multipart_digests(parts: list[Part], new: NewObject) -> _Digests:
    md5 = hashlib.md5(b"".join(bytes.fromhex(part.etag) for part in parts), usedforsecurity=False)
    checksums = combine_checksums(new.checksum_algorithm, new.checksum_type, parts, {})
    return _Digests(f"{md5.hexdigest()}-{len(parts)}", checksums.get(new.checksum_algorithm, ""))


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
