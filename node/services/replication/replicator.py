"""Replicates versions to remote targets and records the result in their replication status.

An event only names a version, which is read at delivery, so deleted and already replicated versions are skipped.
After a crash, another node repeats the delivery. A Holdfast destination recognizes the version id and stores the
version once. Other servers may store it twice, and assign their own ids, which the record keeps for later changes.
A late version is not sent to them after a newer one has arrived, because they would treat it as the newest.

Later metadata changes are sent without the data (node.base.model.replication_changes). Deletions are
events too (node.services.replication.deletion_sender).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from typing import Protocol

from node.base.errors import CodedError, HoldfastError, TargetDown, TargetFailed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.encryption import METHOD, describe_original_encryption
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
    is_replica,
    version_ids_by_destination,
    with_destination_states,
    with_destination_version_id,
)
from node.base.model.replication_changes import (
    forget_destination,
    has_arrived_at,
    mark_destination_metadata_stale,
    mark_replicated_to,
    pending_changes,
)
from node.base.model.replication_conflicts import RETURNED_HEADER, change_times
from node.base.model.replication_deletions import DELETED, VERSION_DELETED
from node.base.model.versions import sort_key_of, version_id_or_null
from node.base.protocol.record import Record, RecordKind
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import BACKGROUND_CALLS
from node.runtime.interfaces import Clock
from node.services.events.event_delivery import DeliveryFailure
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import (
    AmbiguousRemoteError,
    RemoteTargets,
    UnknownRemoteTarget,
)
from node.services.remote_s3.object_metadata import (
    Canned,
    RemoteMetadataWriter,
    RetentionKept,
    without_expired_retention,
)
from node.services.replication.collisions import CollisionGuard
from node.services.replication.deletion_sender import DeletionSender
from node.services.replication.destination import GONE, Destination, Undeliverable
from node.services.replication.late_deliveries import LateDeliveryCheck
from node.services.replication.queue import ReplicationQueue
from node.services.replication.version_sender import VersionSender, event_version_id

_OUT_OF_ORDER = "it would hide or change a newer version at the target"
_CANNOT_BYPASS = (
    "the target's access key may not weaken its retention: allow s3:BypassGovernanceRetention"
)
_TOO_OLD = "the target runs a release that accepts no changes of replicas: upgrade it"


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
        queue: ReplicationQueue,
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
        self._queue = queue
        self._deletions = DeletionSender(objects, queue, self._check_allowed)
        self._destinations: dict[str, Destination] = {}
        self._sender = sender
        self._endpoints = endpoints
        self._guard = guard
        self._clock = clock
        self._canned = canned
        self._failures: dict[str, str] = {}  # the last one of each destination that is failing

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        try:
            destination = self._get_destination(event.target)
        except UnknownRemoteTarget as error:
            return DeliveryFailure(str(error), affects_target=True)
        policy = BACKGROUND_CALLS["replicate"]
        try:
            reason = await self._guard.run_with_retries(
                "job",
                "replicate",
                policy,
                self._guard.get_target("remote", event.target, "remote"),
                lambda _deadline: self._replicate_and_classify_error(event, destination),
                deadline=self._clock.monotonic() + policy.total_s,
            )
        except (TargetFailed, TargetDown) as error:
            destination.forget_probes()
            # An open circuit breaker must not hide the error that opened it.
            was_tried = isinstance(error, TargetFailed)
            if was_tried or event.target not in self._failures:
                self._failures[event.target] = f"the replication target {event.target} {error}"
            return DeliveryFailure(
                self._failures[event.target], affects_target=True, was_tried=was_tried
            )
        except HoldfastError as error:
            return DeliveryFailure(
                f"{event.bucket}/{event.key} to {event.target}: {error}", affects_target=False
            )
        self._failures.pop(event.target, None)
        return DeliveryFailure(reason, affects_target=False, is_final=True) if reason else None

    def _get_destination(self, name: str) -> Destination:
        if name not in self._destinations:
            remote = self._endpoints.open_bucket(*name.split("/", 1))
            self._destinations[name] = Destination(self._objects.cluster, remote)
        return self._destinations[name]

    async def _replicate_and_classify_error(
        self, event: NotificationEvent, destination: Destination
    ) -> str:
        """Returns why the version or its deletion has failed for good, or ""."""
        try:
            if event.record.endswith(DELETED):
                return await self._deletions.deliver(event, destination)
            await self._replicate_version(event, destination)
        except Undeliverable as error:
            await self._mark_failed(event, str(error))
            return str(error)
        except CodedError as error:
            if error.code != VERSION_DELETED:
                raise
            # The deletion is on its way here. If this cluster refuses it, the next scan counts the failure.
            await self._mark_failed(event, "")
        except AmbiguousRemoteError as error:
            # If the target itself is usable, only this key has to wait.
            await destination.remote.check_connection()
            raise CodedError("InvalidRequest", str(error)) from None
        return ""

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        if not event.record.endswith(DELETED):  # a deletion stays stored, and is queued again
            await self._mark_failed(event, "it could not be sent within three days")

    async def _mark_failed(self, event: NotificationEvent, reason: str) -> None:
        failed = {event.target: ReplicationState.FAILED}
        exists = await self._update_status(event, lambda now: with_destination_states(now, failed))
        if exists and reason:
            self._queue.note_failure(event.bucket, event.target, reason)

    async def _update_status(
        self, event: NotificationEvent, change: Callable[[Record], Record], remote_id: str = ""
    ) -> bool:
        """Also stores the id of a new copy. Returns whether the version still exists."""

        def unless_completed(now: Record) -> Record:
            """Keeps the result of a node that took over while this one was frozen."""
            theirs = version_ids_by_destination(now).get(event.target, "")
            now = with_destination_version_id(now, event.target, remote_id)
            if destination_states(now).get(event.target) is ReplicationState.COMPLETED:
                return with_destination_version_id(now, event.target, theirs)
            return change(now)

        return await self._objects.update_replication_metadata(
            event.bucket,
            event.key,
            event_version_id(event),
            unless_completed,
            deadline=self._new_deadline(),
        )

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def _check_allowed(self, event: NotificationEvent, record: Record) -> None:
        is_admitted = await self._collisions.admit_delivery(
            event.bucket, event.target, deadline=self._new_deadline()
        )
        if not is_admitted:
            raise Undeliverable("the remote bucket belongs to another account")
        bucket = event.target.partition("/")[2]
        if not await self.may_copy(
            event.bucket, event.key, record, bucket, deadline=self._new_deadline()
        ):
            raise Undeliverable("the role in the replication configuration may not copy it")

    async def _replicate_version(self, event: NotificationEvent, destination: Destination) -> None:
        record = await self._objects.find_version(
            event.bucket, event.key, event_version_id(event), deadline=self._new_deadline()
        )
        if record is None:
            return
        state = destination_states(record).get(event.target)
        if state is ReplicationState.COMPLETED or (state is None and is_replica(record)):
            return
        await self._check_allowed(event, record)
        if event.target in pending_changes(record).behind:
            await self._replicate_changes(event, destination, record)
        else:
            await self._replicate_data(event, destination, record)

    async def _replicate_data(
        self, event: NotificationEvent, destination: Destination, record: Record
    ) -> None:
        is_holdfast = await destination.is_holdfast()
        if not is_holdfast and event.record.endswith(LATE) and await self._has_newer_replica(event):
            raise Undeliverable(_OUT_OF_ORDER)
        own_id, changes = sort_key_of(record)[:48], pending_changes(record)
        late = LateDeliveryCheck(self._objects, event, record)
        async with nullcontext() if is_holdfast else late.followed_by(late.check_data):
            sent_id = await self._send_data(event, destination, record)
        remote_id = "" if sent_id == own_id else sent_id
        # After a sender crashed, the destination may already have the version with an older ACL.
        subresources = changes.subresources | ({Subresource.ACL} if ACL in record.system else set())

        def note_arrival(now: Record) -> Record:
            if late.is_queued_again:
                return now
            if subresources:  # so that a retry does not resend the data
                return mark_destination_metadata_stale(now, event.target, subresources)
            return mark_replicated_to(now, event.target, changes.count)

        if not await self._update_status(event, note_arrival, remote_id):
            await self._deletions.note_late_upload(event, own_id, remote_id)
        elif subresources and not late.is_queued_again:
            await self._send_metadata(event, destination, record, remote_id, subresources)

    async def _send_data(
        self, event: NotificationEvent, destination: Destination, record: Record
    ) -> str:
        """Returns the version's id at the destination, or ""."""
        is_object = record.kind == RecordKind.OBJECT
        await destination.require_versioning(event, is_upload=is_object)
        headers = {REPLICA_HEADER: str(ReplicaOrigin(sort_key_of(record)[:48], record.mtime_ns))}
        headers |= describe_original_encryption(record.system)
        if METHOD in record.system and not await destination.is_holdfast():
            headers |= await destination.choose_encryption_headers(event.key)
        sent = await self._sender.send_version(event, destination.remote, record, headers)
        if is_object:
            await destination.check_upload(event, sent.version_id)
        return sent.version_id

    async def _replicate_changes(
        self, event: NotificationEvent, destination: Destination, record: Record
    ) -> None:
        remote_id = version_ids_by_destination(record).get(event.target, "")
        subresources, is_returned = pending_changes(record).subresources, is_replica(record)
        if not remote_id and not await destination.is_holdfast():
            if is_returned:
                await self._update_status(event, lambda now: forget_destination(now, event.target))
                return
            if not await self._is_current_version(event):
                raise Undeliverable(_OUT_OF_ORDER)
        await self._send_metadata(
            event, destination, record, remote_id, subresources, is_returned=is_returned
        )

    async def _send_metadata(
        self,
        event: NotificationEvent,
        destination: Destination,
        record: Record,
        remote_id: str,
        subresources: frozenset[str],
        *,
        is_returned: bool = False,
    ) -> None:
        """Sends subresources to a destination that has the data, and completes the replication."""
        if Subresource.ACL in subresources and (is_returned or await destination.is_minio()):
            subresources -= {Subresource.ACL}  # MinIO has no ACLs, and denies the request
        late = LateDeliveryCheck(self._objects, event, record)
        try:
            async with late.followed_by(lambda: late.check_metadata(subresources)):
                await self._put_subresources(
                    event, destination, record, remote_id, subresources, is_returned
                )
        except RetentionKept as error:
            if not error.is_compliance:
                raise Undeliverable(_CANNOT_BYPASS) from None
        except CodedError as error:
            if is_returned and RETURNED_HEADER in str(error):
                raise Undeliverable(_TOO_OLD) from None
            if error.code not in GONE | {"MethodNotAllowed"}:
                raise
            if not is_returned:  # it must not block newer versions
                raise Undeliverable("it was deleted at the target") from None
            await self._update_status(event, lambda now: forget_destination(now, event.target))
            return
        count = pending_changes(record).count
        await self._update_status(event, lambda now: mark_replicated_to(now, event.target, count))

    async def _put_subresources(
        self,
        event: NotificationEvent,
        destination: Destination,
        record: Record,
        remote_id: str,
        subresources: frozenset[str],
        is_returned: bool,
    ) -> None:
        protection, times = await self._objects.object_lock.read_with_change_times(
            event.bucket, event.key, record, deadline=self._new_deadline()
        )
        now_s = self._objects.cluster.trusted_clock.earliest_s()
        is_holdfast = await destination.is_holdfast()
        remote_id = remote_id or (sort_key_of(record)[:48] if is_holdfast else "")
        writer = RemoteMetadataWriter(
            destination.remote,
            event.key,
            (("versionId", remote_id),) if remote_id else (),
            times | change_times(record.system) if is_holdfast else None,
            is_returned=is_returned,
        )
        await writer.put_subresources(
            record, without_expired_retention(protection, now_s), subresources, self._canned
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
