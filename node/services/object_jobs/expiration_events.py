"""Publishes the events of lifecycle deletions, at least once to webhooks.

No client retries a lifecycle deletion. In a bucket with a matching notification rule, a batch therefore stores an
intent before it deletes, and removes it when its events are queued. An intent that stays, after a power failure or
because the queue refused, is resolved by the leader node, and before the bucket's next deletions, which wait for it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

import msgspec

from node.base.errors import HoldfastError, NoSuchBucket, Unavailable
from node.base.model.buckets import BucketInfo
from node.base.model.event_names import EXPIRED, EXPIRED_WITH_MARKER
from node.base.model.notifications import LIFECYCLE_ORIGIN, NOTIFICATION
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.versions import NULL_SORT_KEY, SHOWS_SOURCE_ID, SOURCE_ID
from node.base.protocol.record import Record, RecordKind
from node.services.documents.store import DocumentStore
from node.services.object_jobs.expiration_intents import (
    Deletion,
    ExpirationIntent,
    IntentStore,
    PlannedDeletion,
    StoredIntent,
)
from node.services.object_jobs.expiration_outcomes import find_deletion, is_lifecycle_marker
from node.services.objects.store import ObjectStore
from node.services.objects.use_cases.deleting import ExpiringVersion

BATCH_DEADLINE_S = 30.0
# After this, no deletion of a batch can still arrive, so the versions show its outcome.
RESOLVE_AFTER_S = 2 * BATCH_DEADLINE_S


class EventsNotQueued(Unavailable):
    """A bucket's expirations must wait, because their events cannot be stored."""

    def __init__(self, cause: HoldfastError) -> None:
        super().__init__(f"expiration waits until its events can be queued: {cause}")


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
        """Returns whether a webhook wants expirations of the key."""
        return NOTIFICATION in info.settings and any(
            self._objects.has_notification_rule(info, key, event)
            for event in (EXPIRED, EXPIRED_WITH_MARKER)
        )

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
        stored = await self._store_intent(info, due)
        attempts = [_Attempt(one.key, one.version, one) for one in due]
        outcomes = await objects.expire_batch(info.name, attempts, deadline=deadline)
        count(outcomes)
        if stored is None and not objects.listeners.filters:
            return
        done, unknown = _sort_outcomes(attempts, outcomes)
        for one in done:
            objects.publish_to_listeners(info, one.key, one.event, one.record, LIFECYCLE_ORIGIN)
        if stored is not None:
            await self._finish(info, stored, done, unknown)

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
        intent = ExpirationIntent(info.name, info.created_s, now_s, planned)
        try:
            return await self._intents.create(intent, now_s + RESOLVE_AFTER_S)
        except HoldfastError as error:
            raise EventsNotQueued(error) from error

    async def _finish(
        self,
        info: BucketInfo,
        stored: StoredIntent,
        done: Sequence[Deletion],
        unknown: Sequence[PlannedDeletion],
    ) -> None:
        """Queues the events, and reduces the intent to what is left. If that fails, all of it is resolved later."""
        intent = stored.intent
        refused, error = await self._queue(info, done, intent.time_s)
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
        self, info: BucketInfo, done: Sequence[Deletion], time_s: float
    ) -> tuple[tuple[Deletion, ...], HoldfastError | None]:
        """Returns the deletions whose events were not queued, and the first reason."""
        changes = {n: (one.key, one.event, one.record) for n, one in enumerate(done)}
        errors = await self._objects.queue_notifications(info, changes, LIFECYCLE_ORIGIN, time_s)
        return tuple(done[number] for number in errors), next(iter(errors.values()), None)

    async def resolve_bucket(self, bucket: str) -> None:
        """Queues the events that the bucket's earlier batches have left. Raises EventsNotQueued."""
        try:
            for _, name in await self._intents.list_due(bucket):
                await self._resolve(name)
        except HoldfastError as error:
            raise EventsNotQueued(error) from error

    async def resolve_all(self) -> str:
        """Resolves the intents of all buckets, even those without lifecycle rules now. Returns the first failure."""
        failures: dict[str, str] = {}
        for bucket, name in await self._intents.list_due():
            try:
                if bucket not in failures:
                    await self._resolve(name)
            except HoldfastError as error:
                failures[bucket] = f"{bucket}: {EventsNotQueued(error)}"
        return next(iter(failures.values()), "")

    async def _resolve(self, name: str) -> None:
        """Listeners get nothing here: a late removal would make a mirror delete an object that was written since."""
        stored = await self._intents.read_if_due(name)
        if stored is None:
            return
        intent = stored.intent
        info = await self._read_bucket(intent)
        if info is not None:
            done = list(intent.done)
            for one in intent.planned:
                deadline = self._new_deadline()
                if found := await find_deletion(self._objects, info, one, deadline=deadline):
                    done.append(Deletion(found.key, found.event, _strip(found.record)))
            refused, error = await self._queue(info, done, intent.time_s)
            if error is not None:
                # Otherwise each attempt would spend the queue's free space on the same first events.
                if intent.planned or len(refused) < len(done):
                    rest = msgspec.structs.replace(intent, planned=(), done=refused)
                    await self._intents.replace(stored, rest, 0.0)
                raise error
        await self._intents.delete(stored)

    async def _read_bucket(self, intent: ExpirationIntent) -> BucketInfo | None:
        """Returns None if the bucket or its notification configuration is gone, so that no webhook wants the events."""
        try:
            deadline = self._new_deadline()
            info = await self._objects.buckets.get(intent.bucket, fresh=True, deadline=deadline)
        except NoSuchBucket:
            return None
        is_wanted = info.created_s == intent.bucket_created_s and NOTIFICATION in info.settings
        return info if is_wanted else None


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
