"""Copies one version as it is at the source: data, parts and ETag, headers, metadata, tags, retention, legal hold.

To copy it again changes nothing, so a node that lost power over it leaves no trace: the version is known by its place.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from dataclasses import dataclass

from node.errors import ClientError, CodedError, HoldfastError, NoSuchUpload
from node.limits import MIGRATION_WRITE_S, MIN_PART_BYTES
from node.migration.importer import ORIGIN, Importer
from node.migration.source import Changed, Source, SourceReading
from node.migration.source_versions import SourceVersion
from node.model.listings import CompletedPart
from node.model.objects import BodyResult, NewObject
from node.model.replication import Replica, arriving
from node.objects.upload_records import UploadRecords
from node.protocol.record import Part, Record
from node.runtime.ports import Clock
from node.shards.bodies import ReadingBody


class OtherDigest(CodedError):
    """The data has another MD5 than its ETag says."""

    def __init__(self, found: str) -> None:
        super().__init__("BadDigest", "the data does not fit its ETag")
        self.found = found


class _Body(ReadingBody):
    """Held against the MD5 that it should have, "" where nobody knows, before anything is committed."""

    def __init__(self, reading: SourceReading, md5_hex: str) -> None:
        super().__init__(reading)
        self._expected = md5_hex

    async def finish(self) -> BodyResult:
        result = await super().finish()
        if self._expected and result.md5_hex != self._expected:
            raise OtherDigest(result.md5_hex)
        return result


@dataclass(frozen=True, slots=True)
class Copied:
    """`etag`: whether it has the one that it has there."""

    size: int
    etag: bool


class Copier:
    """Into buckets of this cluster."""

    def __init__(self, importer: Importer, uploads: UploadRecords, clock: Clock) -> None:
        self._importer = importer
        self._uploads = uploads
        self._clock = clock

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_WRITE_S

    async def copy(self, source: Source, bucket: str, one: SourceVersion) -> Copied:
        """Superseded where a client wrote here. Changed; CodedError where the source or the bucket refuses it."""
        system = arriving(Replica(one.place, one.mtime_ns, exact=True)) | {ORIGIN: one.etag}
        if one.is_marker:
            await self._importer.delete(bucket, one.key, system=system, deadline=self._deadline())
            return Copied(0, True)
        reading = await source.open(one)
        there = reading.record
        new = NewObject(
            headers=there.headers,
            metadata=there.metadata,
            tags=there.tags,
            system=there.system | system,
        )
        parts = await source.parts(one) if "-" in one.etag else ()
        if any(part.size < MIN_PART_BYTES for part in parts[:-1]):
            parts = ()
        expected = one.etag if parts or len(one.etag) == 32 else ""
        try:
            record = await self._store(bucket, new, reading, parts, expected)
        except OtherDigest as error:
            # Some endpoints have ETags of another kind. What is read the same way twice is the data.
            record = await self._store(bucket, new, reading.anew(), parts, error.found)
        return Copied(one.size, record.etag == one.etag)

    async def _store(
        self,
        bucket: str,
        new: NewObject,
        reading: SourceReading,
        parts: tuple[Part, ...],
        expected: str,
    ) -> Record:
        """OtherDigest where its ETag is not the `expected` one; "": any."""
        if parts:
            return await self._in_parts(bucket, reading.key, new, reading, parts, expected)
        body = _Body(reading, expected)
        return await self._importer.put(bucket, reading.key, body, new, deadline=self._deadline())

    async def _in_parts(
        self,
        bucket: str,
        key: str,
        new: NewObject,
        reading: SourceReading,
        parts: tuple[Part, ...],
        expected: str,
    ) -> Record:
        importer = self._importer
        await self._clear(bucket, key)
        upload = await importer.create_upload(bucket, key, new, deadline=self._deadline())
        try:
            done, start = [], 0
            for part in parts:
                body = _Body(reading.part(start, start + part.size), "")
                stored = await importer.upload_part(
                    bucket, key, upload.upload_id, part.number, body, deadline=self._deadline()
                )
                done.append(CompletedPart(number=part.number, etag=stored.etag))
                start += part.size
            if (found := _composite(done)) != expected:
                raise OtherDigest(found)
            return await importer.complete_upload(
                bucket,
                key,
                upload.upload_id,
                tuple(done),
                checksums={},
                deadline=self._deadline(),
            )
        except NoSuchUpload:
            raise Changed() from None  # another node goes on with it
        except HoldfastError:  # what is called off in its middle is found by `_clear`
            with suppress(HoldfastError):
                await importer.abort_upload(
                    bucket, key, upload.upload_id, deadline=self._deadline()
                )
            raise

    async def _clear(self, bucket: str, key: str) -> None:
        """Ends what a node that lost power had begun."""
        page = await self._importer.list_uploads(bucket, prefix=key, deadline=self._deadline())
        for upload in page.uploads:
            if upload.key != key:
                continue
            with suppress(ClientError):
                record = await self._uploads.find(bucket, key, upload.upload_id, self._deadline())
                if ORIGIN in record.system:
                    await self._importer.abort_upload(
                        bucket, key, upload.upload_id, deadline=self._deadline()
                    )


def _composite(parts: list[CompletedPart]) -> str:
    """The ETag of an object that is made of these."""
    digests = b"".join(bytes.fromhex(part.etag) for part in parts)
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"
