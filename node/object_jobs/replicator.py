"""Replicates versions to remote targets and records the result in their replication status.

An event only names a version, which is read at delivery, so deleted and already replicated versions are skipped.
After a crash, another node repeats the delivery. A Holdfast destination recognizes the version id and stores the
version once. Other servers may store it twice, and assign their own ids, which the record keeps for later changes.
A late version is not sent to them after a newer one has arrived, because they would treat it as the newest.

Data is sent with its MD5 and checksum, and counts as replicated only if the digests in the response match. Later
metadata changes are sent without the data (node.model.replication_changes). A multipart object is sent in the same
parts to preserve its ETag.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import NamedTuple, Protocol
from xml.sax.saxutils import escape

from node.errors import CodedError, HoldfastError, TargetDown, TargetFailed
from node.guard.guard import Guard
from node.guard.policy import JOBS
from node.limits import REPLICATION_OPEN_S
from node.model.grants import ACL
from node.model.notifications import Event
from node.model.objects import ObjectReader, Subresource
from node.model.protection import Protection
from node.model.replication import (
    LATE,
    REPLICA_HEADER,
    Replica,
    State,
    destination_states,
    remote_ids,
    with_remote_id,
    with_states,
)
from node.model.replication_changes import mark_delivered, mark_metadata_pending, pending_changes
from node.model.versions import public_id, sort_key_of
from node.object_jobs.cold_transfer import iter_bytes
from node.object_jobs.event_delivery import DeliveryFailure
from node.objects.store import ObjectStore
from node.protocol.record import Kind, Part, Record
from node.remote_s3.client import AmbiguousRefusal, Endpoints, RemoteBucket, UnknownEndpoint
from node.remote_s3.object_metadata import (
    Canned,
    RemoteMetadata,
    checksum_headers,
    headers_of,
    without_expired_retention,
)
from node.runtime.http_client import HttpResponse
from node.runtime.interfaces import Clock

REPLICATION_PART_TRIES = 3

# Error codes for a version that was deleted at the destination.
_GONE = frozenset({"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})
_BEGIN = (("uploads", ""),)
_UPLOAD_ID = re.compile(rb"<UploadId>([^<]+)</UploadId>")
_ETAG = re.compile(rb'<ETag>(?:&quot;|&#34;|")?([^<&"]+)')
_MD5 = re.compile(r"[0-9a-f]{32}")


class _RemoteVersion(NamedTuple):
    """The ETag and the id of a version at the destination. Either may be empty."""

    etag: str
    version_id: str


class ReplicationAuthorizer(Protocol):
    """Returns whether the bucket's configuration allows replicating the version. Raises Unavailable."""

    async def __call__(
        self, bucket: str, key: str, record: Record, destination: str, *, deadline: float
    ) -> bool: ...


class Replicator:
    """Sends queued versions to replication targets. An event's `target` is a destination; `record` a version id."""

    def __init__(
        self,
        objects: ObjectStore,
        endpoints: Endpoints,
        guard: Guard,
        clock: Clock,
        canned: Canned,
        may_copy: ReplicationAuthorizer,
    ) -> None:
        self.targets = endpoints.names
        self.may_copy = may_copy
        self._objects = objects
        self._endpoints = endpoints
        self._guard = guard
        self._clock = clock
        self._canned = canned
        self._failures: dict[str, str] = {}  # the last one of each destination that is failing

    async def deliver(self, event: Event) -> DeliveryFailure | None:
        name, _, bucket = event.target.partition("/")
        try:
            there = self._endpoints.bucket(name, bucket)
        except UnknownEndpoint as error:
            return DeliveryFailure(str(error), affects_target=True)
        policy = JOBS["replicate"]
        try:
            await self._guard.run(
                "job",
                "replicate",
                policy,
                self._guard.target("remote", event.target, "remote"),
                lambda _deadline: self._attempt(event, there),
                deadline=self._clock.monotonic() + policy.total_s,
            )
        except (TargetFailed, TargetDown) as error:
            # An open circuit breaker must not hide the error that opened it.
            if isinstance(error, TargetFailed) or event.target not in self._failures:
                self._failures[event.target] = f"the replication target {event.target} {error}"
            return DeliveryFailure(self._failures[event.target], affects_target=True)
        except HoldfastError as error:
            return DeliveryFailure(
                f"{event.bucket}/{event.key} to {event.target}: {error}", affects_target=False
            )
        self._failures.pop(event.target, None)
        return None

    async def _attempt(self, event: Event, there: RemoteBucket) -> None:
        try:
            await self._replicate(event, there)
        except AmbiguousRefusal as error:
            await there.check()  # if the target itself is usable, only this key has to wait
            raise CodedError("InvalidRequest", str(error)) from None

    async def give_up(self, event: Event) -> None:
        await self._note(event, lambda record: with_states(record, {event.target: State.FAILED}))

    async def _note(self, event: Event, note: Callable[[Record], Record]) -> None:
        await self._objects.replicated(
            event.bucket, event.key, _version(event), note, deadline=self._deadline()
        )

    def _deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def _replicate(self, event: Event, there: RemoteBucket) -> None:
        record = await self._objects.version(
            event.bucket, event.key, _version(event), deadline=self._deadline()
        )
        if record is None or destination_states(record).get(event.target) is State.COMPLETED:
            return
        bucket = event.target.partition("/")[2]
        if not await self.may_copy(
            event.bucket, event.key, record, bucket, deadline=self._deadline()
        ):
            await self.give_up(event)
            return
        changes = pending_changes(record)
        is_there = event.target in changes.behind
        remote_id = remote_ids(record).get(event.target, "")
        if is_there:
            has_place = bool(remote_id) or await self._is_current(event)
        else:
            has_place = not event.record.endswith(LATE) or not await self._is_overtaken(event)
        if not has_place and not await there.keeps_ids():
            await self.give_up(event)
            return
        aspects = changes.aspects
        if not is_there:
            own_id = sort_key_of(record)[:48]
            replica = {REPLICA_HEADER: str(Replica(own_id, record.mtime_ns))}
            sent = await self._send_version(event, there, record, replica)
            remote_id = "" if sent.version_id == own_id else sent.version_id
            # After a sender crashed, the destination may already have the version with an older ACL.
            aspects |= {Subresource.ACL} if ACL in record.system else set()

        def note_id(now: Record) -> Record:
            return with_remote_id(now, event.target, remote_id)

        if aspects and not is_there:  # so that a retry does not resend the data
            await self._note(
                event, lambda now: mark_metadata_pending(note_id(now), event.target, aspects)
            )
        try:
            if aspects:
                await self._describe(event, there, record, remote_id, aspects)
        except CodedError as error:
            if error.code not in _GONE:
                raise
            await self.give_up(event)  # deleted at the destination; unblock newer versions
            return
        await self._note(
            event, lambda now: mark_delivered(note_id(now), event.target, changes.count)
        )

    async def _describe(
        self,
        event: Event,
        there: RemoteBucket,
        record: Record,
        remote_id: str,
        aspects: frozenset[str],
    ) -> None:
        if not remote_id and await there.keeps_ids():
            remote_id = sort_key_of(record)[:48]
        elif Subresource.ACL in aspects and await there.is_minio():
            aspects -= {Subresource.ACL}  # MinIO has no ACLs, and denies the request
        named = (("versionId", remote_id),) if remote_id else ()
        protection = await self._protection(event, record)
        await RemoteMetadata(there, event.key, named).update(
            record, protection, aspects, self._canned
        )

    async def _protection(self, event: Event, record: Record) -> Protection:
        protection = await self._objects.protection(
            event.bucket, event.key, record, deadline=self._deadline()
        )
        return without_expired_retention(protection, self._clock.now())

    async def copy_to(
        self,
        there: RemoteBucket,
        bucket: str,
        key: str,
        record: Record,
        headers: Mapping[str, str] | None = None,
    ) -> str:
        """Copies a version to any bucket, ignoring the rules. Returns its ETag there, or "" for a delete marker.

        The version keeps its id if possible. `headers` are added to the request that creates the object.
        """
        event = Event("", bucket, key, "", self._clock.now(), public_id(record))
        replica = {REPLICA_HEADER: str(Replica(record.version_id, record.mtime_ns))}
        given = {**(headers or {}), **(replica if record.version_id else {})}
        sent = await self._send_version(event, there, record, given)
        return sent.etag

    async def _send_version(
        self, event: Event, there: RemoteBucket, record: Record, replica: Mapping[str, str]
    ) -> _RemoteVersion:
        if event.key.startswith("/") and await there.is_minio():
            raise CodedError("InvalidRequest", "MinIO would drop the leading slash of this key")
        if record.kind == Kind.MARKER:
            await there.call("DELETE", event.key, headers=replica)
            return _RemoteVersion("", "")
        headers = {**replica, **headers_of(record, await self._protection(event, record))}
        if "-" in record.etag:
            return await self._send_parts(event, there, record, headers)
        # The ETag of a migrated object need not be its MD5.
        md5 = record.parts[0].etag if record.parts else record.etag
        answer = await self._send_data(event, there, md5, record.checksums, headers)
        return _RemoteVersion(answer.headers.get("etag", "").strip('"'), _version_id(answer))

    async def _is_current(self, event: Event) -> bool:
        current = await self._objects.version(
            event.bucket, event.key, "", deadline=self._deadline()
        )
        return current is not None and public_id(current) == _version(event)

    async def _is_overtaken(self, event: Event) -> bool:
        """Returns whether a newer version of the key has arrived at the destination."""
        if await self._is_current(event):
            return False
        after = after_version = ""
        while True:
            page = await self._objects.list_versions(
                event.bucket,
                prefix=event.key,
                after=after,
                after_version=after_version,
                deadline=self._deadline(),
            )
            for one in page.versions:  # the newest first
                if one.key != event.key or one.version_id == _version(event):
                    return False
                arrived = destination_states(one.record).get(event.target) is State.COMPLETED
                if arrived or event.target in pending_changes(one.record).behind:
                    return True
            if not page.next_key:
                return False
            after, after_version = page.next_key, page.next_version

    async def _open(self, event: Event, part_number: int | None) -> ObjectReader:
        return await self._objects.get(
            event.bucket,
            event.key,
            version=_version(event),
            part_number=part_number,
            deadline=self._deadline(),
        )

    async def _send_data(
        self,
        event: Event,
        there: RemoteBucket,
        md5: str,
        checksums: Mapping[str, str],
        headers: Mapping[str, str],
        query: tuple[tuple[str, str], ...] = (),
        part_number: int | None = None,
    ) -> HttpResponse:
        """Sends an object or one part, and verifies the response."""
        headers = {**headers, **checksum_headers(md5, checksums)}
        reading = await self._open(event, part_number)
        try:
            answer = await there.call(
                "PUT", event.key, query, headers, iter_bytes(reading), reading.end - reading.start
            )
        finally:
            await reading.close()
        _verify(answer, md5, checksums)
        return answer

    async def _send_parts(
        self, event: Event, there: RemoteBucket, record: Record, headers: dict[str, str]
    ) -> _RemoteVersion:
        algorithm = next(iter(record.checksums), "")
        if algorithm:
            composite = "-" in record.checksums[algorithm]
            kind = "COMPOSITE" if composite else "FULL_OBJECT"
            summed = {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind}
            try:
                begun = await there.call("POST", event.key, _BEGIN, headers | summed)
            except CodedError:  # not every target supports every algorithm
                algorithm = ""
        if not algorithm:
            begun = await there.call("POST", event.key, _BEGIN, headers)
        match = _UPLOAD_ID.search(begun.body)
        if match is None:
            raise TargetFailed("returned no upload id")
        upload = (("uploadId", match[1].decode()),)
        try:
            parts = [
                await self._send_part(event, there, upload, number, part, algorithm)
                for number, part in enumerate(record.parts, start=1)
            ]
            document = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
            data = document.encode()
            done = await there.call("POST", event.key, upload, body=data, size=len(data))
        except BaseException:
            with suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(REPLICATION_OPEN_S):
                    await there.call("DELETE", event.key, upload)
            raise
        etag = _ETAG.search(done.body)
        return _RemoteVersion(etag[1].decode() if etag else "", _version_id(done))

    async def _send_part(
        self,
        event: Event,
        there: RemoteBucket,
        upload: tuple[tuple[str, str], ...],
        number: int,
        part: Part,
        algorithm: str,
    ) -> str:
        """Uploads one part and returns its element for CompleteMultipartUpload."""
        checksums = {algorithm: part.checksums[algorithm]} if algorithm in part.checksums else {}
        for attempt in range(1, REPLICATION_PART_TRIES + 1):
            try:
                answer = await self._send_data(
                    event,
                    there,
                    part.etag,
                    checksums,
                    {},
                    (("partNumber", str(number)), *upload),
                    part.number,
                )
                break
            except TargetFailed:  # retry only this part
                if attempt == REPLICATION_PART_TRIES:
                    raise
        etag = answer.headers.get("etag", "")
        elements = "".join(f"<Checksum{n}>{v}</Checksum{n}>" for n, v in checksums.items())
        return (
            f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag>{elements}</Part>"
        )


def _verify(answer: HttpResponse, md5: str, checksums: Mapping[str, str]) -> None:
    """Raises CodedError if the response has digests of other data: not every server checks those of the request."""
    etag = answer.headers.get("etag", "").strip('"')
    encryption = answer.headers.get("x-amz-server-side-encryption", "AES256")
    is_md5 = encryption == "AES256" and _MD5.fullmatch(etag)  # under SSE-KMS the ETag is opaque
    differs = any(
        answer.headers.get(f"x-amz-checksum-{algorithm.lower()}", value) != value
        for algorithm, value in checksums.items()
    )
    if differs or (is_md5 and etag != md5):
        raise CodedError("BadDigest", "acknowledged data that differs from the upload")


def _version_id(answer: HttpResponse) -> str:
    """A "null" id names whichever version was written last while versioning was off."""
    version_id = answer.headers.get("x-amz-version-id", "")
    return "" if version_id == "null" else version_id


def _version(event: Event) -> str:
    return event.record.removesuffix(LATE)
