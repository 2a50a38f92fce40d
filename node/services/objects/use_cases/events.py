"""Queues bucket notifications and replication work after a write."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from node.base.errors import HoldfastError, NoSuchBucket, NoSuchVersion
from node.base.limits import EVENTS_WRITE_S
from node.base.model.buckets import BucketInfo
from node.base.model.event_names import is_tag_change, to_minio_name
from node.base.model.minio_events import MinioEventFormat
from node.base.model.notifications import (
    NOTIFICATION,
    RequestOrigin,
    build_events,
    is_noncurrent,
    is_permanent_version_delete,
    make_sequencer,
    parse_stored_rules,
)
from node.base.model.replication import REPLICATION, ResyncProgress
from node.base.model.versions import client_visible_id
from node.base.protocol.record import Record
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.events.access_events import AccessEventQueue
from node.services.events.event_feed import LiveEvent
from node.services.events.event_listeners import EventListeners
from node.services.events.notification_outbox import NotificationOutbox
from node.services.objects.use_cases.metadata import MetadataOperations
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_names import KeyLocation

_LOOKUP_CONCURRENCY = 16  # for the events of one batch


@dataclass(kw_only=True, eq=False, repr=False)
class EventOperations(MetadataOperations):
    """Queues notifications and replication after a write. node.services.events.event_delivery sends them."""

    outbox: NotificationOutbox
    access_events: AccessEventQueue
    listeners: EventListeners
    listener_format: MinioEventFormat
    webhook_format: MinioEventFormat | None  # None stands for AWS's
    event_targets: frozenset[str]
    version_finder: VersionFinder
    lookup: QuorumLookup

    async def publish_event(
        self,
        bucket: str,
        key: str,
        event: str,
        record: Record,
        origin: RequestOrigin,
        *,
        known: BucketInfo | None = None,
    ) -> None:
        """Durably queues the notifications and replication that the bucket requests, or raises Unavailable."""
        # A version that is being deleted was written long ago, so its generation is old.
        is_old = is_permanent_version_delete(event, record)
        if is_tag_change(event):  # `update_metadata` has queued its replication
            is_old = is_noncurrent(record)
        elif not is_old and REPLICATION in record.system:
            await self.replication.add_best_effort(bucket, key, record)
        info = known
        if info is None or is_old or info.generation != record.bucket_generation:
            deadline = self.cluster.clock.monotonic() + EVENTS_WRITE_S
            try:
                info = await self.buckets.get(
                    bucket, fresh=is_old, generation=record.bucket_generation, deadline=deadline
                )
            except NoSuchBucket:
                return  # the bucket and its notification settings were deleted after the write
        if self.listeners.filters:
            self.publish_to_listeners(info, key, event, record, origin)
        if NOTIFICATION in info.settings:
            now_s = self.cluster.trusted_clock.latest_s()
            epochs = await self._read_current_epochs(info, [(key, event, record)])
            await self._queue_notification(info, key, event, record, origin, now_s, epochs)

    def has_notification_rule(self, info: BucketInfo, key: str, event: str) -> bool:
        as_minio = self.webhook_format is not None
        return NOTIFICATION in info.settings and any(
            rule.matches(event, key, as_minio=as_minio)
            for rule in parse_stored_rules(info.settings[NOTIFICATION])
        )

    async def _queue_notification(
        self,
        info: BucketInfo,
        key: str,
        event: str,
        record: Record,
        origin: RequestOrigin,
        now_s: float,
        current_epochs: Mapping[str, bytes],
    ) -> None:
        epoch = current_epochs.get(key, b"") if is_noncurrent(record) else b""
        events = build_events(
            info, key, event, record, origin, now_s, self.webhook_format, epoch, self.event_targets
        )
        await self.outbox.add(tuple(events), self.buckets.get_share(info.owner))

    async def _read_current_epochs(
        self, info: BucketInfo, changes: Collection[tuple[str, str, Record]]
    ) -> dict[str, bytes]:
        """Returns the epoch of each key that needs it to order the event of a noncurrent version."""
        keys = {
            key
            for key, event, record in changes
            if is_noncurrent(record) and self.has_notification_rule(info, key, event)
        }
        epochs: dict[str, bytes] = {}
        if not keys:
            return epochs
        unread, deadline = iter(sorted(keys)), self.cluster.clock.monotonic() + EVENTS_WRITE_S

        async def read() -> None:
            for key in unread:
                placed = KeyLocation(self.cluster.set_for_key(info.name, key), info.name, key)
                with suppress(HoldfastError):  # an event out of order is better than none
                    found = await self.lookup.find_in_current_or_previous_set(
                        placed.view,
                        placed.catalog_key,
                        placed.previous_erasure_set,
                        deadline=deadline,
                    )
                    epochs[key] = found.record.epoch if found.record else found.highest_epoch

        await asyncio.gather(*(read() for _ in range(min(len(keys), _LOOKUP_CONCURRENCY))))
        return epochs

    def publish_read(
        self, info: BucketInfo, key: str, event: str, record: Record, origin: RequestOrigin
    ) -> None:
        """Reports a read to listeners and targets, without waiting for either."""
        self.publish_to_listeners(info, key, event, record, origin)
        if NOTIFICATION in info.settings:
            now_s = self.cluster.trusted_clock.latest_s()
            events = build_events(
                info,
                key,
                event,
                record,
                origin,
                now_s,
                self.webhook_format,
                b"",
                self.event_targets,
            )
            self.access_events.add(tuple(events))

    def publish_to_listeners(
        self, info: BucketInfo, key: str, event: str, record: Record | None, origin: RequestOrigin
    ) -> None:
        """Passes an event to the listeners that want it. `record` is None for an event of the bucket itself."""
        noncurrent = record is not None and is_noncurrent(record)
        if not self.listeners.is_wanted(info.name, key, event, noncurrent):
            return
        sequencer = "" if record is None else make_sequencer(event, record)
        version = client_visible_id(record) if record is not None and record.version_id else ""
        text = self.listener_format.build_record(
            info.name, key, event, record, origin, self.cluster.trusted_clock.latest_s(), sequencer
        )
        name = to_minio_name(event)
        aws_name = "" if name == event else event
        self.listeners.publish(
            LiveEvent(info.name, info.owner, key, version, name, text, aws_name, noncurrent)
        )

    async def publish_events(
        self, bucket: str, written: Mapping[int, tuple[str, str, Record]], origin: RequestOrigin
    ) -> dict[int, HoldfastError]:
        """Queues many (key, event, record) entries. Returns the errors, keyed like `written`."""
        if not written:
            return {}
        deadline = self.cluster.clock.monotonic() + EVENTS_WRITE_S
        await asyncio.gather(
            *(
                self.replication.add_best_effort(bucket, key, record)
                for key, event, record in written.values()
                if not is_permanent_version_delete(event, record)
            )
        )
        try:
            info = await self.buckets.get(bucket, fresh=True, deadline=deadline)
            for what in written.values() if self.listeners.filters else ():
                self.publish_to_listeners(info, *what, origin)
            if NOTIFICATION not in info.settings:
                return {}
        except NoSuchBucket:
            return {}
        except HoldfastError as error:
            return dict.fromkeys(written, error)
        now_s = self.cluster.trusted_clock.latest_s()
        return await self.queue_notifications(info, written, origin, now_s)

    async def queue_notifications(
        self,
        info: BucketInfo,
        changes: Mapping[int, tuple[str, str, Record]],
        origin: RequestOrigin,
        now_s: float,
    ) -> dict[int, HoldfastError]:
        """Queues (key, event, record) entries for targets only. Returns the errors, keyed like `changes`."""
        epochs = await self._read_current_epochs(info, changes.values())
        errors: dict[int, HoldfastError] = {}

        async def queue(number: int) -> None:
            try:
                await self._queue_notification(info, *changes[number], origin, now_s, epochs)
            except HoldfastError as error:
                errors[number] = error

        await asyncio.gather(*map(queue, changes))
        return errors

    async def update_replication_metadata(
        self,
        bucket: str,
        key: str,
        version: str,
        change: Callable[[Record], Record],
        *,
        deadline: float,
    ) -> bool:
        """Stores the replication status in the record of a version or delete marker. Returns whether it exists."""

        async def find() -> LookupResult:
            placed = KeyLocation(self.cluster.set_for_key(bucket, key), bucket, key)
            found = await self.version_finder.find(placed, version, inline=True, deadline=deadline)
            if found is None:
                raise NoSuchVersion(key=key, VersionId=version)
            return found

        with suppress(NoSuchVersion):  # deleted meanwhile
            await self.update_without_replicating(bucket, key, find, change, deadline=deadline)
            return True
        return False

    async def start_replication_resync(self, bucket: str, *, deadline: float) -> ResyncProgress:
        """Starts replicating all versions that match the bucket's rules and are missing at their destinations."""
        await self.buckets.get(bucket, fresh=True, deadline=deadline)
        return await self.replication.start_resync(bucket, deadline=deadline)
