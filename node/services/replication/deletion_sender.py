"""Deletes the copies of a version that a client has deleted by id (node.base.model.replication_deletions).

Every request names the exact id of a copy. The destination applies its own Object Lock, and a refusal is final.
"""

from __future__ import annotations

import html
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import datetime

from node.base.errors import CodedError, NoSuchBucket
from node.base.limits import MIB, REPLICATION_OPEN_S
from node.base.model.listings import ListRequest
from node.base.model.notifications import NotificationEvent
from node.base.model.object_lock_rules import parse_lock_state
from node.base.model.replication import REPLICA_HEADER, ReplicaOrigin, all_version_ids_at
from node.base.model.replication_deletions import (
    DELETED,
    DeletionStep,
    RemoteCopy,
    VersionDeletion,
    list_deleting_destinations,
)
from node.base.model.versions import NULL, sort_key_of
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import AmbiguousRemoteError, error_from_response
from node.services.remote_s3.object_metadata import (
    RemoteMetadataWriter,
    without_expired_retention,
)
from node.services.replication.deletion_store import deletion_document_name
from node.services.replication.destination import GONE, Destination, Undeliverable
from node.services.replication.queue import ReplicationQueue

_CLOCK_SKEW_S = (
    60.0  # allowed for when looking for a copy that was stored after the version's write
)
_LISTED = re.compile(r"<(Version|DeleteMarker)>(.*?)</\1>", re.DOTALL)
_FIELD = re.compile(r"<(\w+)>([^<]*)</\1>")
_UNKNOWN_ID = "its deletion was not sent, because the id of its copy at the target is unknown"


async def is_version_present(objects: ObjectStore, deletion: VersionDeletion) -> bool:
    """Returns True if the delete failed or has not committed yet, or if the version has come back."""
    for version in {deletion.version, deletion.replica_id}:
        deadline = objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
        found = await objects.find_version(
            deletion.bucket, deletion.key, version, deadline=deadline
        )
        if found is not None and sort_key_of(found)[:48] == deletion.replica_id:
            return True
    return False


async def list_wanted_destinations(objects: ObjectStore, deletion: VersionDeletion) -> set[str]:
    """Nothing is deleted after its rule or its bucket was removed."""
    deadline = objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
    try:
        info = await objects.get_cached_bucket(deletion.bucket, deadline=deadline)
        if info.created_s != deletion.bucket_created_s:
            info = await objects.head_bucket(deletion.bucket, deadline=deadline)
    except NoSuchBucket:
        return set()
    is_same = info.created_s == deletion.bucket_created_s
    return list_deleting_destinations(info.settings) if is_same else set()


class DeletionSender:
    def __init__(
        self,
        objects: ObjectStore,
        queue: ReplicationQueue,
        check_allowed: Callable[[NotificationEvent, Record], Awaitable[None]],
    ) -> None:
        self._objects = objects
        self._queue = queue
        self._check_allowed = check_allowed

    def _new_deadline(self) -> float:
        return self._objects.cluster.clock.monotonic() + REPLICATION_OPEN_S

    async def deliver(self, event: NotificationEvent, destination: Destination) -> str:
        """Returns why the deletion has failed for good, or "". Raises if it should be retried."""
        name = deletion_document_name(event.bucket, event.key, event.record.removesuffix(DELETED))
        stored = await self._queue.deletions.read(name, deadline=self._new_deadline())
        copy = stored.deletion.copies.get(event.target) if stored else None
        if stored is None or copy is None or not copy.is_waiting:
            return ""
        deletion, reason, step = stored.deletion, "", DeletionStep.DONE
        if event.target in await list_wanted_destinations(self._objects, deletion):
            if await is_version_present(self._objects, deletion):
                return ""
            try:
                await self._delete_copies(event, destination, deletion, copy)
                if copy.may_be_arriving and copy.step is DeletionStep.WAITING:
                    step = DeletionStep.SETTLING
            except Undeliverable as error:
                reason = str(error)

        def advance(now: VersionDeletion) -> VersionDeletion | None:
            is_same = now.copies.get(event.target) == copy  # else it has been queued again
            return now.with_copy(event.target, step=step) if is_same else None

        await self._queue.deletions.update(name, advance, deadline=self._new_deadline())
        if reason:
            self._queue.note_failure(event.bucket, event.target, reason)
        return reason

    async def note_late_upload(
        self, event: NotificationEvent, replica_id: str, remote_id: str
    ) -> None:
        """Queues the deletion of a copy whose version was deleted during the upload, if a client did that."""

        def add(now: VersionDeletion) -> VersionDeletion | None:
            if (copy := now.copies.get(event.target)) is None:
                return None
            return now.with_copy(
                event.target,
                step=DeletionStep.WAITING,
                version_ids=(*copy.version_ids, remote_id) if remote_id else copy.version_ids,
                late_uploads=copy.late_uploads + 1,
            )

        name = deletion_document_name(event.bucket, event.key, replica_id)
        if stored := await self._queue.deletions.update(name, add, deadline=self._new_deadline()):
            await self._queue.add_deletion(stored, [event.target])

    async def _delete_copies(
        self,
        event: NotificationEvent,
        destination: Destination,
        deletion: VersionDeletion,
        copy: RemoteCopy,
    ) -> None:
        # The role needs the same permission as for a delete marker.
        marker = records.replace(
            records.new_tombstone(ep.ZERO, ep.ZERO, 0, 0), kind=RecordKind.MARKER
        )
        await self._check_allowed(event, marker)
        if await destination.is_holdfast():
            await self._delete_copy(event, destination, deletion, deletion.replica_id)
            return
        version_ids = set(copy.version_ids)
        if version_ids:
            # A server without versions may ignore the id, and delete the current object.
            await destination.require_versioning(event, is_upload=True)
        if version_ids and not deletion.etag:
            # MinIO stores one delete marker for several that follow each other.
            version_ids -= await self._list_ids_in_use(event)
        for version_id in sorted(version_ids):
            await self._delete_copy(event, destination, deletion, version_id)
        is_unrecorded = copy.has_arrived and not copy.version_ids
        if is_unrecorded or copy.step is DeletionStep.REPEATING:
            found = await self._has_unrecorded_copy(event, destination, deletion)
            if found or (found is None and is_unrecorded):
                raise Undeliverable(_UNKNOWN_ID)

    async def _delete_copy(
        self,
        event: NotificationEvent,
        destination: Destination,
        deletion: VersionDeletion,
        version_id: str,
    ) -> None:
        assert version_id not in ("", NULL)
        query = (("versionId", version_id),)
        headers = {REPLICA_HEADER: str(ReplicaOrigin(deletion.replica_id, deletion.mtime_ns))}
        try:
            if unsent := deletion.copies[event.target].unsent_protections:
                # A client has lifted a hold or a retention, and deleted the version before that was sent.
                times = deletion.change_times if await destination.is_holdfast() else None
                now_s = self._objects.cluster.trusted_clock.earliest_s()
                protection = without_expired_retention(parse_lock_state(deletion.protection), now_s)
                writer = RemoteMetadataWriter(destination.remote, event.key, query, times)
                with suppress(CodedError):  # the response to the deletion tells what counts
                    await writer.put_protection(protection, unsent)
            await destination.remote.send_or_raise("DELETE", event.key, query, headers)
        except AmbiguousRemoteError as error:
            await destination.remote.check_connection()
            raise _refusal(error) from None
        except CodedError as error:
            if error.code in (
                "OperationAborted",
                "RequestTimeout",
            ) or "must have versioning" in str(error):
                raise
            if error.code not in GONE:
                raise _refusal(error) from None

    async def _list_ids_in_use(self, event: NotificationEvent) -> set[str]:
        """Returns the destination's ids of the key's remaining versions."""
        found: set[str] = set()
        after = after_version = ""
        while True:
            request = ListRequest(prefix=event.key, after=after, after_id=after_version)
            page = await self._objects.list_versions(
                event.bucket, request, deadline=self._new_deadline()
            )
            own = (one.record for one in page.versions if one.key == event.key)
            found.update(*(all_version_ids_at(record, event.target) for record in own))
            if page.next_key != event.key:
                return found
            after, after_version = page.next_key, page.next_version

    async def _has_unrecorded_copy(
        self, event: NotificationEvent, destination: Destination, deletion: VersionDeletion
    ) -> bool | None:
        """Returns whether a remote version looks like the deleted one, or None if the key may not list them.

        Looking alike is no reason to delete it: it may be the only copy of another version.
        """
        query = (("versions", ""), ("prefix", event.key), ("max-keys", "1000"))
        response = await destination.remote.send_request("GET", "", query, max_bytes=4 * MIB)
        if response.status != 200:
            error = error_from_response(response)
            if isinstance(error, AmbiguousRemoteError | CodedError):
                return None
            raise error
        similar = set(_find_similar_versions(response.body.decode(errors="replace"), deletion))
        return bool(similar and similar - await self._list_ids_in_use(event))


def _find_similar_versions(listing: str, deletion: VersionDeletion) -> Iterator[str]:
    for kind, text in _LISTED.findall(listing):
        fields = {name: html.unescape(value) for name, value in _FIELD.findall(text)}
        is_marker = kind == "DeleteMarker"
        if fields.get("Key") != deletion.key or is_marker != (not deletion.etag):
            continue
        with suppress(ValueError):
            stored_s = datetime.fromisoformat(fields.get("LastModified", "")).timestamp()
            if stored_s < deletion.mtime_ns / 1e9 - _CLOCK_SKEW_S:
                continue
        # The ETag of an encrypted copy may differ.
        if is_marker or fields.get("Size") == str(deletion.size):
            yield fields.get("VersionId", "")


def _refusal(error: Exception) -> Undeliverable:
    """Omits the target's message, which may name a date, so that equal failures are counted together."""
    status = str(error).partition(" (")[0]
    return Undeliverable(
        f"the target refused its deletion ({status}): the copy is locked, or the access key may not delete versions"
    )
