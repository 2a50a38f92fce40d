"""Replicates versions to remote targets and records the result in their replication status.

An event only names a version, which is read at delivery, so deleted and already replicated versions are skipped.
After a crash, another node repeats the delivery. A Holdfast destination recognizes the version id and stores the
version once. Other servers may store it twice, and assign their own ids, which the record keeps for later changes.
A late version is not sent to them after a newer one has arrived, because they would treat it as the newest.

Later metadata changes are sent without the data (node.base.model.replication_changes).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from node.base.errors import CodedError, HoldfastError, TargetDown, TargetFailed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.encryption import describe_original_encryption
from node.base.model.grants import ACL
from node.base.model.listings import ListRequest
from node.base.model.notifications import NotificationEvent
from node.base.model.objects import Subresource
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
from node.base.protocol.record import Record
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import BACKGROUND_CALLS
from node.runtime.interfaces import Clock
from node.services.events.event_delivery import DeliveryFailure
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
)
from node.services.replication.collisions import CollisionGuard
from node.services.replication.late_deliveries import LateDeliveryCheck
from node.services.replication.version_sender import VersionSender, event_version_id

# Error codes for a version that was deleted at the destination.
_GONE = frozenset({"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})


class _Undeliverable(Exception):
    """No retry can deliver the version. The text gives the reason."""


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
        sender: VersionSender,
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
        self._sender = sender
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
            reason = await self._guard.run_with_retries(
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
        return DeliveryFailure(reason, affects_target=False, is_final=True) if reason else None

    async def _replicate_and_classify_error(
        self, event: NotificationEvent, remote: RemoteBucket
    ) -> str:
        """Returns why the version has become FAILED, or ""."""
        try:
            await self._replicate_version(event, remote)
        except _Undeliverable as error:
            await self._mark_failed(event, str(error))
            return str(error)
        except AmbiguousRemoteError as error:
            # If the target itself is usable, only this key has to wait.
            await remote.check_connection()
            raise CodedError("InvalidRequest", str(error)) from None
        return ""

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        await self._mark_failed(event, "it could not be sent within three days")

    async def _mark_failed(self, event: NotificationEvent, reason: str) -> None:
        failed = {event.target: ReplicationState.FAILED}
        await self._update_replication_status(
            event, lambda record: with_destination_states(record, failed)
        )
        self._objects.replication.note_failure(event.bucket, event.target, reason)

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
            event_version_id(event),
            unless_completed,
            deadline=self._new_deadline(),
        )

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def _replicate_version(self, event: NotificationEvent, remote: RemoteBucket) -> None:
        record = await self._objects.find_version(
            event.bucket, event.key, event_version_id(event), deadline=self._new_deadline()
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
        if not is_admitted:
            raise _Undeliverable("the remote bucket belongs to another account")
        if not await self.may_copy(
            event.bucket, event.key, record, bucket, deadline=self._new_deadline()
        ):
            raise _Undeliverable("the role in the replication configuration may not copy it")
        changes = pending_changes(record)
        is_there = event.target in changes.behind
        remote_id = version_ids_by_destination(record).get(event.target, "")
        if is_there:
            has_place = bool(remote_id) or await self._is_current_version(event)
        else:
            has_place = not event.record.endswith(LATE) or not await self._has_newer_replica(event)
        if not has_place and not await remote.preserves_version_ids():
            raise _Undeliverable("it would hide or change a newer version at the target")
        subresources = changes.subresources
        late = LateDeliveryCheck(self._objects, event, remote, record)
        if not is_there:
            own_id = sort_key_of(record)[:48]
            replica = {REPLICA_HEADER: str(ReplicaOrigin(own_id, record.mtime_ns))}
            replica |= describe_original_encryption(record.system)
            async with late.followed_by(late.check_data):
                sent = await self._sender.send_version(event, remote, record, replica)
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
            raise _Undeliverable("it was deleted at the target") from None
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
        protection = await self._sender.get_object_lock_state(event, record)
        await RemoteMetadataWriter(remote, event.key, named).put_subresources(
            record, protection, subresources, self._canned
        )

    async def _is_current_version(self, event: NotificationEvent) -> bool:
        current = await self._objects.find_version(
            event.bucket, event.key, "", deadline=self._new_deadline()
        )
        return current is not None and version_id_or_null(current) == event_version_id(event)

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
                if one.key != event.key or one.version_id == event_version_id(event):
                    return False
                if has_arrived_at(one.record, event.target):
                    return True
            if not page.next_key:
                return False
            after, after_version = page.next_key, page.next_version
