"""Sends the data of one version to a remote bucket.

Data is sent with its MD5 and checksum, and counts as sent only if the digests in the response match. A multipart
object is sent in the same parts to preserve its ETag.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple
from xml.sax.saxutils import escape

from node.base.errors import CodedError, HoldfastError, TargetFailed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.notifications import NotificationEvent
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import ObjectReader
from node.base.model.replication import (
    LATE,
    REPLICA_HEADER,
    ReplicaOrigin,
)
from node.base.model.versions import version_id_or_null
from node.base.protocol.record import Part, Record, RecordKind
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse
from node.services.object_jobs.cold_transfer import iter_bytes
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import (
    RemoteBucket,
)
from node.services.remote_s3.object_metadata import (
    build_checksum_headers,
    build_put_headers,
    without_expired_retention,
)

REPLICATION_PART_TRIES = 3

_BEGIN = (("uploads", ""),)
_UPLOAD_ID = re.compile(rb"<UploadId>([^<]+)</UploadId>")
_ETAG = re.compile(rb'<ETag>(?:&quot;|&#34;|")?([^<&"]+)')
_MD5 = re.compile(r"[0-9a-f]{32}")


class RemoteVersion(NamedTuple):
    """The ETag and the id of a version at the destination. Either may be empty."""

    etag: str
    version_id: str


class VersionSender:
    def __init__(self, objects: ObjectStore, clock: Clock) -> None:
        self._objects = objects
        self._clock = clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def get_object_lock_state(
        self, event: NotificationEvent, record: Record
    ) -> ObjectLockState:
        protection = await self._objects.get_object_lock_state(
            event.bucket, event.key, record, deadline=self._new_deadline()
        )
        return without_expired_retention(
            protection, self._objects.cluster.trusted_clock.earliest_s()
        )

    async def copy_version_to(
        self,
        remote: RemoteBucket,
        bucket: str,
        key: str,
        record: Record,
        headers: Mapping[str, str] | None = None,
    ) -> str:
        """Copies a version to any bucket, ignoring the rules. Returns its ETag there, or "" for a delete marker.

        The version keeps its id if possible. `headers` are added to the request that creates the object.
        """
        event = NotificationEvent(
            "",
            bucket,
            key,
            "",
            self._objects.cluster.trusted_clock.latest_s(),
            version_id_or_null(record),
        )
        replica = {REPLICA_HEADER: str(ReplicaOrigin(record.version_id, record.mtime_ns))}
        given = {**(headers or {}), **(replica if record.version_id else {})}
        sent = await self.send_version(event, remote, record, given)
        return sent.etag

    async def send_version(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        record: Record,
        replica: Mapping[str, str],
    ) -> RemoteVersion:
        if event.key.startswith("/") and await remote.is_minio():
            raise CodedError("InvalidRequest", "MinIO would drop the leading slash of this key")
        if record.kind == RecordKind.MARKER:
            response = await remote.send_or_raise("DELETE", event.key, headers=replica)
            return RemoteVersion("", _response_version_id(response))
        protection = await self.get_object_lock_state(event, record)
        headers = {**replica, **build_put_headers(record, protection)}
        if "-" in record.etag:
            return await self._send_multipart_upload(event, remote, record, headers)
        # The ETag of a migrated object need not be its MD5.
        md5 = record.parts[0].etag if record.parts else record.etag
        response = await self._send_object_or_part(event, remote, md5, record.checksums, headers)
        etag = response.headers.get("etag", "").strip('"')
        return RemoteVersion(etag, _response_version_id(response))

    async def _open_version(
        self, event: NotificationEvent, part_number: int | None
    ) -> ObjectReader:
        return await self._objects.get(
            event.bucket,
            event.key,
            version=event_version_id(event),
            part_number=part_number,
            deadline=self._new_deadline(),
        )

    async def _send_object_or_part(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        md5: str,
        checksums: Mapping[str, str],
        headers: Mapping[str, str],
        query: tuple[tuple[str, str], ...] = (),
        part_number: int | None = None,
    ) -> HttpResponse:
        headers = {**headers, **build_checksum_headers(md5, checksums)}
        reading = await self._open_version(event, part_number)
        try:
            response = await remote.send_or_raise(
                "PUT", event.key, query, headers, iter_bytes(reading), reading.end - reading.start
            )
        finally:
            await reading.close()
        _check_response_digests(response, md5, checksums)
        return response

    async def _send_multipart_upload(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        record: Record,
        headers: dict[str, str],
    ) -> RemoteVersion:
        algorithm = next(iter(record.checksums), "")
        if algorithm:
            composite = "-" in record.checksums[algorithm]
            kind = "COMPOSITE" if composite else "FULL_OBJECT"
            summed = {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind}
            try:
                begun = await remote.send_or_raise("POST", event.key, _BEGIN, headers | summed)
            except CodedError:  # not every target supports every algorithm
                algorithm = ""
        if not algorithm:
            begun = await remote.send_or_raise("POST", event.key, _BEGIN, headers)
        match = _UPLOAD_ID.search(begun.body)
        if match is None:
            raise TargetFailed("returned no upload id")
        upload = (("uploadId", match[1].decode()),)
        try:
            parts = [
                await self._send_part(event, remote, upload, number, part, algorithm)
                for number, part in enumerate(record.parts, start=1)
            ]
            document = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
            data = document.encode()
            done = await remote.send_or_raise("POST", event.key, upload, body=data, size=len(data))
        except BaseException:
            with suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(REPLICATION_OPEN_S):
                    await remote.send_or_raise("DELETE", event.key, upload)
            raise
        etag = _ETAG.search(done.body)
        return RemoteVersion(etag[1].decode() if etag else "", _response_version_id(done))

    async def _send_part(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        upload: tuple[tuple[str, str], ...],
        number: int,
        part: Part,
        algorithm: str,
    ) -> str:
        """Uploads one part and returns its element for CompleteMultipartUpload."""
        checksums = {algorithm: part.checksums[algorithm]} if algorithm in part.checksums else {}
        query = (("partNumber", str(number)), *upload)
        for attempt in range(1, REPLICATION_PART_TRIES + 1):
            try:
                response = await self._send_object_or_part(
                    event, remote, part.etag, checksums, {}, query, part.number
                )
                break
            except TargetFailed:  # retry only this part
                if attempt == REPLICATION_PART_TRIES:
                    raise
        etag = response.headers.get("etag", "")
        elements = "".join(f"<Checksum{n}>{v}</Checksum{n}>" for n, v in checksums.items())
        return (
            f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag>{elements}</Part>"
        )


def _check_response_digests(response: HttpResponse, md5: str, checksums: Mapping[str, str]) -> None:
    """Raises CodedError if the response has digests of other data: not every server checks those of the request."""
    etag = response.headers.get("etag", "").strip('"')
    encryption = response.headers.get("x-amz-server-side-encryption", "AES256")
    is_md5 = encryption == "AES256" and _MD5.fullmatch(etag)  # under SSE-KMS the ETag is opaque
    differs = any(
        response.headers.get(f"x-amz-checksum-{algorithm.lower()}", value) != value
        for algorithm, value in checksums.items()
    )
    if differs or (is_md5 and etag != md5):
        raise CodedError("BadDigest", "acknowledged data that differs from the upload")


def _response_version_id(response: HttpResponse) -> str:
    """A "null" id names whichever version was written last while versioning was off."""
    version_id = response.headers.get("x-amz-version-id", "")
    return "" if version_id == "null" else version_id


def event_version_id(event: NotificationEvent) -> str:
    return event.record.removesuffix(LATE)
