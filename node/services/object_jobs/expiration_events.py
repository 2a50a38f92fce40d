"""Publishes the events of lifecycle deletions, at least once to webhooks and brokers.

No client retries a lifecycle deletion. In a bucket with a matching notification rule, a batch therefore stores an
intent before it deletes, and removes it when its events are queued. An intent that stays, after a power failure or
because the queue refused, is resolved by the leader node, and before the bucket's next deletions, which wait for it.
No batch begins while a queue that it needs is full, because its events could then be overtaken by later writes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Protocol
from xml.etree.ElementTree import tostring

import msgspec
from defusedxml.ElementTree import fromstring

from node.base.errors import HoldfastError, NoSuchBucket, Shed, Unavailable
from node.base.model.buckets import BucketInfo
from node.base.model.event_names import EXPIRED, EXPIRED_WITH_MARKER
from node.base.model.notifications import (
    LIFECYCLE_ORIGIN,
    NOTIFICATION,
    NotificationRule,
    parse_stored_rules,
)
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.versions import NULL_SORT_KEY, SHOWS_SOURCE_ID, SOURCE_ID, VERSIONING
from node.base.protocol.record import Record, RecordKind
from node.services.documents.store import DocumentStore
from node.services.object_jobs.expiration_intents import (
    Deletion,
    ExpirationIntent,
    IntentStore,
    PlannedDeletion,
    StoredIntent,
)
from node.services.object_jobs.expiration_outcomes import (
    assume_deletion,
    find_deletion,
    is_lifecycle_marker,
    predict_event,
)
from node.services.objects.store import ObjectStore
from node.services.objects.use_cases.deleting import ExpiringVersion

BATCH_DEADLINE_S = 30.0
# After this, no deletion of a batch can still arrive, so the versions show its outcome.
RESOLVE_AFTER_S = 2 * BATCH_DEADLINE_S
_EVENTS = (EXPIRED, EXPIRED_WITH_MARKER)


class EventsNotQueued(Unavailable):
    """A bucket's expirations must wait: for room in the queue of `target` or, if that is "", for an intent."""

    def __init__(self, cause: HoldfastError, target: str = "") -> None:
        super().__init__(f"expiration waits until its events can be queued: {cause}")
        self.target = target


class DueVersion(ExpiringVersion, Protocol):
    @property
    def record(self) -> Record:
        """The version as it was listed."""


Outcomes = Sequence[Record | HoldfastError]


@dataclass(slots=True)
class _Attempt:
    """Notes the record that the write condition accepted. Without one, the version was certainly not deleted."""

    key: str
    version: str
    due: DueVersion
    accepted: Record | None = None

    def is_still_due(self, record: Record, is_current: bool) -> bool:
        is_due = self.due.is_still_due(record, is_current)
        if is_due:
            self.accepted = record
        return is_due


class ExpirationEvents:
    """Runs the batches of lifecycle deletions, and publishes their events."""

    def __init__(self, objects: ObjectStore, documents: DocumentStore) -> None:
        self._objects = objects
        self._clock = objects.cluster.clock
        self._trusted = objects.cluster.trusted_clock
        self._intents = IntentStore(documents, objects.lister, self._clock)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + BATCH_DEADLINE_S

    def has_rule(self, info: BucketInfo, key: str) -> bool:
        """Returns whether a target wants expirations of the key."""
        return NOTIFICATION in info.settings and any(
            self._objects.has_notification_rule(info, key, event) for event in _EVENTS
        )

    def find_obstacle(self, target: str) -> EventsNotQueued | None:
        """Returns the reason to wait if the target's queue is full."""
        try:
            self._objects.outbox.require_room(target)
        except Shed as error:
            return EventsNotQueued(error, target)
        return None

    def _matches(self, rule: NotificationRule, event: str, key: str) -> bool:
        return rule.matches(event, key, as_minio=self._objects.webhook_format is not None)

    def _require_room(self, info: BucketInfo, due: Sequence[DueVersion]) -> None:
        if NOTIFICATION not in info.settings:
            return
        for rule in parse_stored_rules(info.settings[NOTIFICATION]):
            target = rule.choose_target(self._objects.event_targets)
            if (obstacle := self.find_obstacle(target)) and any(
                self._matches(rule, predict_event(info, one.version), one.key) for one in due
            ):
                raise obstacle

    def must_keep(self, info: BucketInfo, due: DueVersion) -> bool:
        """Returns whether the version is a new delete marker, which may be the only evidence for an intent."""
        if not is_lifecycle_marker(due.record) or not self.has_rule(info, due.key):
            return False
        age_ns = self._trusted.earliest_ns() - self._trusted.correct_ns(due.record.mtime_ns)
        return age_ns < 2 * RESOLVE_AFTER_S * 1e9

    async def expire_batch(
        self, info: BucketInfo, due: Sequence[DueVersion], count: Callable[[Outcomes], None]
    ) -> None:
        """Deletes the versions, passes the outcomes to `count`, and publishes the events. Raises EventsNotQueued."""
        objects, deadline = self._objects, self._new_deadline()
        self._require_room(info, due)
        try:
            stored = await self._store_intent(info, due)
        except HoldfastError as error:
            # Nothing tells when this ends, so it is retried like a delete.
            count([error] * len(due))
            return
        attempts = [_Attempt(one.key, one.version, one) for one in due]
        outcomes = await objects.expire_batch(info.name, attempts, deadline=deadline)
        count(outcomes)
        if stored is None and not objects.listeners.filters:
            return
        done, unknown = _sort_outcomes(attempts, outcomes)
        for one in done:
            objects.publish_to_listeners(info, one.key, one.event, one.record, LIFECYCLE_ORIGIN)
        if stored is not None:
            await self._finish(stored, done, unknown)

    async def _store_intent(
        self, info: BucketInfo, due: Sequence[DueVersion]
    ) -> StoredIntent | None:
        planned = tuple(
            PlannedDeletion(one.key, one.version, _strip(one.record))
            for one in due
            if self.has_rule(info, one.key)
        )
        if not planned:
            return None
        now_s = self._trusted.latest_s()
        intent = ExpirationIntent(self._strip_bucket(info, planned), now_s, planned)
        return await self._intents.create(intent, now_s + RESOLVE_AFTER_S)

    def _strip_bucket(self, info: BucketInfo, planned: Sequence[PlannedDeletion]) -> BucketInfo:
        """Keeps only the versioning and the rules for these keys, so that an intent is small."""
        text = info.settings[NOTIFICATION]
        document = fromstring(text)
        for element, rule in zip(list(document), parse_stored_rules(text), strict=True):
            if not any(self._matches(rule, event, one.key) for one in planned for event in _EVENTS):
                document.remove(element)
        settings = {NOTIFICATION: tostring(document, encoding="unicode")}
        if VERSIONING in info.settings:
            settings[VERSIONING] = info.settings[VERSIONING]
        return replace(info, settings=settings)

    async def _finish(
        self,
        stored: StoredIntent,
        done: Sequence[Deletion],
        unknown: Sequence[PlannedDeletion],
    ) -> None:
        """Queues the events, and reduces the intent to what is left. If that fails, all of it is resolved later."""
        intent = stored.intent
        refused, error = await self._queue(intent, done)
        rest = msgspec.structs.replace(intent, planned=tuple(unknown), done=refused)
        with suppress(HoldfastError):
            if unknown:
                await self._intents.replace(stored, rest, intent.time_s + RESOLVE_AFTER_S)
            elif refused:  # due immediately, which stops the bucket's other ranges too
                await self._intents.replace(stored, rest, 0.0)
            else:
                await self._intents.delete(stored)
        if error is not None:
            raise EventsNotQueued(error)

    async def _queue(
        self, intent: ExpirationIntent, done: Sequence[Deletion]
    ) -> tuple[tuple[Deletion, ...], HoldfastError | None]:
        """Returns the deletions whose events were not queued, and the first reason."""
        changes = {n: (one.key, one.event, one.record) for n, one in enumerate(done)}
        errors = await self._objects.queue_notifications(
            intent.bucket, changes, LIFECYCLE_ORIGIN, intent.time_s
        )
        return tuple(done[number] for number in errors), next(iter(errors.values()), None)

    async def resolve_bucket(self, bucket: str) -> None:
        """Queues the events that the bucket's earlier batches have left. Raises EventsNotQueued."""
        try:
            for _, name in await self._intents.list_due(bucket):
                await self._resolve(name)
        except HoldfastError as error:
            raise EventsNotQueued(error) from error

    async def resolve_all(self) -> dict[str, str]:
        """Resolves the intents of all buckets, even those without lifecycle rules now. Returns failures by bucket."""
        failures: dict[str, str] = {}
        for bucket, name in await self._intents.list_due():
            try:
                if bucket not in failures:
                    await self._resolve(name)
            except HoldfastError as error:
                failures[bucket] = f"{bucket}: {EventsNotQueued(error)}"
        return failures

    async def _resolve(self, name: str) -> None:
        """Listeners get nothing here: a late removal would make a mirror delete an object that was written since."""
        stored = await self._intents.read_if_due(name)
        if stored is None:
            return
        intent = stored.intent
        done = [*intent.done, *await self._find_deletions(intent)]
        refused, error = await self._queue(intent, done)
        if error is not None:
            # Otherwise each attempt would spend the queue's free space on the same first events.
            if intent.planned or len(refused) < len(done):
                rest = msgspec.structs.replace(intent, planned=(), done=refused)
                await self._intents.replace(stored, rest, 0.0)
            raise error
        await self._intents.delete(stored)

    async def _find_deletions(self, intent: ExpirationIntent) -> list[Deletion]:
        """Returns the planned deletions that have happened."""
        if not intent.planned:
            return []
        info = await self._read_bucket(intent.bucket)
        if info is None:
            return [assume_deletion(intent.bucket, one) for one in intent.planned]
        done = []
        for one in intent.planned:
            deadline = self._new_deadline()
            if found := await find_deletion(self._objects, info, one, deadline=deadline):
                done.append(Deletion(found.key, found.event, _strip(found.record)))
        return done

    async def _read_bucket(self, old: BucketInfo) -> BucketInfo | None:
        """Returns None if the bucket is gone, even if a later one has its name."""
        try:
            deadline = self._new_deadline()
            info = await self._objects.buckets.get(old.name, fresh=True, deadline=deadline)
        except NoSuchBucket:
            return None
        return info if info.created_s == old.created_s else None


def _sort_outcomes(
    attempts: Sequence[_Attempt], outcomes: Outcomes
) -> tuple[list[Deletion], list[PlannedDeletion]]:
    """Returns the deletions that happened, and those that may have.

    Even PreconditionFailed may come from the repetition of a delete that had succeeded.
    """
    done: list[Deletion] = []
    unknown: list[PlannedDeletion] = []
    for one, outcome in zip(attempts, outcomes, strict=True):
        if one.accepted is None or isinstance(outcome, ObjectLocked):
            continue
        if isinstance(outcome, HoldfastError):
            unknown.append(PlannedDeletion(one.key, one.version, _strip(one.accepted)))
        elif outcome.kind == RecordKind.MARKER and not one.version:
            done.append(Deletion(one.key, EXPIRED_WITH_MARKER, _strip(outcome)))
        else:  # not the tombstone, so that a duplicate from the intent has the same sequencer
            done.append(Deletion(one.key, EXPIRED, _strip(one.accepted)))
    return done, unknown


def _strip(record: Record) -> Record:
    """Keeps only what identifies and orders a version, so that an intent is small and has no metadata or data keys."""
    kept = (NULL_SORT_KEY, SOURCE_ID, SHOWS_SOURCE_ID)
    return Record(
        epoch=record.epoch,
        base=b"",
        kind=record.kind,
        mtime_ns=record.mtime_ns,
        bucket_generation=record.bucket_generation,
        version_id=record.version_id,
        system={name: record.system[name] for name in kept if name in record.system},
    )
