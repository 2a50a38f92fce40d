"""Queues the stored deletions that are in no outbox, and removes the records that are no longer needed.

A deletion is missing from the outboxes after a crash, an overflow, or an outage that outlasts its event.
"""

from __future__ import annotations

from node.base.errors import Shed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.replication_deletions import DELETED, DeletionStep, VersionDeletion
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentCorrupt
from node.services.jobs.job import JobHandle
from node.services.objects.store import ObjectStore
from node.services.replication.backlog import QueuedVersions, ReplicationBacklogCounter
from node.services.replication.deletion_sender import is_version_present, list_wanted_destinations
from node.services.replication.deletion_store import PREFIX, StoredDeletion
from node.services.replication.queue import ReplicationQueue

SWEEP_INTERVAL_S = 60.0
SWEEP_RUN_S = 20.0
SETTLE_S = 300.0  # after this, an interrupted upload or delete has ended one way or the other
KEEP_S = (
    3600.0  # after its delivery, a deletion still catches the upload of a sender that was frozen
)
MAX_QUEUED = 10_000  # for each bucket and destination, which leaves room for new versions
_PAGE = 50
_RECORDS_PER_S = 2000  # the pause between passes grows with their length


class DeletionSweep:
    """Runs on the leader node."""

    def __init__(
        self,
        objects: ObjectStore,
        queue: ReplicationQueue,
        lister: KeyLister,
        backlog: ReplicationBacklogCounter,
        job: JobHandle,
        *,
        has_targets: bool,
    ) -> None:
        self._objects = objects
        self._cluster = objects.cluster
        self._clock = objects.cluster.clock
        self._queue = queue
        self._lister = lister
        self._backlog = backlog
        self._job = job
        self._has_targets = has_targets
        self._next_pass_at = 0.0
        self._cursor = b""
        self._seen = 0
        self._queued: tuple[str, dict[str, QueuedVersions]] = "", {}  # of one bucket

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    def is_due(self) -> bool:
        is_active = self._has_targets and self._cluster.is_leader() and not self._job.paused
        return is_active and self._clock.monotonic() >= self._next_pass_at

    async def run_once(self) -> None:
        """Continues the pass for at most SWEEP_RUN_S."""
        until, self._queued = self._clock.monotonic() + SWEEP_RUN_S, ("", {})
        while self._clock.monotonic() < until:
            entries, cursor = await self._lister.list_entries(
                SYSTEM_BUCKET,
                prefix=PREFIX.encode(),
                after=self._cursor,
                limit=_PAGE,
                deadline=self._new_deadline(),
            )
            for entry in entries:
                async with self._job.step():
                    await self._review_record(entry.key.decode())
            self._cursor, self._seen = cursor or b"", self._seen + len(entries)
            if cursor is None:
                pause_s = SWEEP_INTERVAL_S + self._seen / _RECORDS_PER_S
                self._next_pass_at, self._seen = self._clock.monotonic() + pause_s, 0
                return

    async def _review_record(self, name: str) -> None:
        try:
            if stored := await self._queue.deletions.read(name, deadline=self._new_deadline()):
                await self._review(stored)
        except DocumentConflict, DocumentCorrupt, Shed:
            return  # the next pass tries again, and `holdfast status` reports a lost record

    async def _review(self, stored: StoredDeletion) -> None:
        deletions, deletion = self._queue.deletions, stored.deletion
        age_s = self._cluster.trusted_clock.measure_age_s(stored.written_s)
        steps = {name: copy.step for name, copy in deletion.copies.items()}
        if age_s > SETTLE_S and DeletionStep.SETTLING in steps.values():
            for name in (name for name, step in steps.items() if step is DeletionStep.SETTLING):
                deletion = deletion.with_copy(name, step=DeletionStep.REPEATING)
            stored = await deletions.write(
                deletion, expected=stored.revision, deadline=self._new_deadline()
            )
        waiting = {name for name, copy in deletion.copies.items() if copy.is_waiting}
        if waiting:
            waiting &= await list_wanted_destinations(self._objects, deletion)
        if not waiting:
            if age_s > KEEP_S:
                await deletions.remove_if_unchanged(stored, deadline=self._new_deadline())
        elif missing := await self._select_unqueued(deletion, waiting):
            if not await is_version_present(self._objects, deletion):
                await self._queue.add_deletion(stored, missing)
                for name in missing:
                    self._queued[1][name].versions.add(_identify(deletion))
            elif age_s > SETTLE_S:
                await deletions.remove_if_unchanged(stored, deadline=self._new_deadline())

    async def _select_unqueued(self, deletion: VersionDeletion, waiting: set[str]) -> list[str]:
        """Returns the destinations whose queue lacks the deletion, and has room for it."""
        if self._queued[0] != deletion.bucket:
            found = await self._backlog.count_queued(deletion.bucket, deadline=self._new_deadline())
            self._queued = deletion.bucket, found
        queues = {name: self._queued[1].setdefault(name, QueuedVersions()) for name in waiting}
        return [
            name
            for name, queue in sorted(queues.items())
            if _identify(deletion) not in queue.versions and len(queue.versions) < MAX_QUEUED
        ]


def _identify(deletion: VersionDeletion) -> int:
    """Returns the deletion's entry in `QueuedVersions.versions`."""
    return hash((deletion.key, deletion.replica_id + DELETED))
