"""Replicates versions to remote targets and records the result in their replication status.

An event only names a version, which is read at delivery, so deleted and already replicated versions are skipped.
After a crash, another node repeats the delivery. A Holdfast destination recognizes the version id and stores the
version once. Other servers may store it twice, and assign their own ids, which the record keeps for later changes.
A late version is not sent to them after a newer one has arrived, because they would treat it as the newest.

Data is sent with its MD5 and checksum, and counts as replicated only if the digests in the response match. Later
metadata changes are sent without the data (node.base.model.replication_changes). A multipart object is sent in the same
parts to preserve its ETag.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import NamedTuple, Protocol
from xml.sax.saxutils import escape

from node.base.errors import CodedError, HoldfastError, TargetDown, TargetFailed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.encryption import describe_original_encryption
from node.base.model.grants import ACL
from node.base.model.listings import ListRequest
from node.base.model.notifications import NotificationEvent
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import ObjectReader, Subresource
from node.base.model.replication import (
    LATE,
    REPLICA_HEADER,
    ReplicaOrigin,
    ReplicationState,
    destination_states,
    version_ids_by_destination,
    with_destination_states,
    with_destination_version_id,
)
from node.base.model.replication_changes import (
    has_arrived_at,
    mark_destination_metadata_stale,
    mark_replicated_to,
    pending_changes,
)
from node.base.model.versions import sort_key_of, version_id_or_null
from node.base.protocol.record import Part, Record, RecordKind
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import BACKGROUND_CALLS
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse
from node.services.events.event_delivery import DeliveryFailure
from node.services.object_jobs.cold_transfer import iter_bytes
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import (
    AmbiguousRemoteError,
    RemoteBucket,
    RemoteTargets,
    UnknownRemoteTarget,
)
from node.services.remote_s3.object_metadata import (
    Canned,
    RemoteMetadataWriter,
    build_checksum_headers,
    build_put_headers,
    without_expired_retention,
)
from node.services.replication.collisions import CollisionGuard
from node.services.replication.late_deliveries import LateDeliveryCheck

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
    """A callable that returns whether a bucket's configuration allows replicating a version. Raises Unavailable."""

    async def __call__(
        self, bucket: str, key: str, record: Record, destination: str, *, deadline: float
    ) -> bool: ...


class Replicator:
    """Sends queued versions to replication targets. An event's `target` is a destination; `record` a version id."""

    def __init__(
        self,
        objects: ObjectStore,
        endpoints: RemoteTargets,
        guard: Guard,
        clock: Clock,
        canned: Canned,
        may_copy: ReplicationAuthorizer,
        collisions: CollisionGuard,
    ) -> None:
        self.targets = endpoints.names
        self.may_copy = may_copy
        self._collisions = collisions
        self._objects = objects
        self._endpoints = endpoints
        self._guard = guard
        self._clock = clock
        self._canned = canned
        self._failures: dict[str, str] = {}  # the last one of each destination that is failing

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        name, _, bucket = event.target.partition("/")
        try:
            remote = self._endpoints.open_bucket(name, bucket)
        except UnknownRemoteTarget as error:
            return DeliveryFailure(str(error), affects_target=True)
        policy = BACKGROUND_CALLS["replicate"]
        try:
            await self._guard.run_with_retries(
                "job",
                "replicate",
                policy,
                self._guard.get_target("remote", event.target, "remote"),
                lambda _deadline: self._replicate_and_classify_error(event, remote),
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

    async def _replicate_and_classify_error(
        self, event: NotificationEvent, remote: RemoteBucket
    ) -> None:
        try:
            await self._replicate_version(event, remote)
        except AmbiguousRemoteError as error:
            # If the target itself is usable, only this key has to wait.
            await remote.check_connection()
            raise CodedError("InvalidRequest", str(error)) from None

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        failed = {event.target: ReplicationState.FAILED}
        await self._update_replication_status(
            event, lambda record: with_destination_states(record, failed)
        )

    async def _update_replication_status(
        self, event: NotificationEvent, change: Callable[[Record], Record]
    ) -> None:
        def unless_completed(now: Record) -> Record:
            """Keeps the result of a node that took over while this one was frozen."""
            state = destination_states(now).get(event.target)
            return now if state is ReplicationState.COMPLETED else change(now)

        await self._objects.update_replication_metadata(
            event.bucket,
            event.key,
            _event_version_id(event),
            unless_completed,
            deadline=self._new_deadline(),
        )

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def _replicate_version(self, event: NotificationEvent, remote: RemoteBucket) -> None:
        record = await self._objects.find_version(
            event.bucket, event.key, _event_version_id(event), deadline=self._new_deadline()
        )
        if (
            record is None
            or destination_states(record).get(event.target) is ReplicationState.COMPLETED
        ):
            return
        bucket = event.target.partition("/")[2]
        is_admitted = await self._collisions.admit_delivery(
            event.bucket, event.target, deadline=self._new_deadline()
        )
        if not is_admitted or not await self.may_copy(
            event.bucket, event.key, record, bucket, deadline=self._new_deadline()
        ):
            await self.mark_undeliverable(event)
            return
        changes = pending_changes(record)
        is_there = event.target in changes.behind
        remote_id = version_ids_by_destination(record).get(event.target, "")
        if is_there:
            has_place = bool(remote_id) or await self._is_current_version(event)
        else:
            has_place = not event.record.endswith(LATE) or not await self._has_newer_replica(event)
        if not has_place and not await remote.preserves_version_ids():
            await self.mark_undeliverable(event)
            return
        subresources = changes.subresources
        late = LateDeliveryCheck(self._objects, event, remote, record)
        if not is_there:
            own_id = sort_key_of(record)[:48]
            replica = {REPLICA_HEADER: str(ReplicaOrigin(own_id, record.mtime_ns))}
            replica |= describe_original_encryption(record.system)
            async with late.followed_by(late.check_data):
                sent = await self._send_version(event, remote, record, replica)
            if late.is_queued_again:
                return
            remote_id = "" if sent.version_id == own_id else sent.version_id
            # After a sender crashed, the destination may already have the version with an older ACL.
            subresources |= {Subresource.ACL} if ACL in record.system else set()

        def note_id(now: Record) -> Record:
            return with_destination_version_id(now, event.target, remote_id)

        if subresources and not is_there:  # so that a retry does not resend the data
            await self._update_replication_status(
                event,
                lambda now: mark_destination_metadata_stale(
                    note_id(now), event.target, subresources
                ),
            )
        try:
            if subresources:
                async with late.followed_by(lambda: late.check_metadata(subresources)):
                    await self._replicate_metadata(event, remote, record, remote_id, subresources)
        except CodedError as error:
            if error.code not in _GONE:
                raise
            # It was deleted at the destination, and must not block newer versions.
            await self.mark_undeliverable(event)
            return
        await self._update_replication_status(
            event, lambda now: mark_replicated_to(note_id(now), event.target, changes.count)
        )

    async def _replicate_metadata(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        record: Record,
        remote_id: str,
        subresources: frozenset[str],
    ) -> None:
        if not remote_id and await remote.preserves_version_ids():
            remote_id = sort_key_of(record)[:48]
        elif Subresource.ACL in subresources and await remote.is_minio():
            subresources -= {Subresource.ACL}  # MinIO has no ACLs, and denies the request
        named = (("versionId", remote_id),) if remote_id else ()
        protection = await self._get_object_lock_state(event, record)
        await RemoteMetadataWriter(remote, event.key, named).put_subresources(
            record, protection, subresources, self._canned
        )

    async def _get_object_lock_state(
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
        sent = await self._send_version(event, remote, record, given)
        return sent.etag

    async def _send_version(
        self,
        event: NotificationEvent,
        remote: RemoteBucket,
        record: Record,
        replica: Mapping[str, str],
    ) -> _RemoteVersion:
        if event.key.startswith("/") and await remote.is_minio():
            raise CodedError("InvalidRequest", "MinIO would drop the leading slash of this key")
        if record.kind == RecordKind.MARKER:
            await remote.send_or_raise("DELETE", event.key, headers=replica)
            return _RemoteVersion("", "")
        protection = await self._get_object_lock_state(event, record)
        headers = {**replica, **build_put_headers(record, protection)}
        if "-" in record.etag:
            return await self._send_multipart_upload(event, remote, record, headers)
        # The ETag of a migrated object need not be its MD5.
        md5 = record.parts[0].etag if record.parts else record.etag
        response = await self._send_object_or_part(event, remote, md5, record.checksums, headers)
        etag = response.headers.get("etag", "").strip('"')
        return _RemoteVersion(etag, _response_version_id(response))

    async def _is_current_version(self, event: NotificationEvent) -> bool:
        current = await self._objects.find_version(
            event.bucket, event.key, "", deadline=self._new_deadline()
        )
        return current is not None and version_id_or_null(current) == _event_version_id(event)

    async def _has_newer_replica(self, event: NotificationEvent) -> bool:
        if await self._is_current_version(event):
            return False
        after = after_version = ""
        while True:
            page = await self._objects.list_versions(
                event.bucket,
                ListRequest(prefix=event.key, after=after, after_id=after_version),
                deadline=self._new_deadline(),
            )
            for one in page.versions:  # the newest first
                if one.key != event.key or one.version_id == _event_version_id(event):
                    return False
                if has_arrived_at(one.record, event.target):
                    return True
            if not page.next_key:
                return False
            after, after_version = page.next_key, page.next_version

    async def _open_version(
        self, event: NotificationEvent, part_number: int | None
    ) -> ObjectReader:
        return await self._objects.get(
            event.bucket,
            event.key,
            version=_event_version_id(event),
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
    ) -> _RemoteVersion:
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
        return _RemoteVersion(etag[1].decode() if etag else "", _response_version_id(done))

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


def _event_version_id(event: NotificationEvent) -> str:
    return event.record.removesuffix(LATE)
