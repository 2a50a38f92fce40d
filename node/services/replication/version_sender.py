"""Sends the data of one version to a remote bucket.

Data is sent with its MD5 and checksum, and counts as sent only if the digests in the response match. A multipart
object is sent in the same parts to preserve its ETag, several at once.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import NamedTuple
from xml.sax.saxutils import escape

from node.base.errors import CodedError, HoldfastError, TargetFailed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.notifications import NotificationEvent
from node.base.model.object_lock_rules import OBJECT_LOCK, ObjectLockState, initial_lock_state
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
from node.services.events.event_backlog import SizeClass, classify_size
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import (
    RemoteBucket,
    RemoteTargets,
)
from node.services.remote_s3.object_metadata import (
    build_checksum_headers,
    build_put_headers,
    without_expired_retention,
)
from node.services.replication.bandwidth import BandwidthLimiter
from node.services.replication.outbox import target_of
from node.services.replication.read_ahead import ReadAheadBudget
from node.services.replication.send_limits import UPLOADS_PER_NODE, compute_limits, is_streamed

REPLICATION_PART_TRIES = 3

_BEGIN = (("uploads", ""),)
_UPLOAD_ID = re.compile(rb"<UploadId>([^<]+)</UploadId>")
_ETAG = re.compile(rb'<ETag>(?:&quot;|&#34;|")?([^<&"]+)')
_MD5 = re.compile(r"[0-9a-f]{32}")
_ENCRYPTION = "x-amz-server-side-encryption"


class RemoteVersion(NamedTuple):
    """The ETag and the id of a version at the destination. Either may be empty."""

    etag: str
    version_id: str


class _Upload(NamedTuple):
    """The PUT of an object, or of its part `part_number`. `encryption` is what the target was asked to apply."""

    size: int
    md5: str
    checksums: Mapping[str, str]
    encryption: str
    headers: Mapping[str, str] = {}
    query: tuple[tuple[str, str], ...] = ()
    part_number: int | None = None


class VersionSender:
    """Applies the limits of an event's target. Those of `copy_version_to` have no target."""

    def __init__(
        self, objects: ObjectStore, targets: RemoteTargets, limiter: BandwidthLimiter, clock: Clock
    ) -> None:
        self._objects = objects
        self._targets = targets
        self._limiter = limiter
        self._clock = clock
        self._read_ahead = ReadAheadBudget()
        # By target, so that one that hangs holds nothing that another needs.
        self._permits: defaultdict[str, dict[SizeClass, asyncio.Semaphore]] = defaultdict(
            lambda: {size: asyncio.Semaphore(count) for size, count in UPLOADS_PER_NODE.items()}
        )
        self._takes_one_checksum: set[str] = set()  # destinations

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def get_object_lock_state(
        self, event: NotificationEvent, record: Record
    ) -> ObjectLockState:
        objects, deadline = self._objects, self._new_deadline()
        info = await objects.get_cached_bucket(event.bucket, deadline=deadline)
        protection = initial_lock_state(record)
        # This saves a read. If Object Lock has just been enabled, each change has an event of its own.
        if OBJECT_LOCK in info.settings or not event.target:
            protection = await objects.get_object_lock_state(
                event.bucket, event.key, record, deadline=deadline
            )
        return without_expired_retention(protection, objects.cluster.trusted_clock.earliest_s())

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
            await self._limiter.admit_request(target_of(event.target))
            headers = {n: text for n, text in replica.items() if not n.startswith(_ENCRYPTION)}
            response = await remote.send_or_raise("DELETE", event.key, headers=headers)
            return RemoteVersion("", _response_version_id(response))
        protection = await self.get_object_lock_state(event, record)
        headers = {**replica, **build_put_headers(record, protection)}
        if "-" in record.etag:
            return await self._send_multipart_upload(event, remote, record, headers)
        # The ETag of a migrated object need not be its MD5.
        md5 = record.parts[0].etag if record.parts else record.etag
        whole = _Upload(record.size, md5, record.checksums, headers.get(_ENCRYPTION, ""), headers)
        response = await self._send_object_or_part(event, remote, whole)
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
        self, event: NotificationEvent, remote: RemoteBucket, upload: _Upload
    ) -> HttpResponse:
        """Sends both digests if the target accepts that, because some servers verify only one of them."""
        digests = build_checksum_headers(upload.md5, upload.checksums)
        if len(digests) == 1:
            return await self._put(event, remote, upload, digests)
        if event.target not in self._takes_one_checksum:
            try:
                return await self._put(event, remote, upload, digests)
            except CodedError as error:
                if not _may_refuse_second_checksum(error):
                    raise
        del digests["content-md5"]  # a part needs its checksum, and the ETag still proves the MD5
        response = await self._put(event, remote, upload, digests)
        if event.target:
            self._takes_one_checksum.add(event.target)
        return response

    async def _put(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        upload: _Upload,
        digests: Mapping[str, str],
    ) -> HttpResponse:
        target, size = target_of(event.target), classify_size(upload.size)
        headers = {**upload.headers, **digests}
        async with self._permits[target][size]:
            if not is_streamed(size):
                await self._limiter.admit_request(target, upload.size)
            reading = await self._open_version(event, upload.part_number)
            loan = self._read_ahead.open_loan()
            try:
                body: AsyncIterator[bytes] = (bytes(one) async for one in reading.chunks(loan))
                if is_streamed(size):
                    body = self._limiter.pace(target, body)
                response = await remote.send_or_raise(
                    "PUT", event.key, upload.query, headers, body, reading.end - reading.start
                )
            finally:
                loan.shrink_loan_to(0)
                await reading.close()
        _check_response_digests(response, upload)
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
        encryption = begun.headers.get(_ENCRYPTION) or headers.get(_ENCRYPTION, "")

        def describe(number: int, part: Part) -> _Upload:
            sums = {algorithm: part.checksums[algorithm]} if algorithm in part.checksums else {}
            query = (("partNumber", str(number)), *upload)
            return _Upload(part.size, part.etag, sums, encryption, {}, query, part.number)

        try:
            parts = await self._send_parts(
                event, remote, [describe(*each) for each in enumerate(record.parts, start=1)]
            )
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

    async def _send_parts(
        self, event: NotificationEvent, remote: RemoteBucket, parts: list[_Upload]
    ) -> list[str]:
        """Returns their elements for CompleteMultipartUpload. After an error, no part is still being sent."""
        elements, pending = [""] * len(parts), enumerate(parts)

        async def send_pending() -> None:
            for index, part in pending:  # one iterator for all tasks
                elements[index] = await self._send_part(event, remote, index + 1, part)

        limits = compute_limits(*self._targets.get_limits(target_of(event.target)))
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(limits.parts, len(parts))):
                    group.create_task(send_pending())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return elements

    async def _send_part(
        self, event: NotificationEvent, remote: RemoteBucket, number: int, part: _Upload
    ) -> str:
        for attempt in range(1, REPLICATION_PART_TRIES + 1):
            try:
                response = await self._send_object_or_part(event, remote, part)
                break
            except TargetFailed:  # retry only this part
                if attempt == REPLICATION_PART_TRIES:
                    raise
        etag = response.headers.get("etag", "")
        elements = "".join(f"<Checksum{n}>{v}</Checksum{n}>" for n, v in part.checksums.items())
        return (
            f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag>{elements}</Part>"
        )


def _may_refuse_second_checksum(error: CodedError) -> bool:
    """Users of Cloudflare R2 report such an error for Content-MD5 together with a checksum."""
    return error.code in ("InvalidRequest", "InvalidArgument") and "checksum" in str(error).lower()


def _check_response_digests(response: HttpResponse, upload: _Upload) -> None:
    """Raises CodedError if the response has digests of other data: not every server checks those of the request."""
    etag = response.headers.get("etag", "").strip('"')
    encryption = response.headers.get(_ENCRYPTION) or upload.encryption or "AES256"
    is_md5 = encryption == "AES256" and _MD5.fullmatch(etag)  # under SSE-KMS the ETag is opaque
    differs = any(
        response.headers.get(f"x-amz-checksum-{algorithm.lower()}", value) != value
        for algorithm, value in upload.checksums.items()
    )
    if differs or (is_md5 and etag != upload.md5):
        raise CodedError("BadDigest", "acknowledged data that differs from the upload")


def _response_version_id(response: HttpResponse) -> str:
    """A "null" id names whichever version was written last while versioning was off."""
    version_id = response.headers.get("x-amz-version-id", "")
    return "" if version_id == "null" else version_id


def event_version_id(event: NotificationEvent) -> str:
    return event.record.removesuffix(LATE)
