"""Queues new versions and metadata changes for replication to remote targets."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field

from node.base.errors import Unavailable
from node.base.model.notifications import NotificationEvent
from node.base.model.replication import LATE, ReplicationState, ResyncProgress, destination_states
from node.base.model.replication_changes import pending_changes
from node.base.model.replication_deletions import DELETED, VersionDeletion
from node.base.model.versions import (
    oldest_first_sort_key,
    sort_key_timestamp_us,
    version_id_or_null,
)
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import Cluster
from node.services.replication.deletion_store import (
    DeletionStore,
    StoredDeletion,
    deletion_document_name,
)
from node.services.replication.outbox import ReplicationOutbox
from node.services.replication.resync_progress import ResyncScanStore


@dataclass(frozen=True, slots=True)
class ReplicationQueue:
    """Queues versions for replication. A lost entry is harmless: the record lists its pending destinations."""

    cluster: Cluster
    outbox: ReplicationOutbox
    scans: ResyncScanStore
    deletions: DeletionStore
    buckets_to_rescan: set[str] = field(default_factory=set)  # buckets with a failed outbox write
    # The reasons of the failures that are not stored yet, by bucket and destination.
    new_failures: dict[tuple[str, str], Counter[str]] = field(default_factory=dict)

    async def add(self, bucket: str, key: str, record: Record, *, late: bool = False) -> None:
        """Durably queues a version, or raises Unavailable. `late` means that newer versions may have been sent."""
        if ReplicationState.PENDING not in destination_states(record).values():
            return
        now_s, count = self.cluster.trusted_clock.latest_s(), pending_changes(record).count
        order = oldest_first_sort_key(record) + (f"+{count:08}" if count else "")
        version = version_id_or_null(record) + (LATE if late else "")
        sizes = dict.fromkeys(pending_changes(record).behind, 0)  # these already have the data
        await self.outbox.add(
            tuple(
                NotificationEvent(
                    destination,
                    bucket,
                    key,
                    order,
                    now_s,
                    version,
                    sizes.get(destination, record.size),
                )
                for destination, state in destination_states(record).items()
                if state is ReplicationState.PENDING
            )
        )

    async def add_best_effort(self, bucket: str, key: str, record: Record) -> None:
        """Queues a version without failing the client's finished write. A later scan finds what was not queued."""
        try:
            await self.add(bucket, key, record)
        except Unavailable:
            self.buckets_to_rescan.add(bucket)

    async def prepare_deletion(
        self, deletion: VersionDeletion, *, deadline: float
    ) -> Callable[[], Awaitable[None]]:
        """Stores a deletion before it happens, or raises Unavailable. Returns a function that queues it afterwards."""
        stored = await self.deletions.write(deletion, expected=None, deadline=deadline)

        async def queue() -> None:
            with suppress(Unavailable):  # the sweep finds it
                await self.add_deletion(stored, deletion.copies)

        return queue

    async def add_deletion(self, stored: StoredDeletion, destinations: Collection[str]) -> None:
        """Durably queues a deletion behind the other events of its version, or raises Unavailable."""
        one, now_s = stored.deletion, self.cluster.trusted_clock.latest_s()
        position = f"{sort_key_timestamp_us(one.replica_id):016x}{one.replica_id[16:]}"
        order, version = f"{position}~{stored.revision:016x}", one.replica_id + DELETED
        await self.outbox.add(
            tuple(
                NotificationEvent(name, one.bucket, one.key, order, now_s, version)
                for name in destinations
            )
        )

    async def has_deletion(
        self, bucket: str, key: str, replica_id: str, *, deadline: float
    ) -> bool:
        name = deletion_document_name(bucket, key, replica_id)
        return await self.deletions.read(name, deadline=deadline) is not None

    def note_failure(self, bucket: str, destination: str, reason: str) -> None:
        """Counts a version that has become FAILED, so that the status shows it before the next scan."""
        self.new_failures.setdefault((bucket, destination), Counter())[reason] += 1

    async def start_resync(self, bucket: str, *, deadline: float) -> ResyncProgress:
        return await self.scans.start_scan(bucket, everything=True, deadline=deadline)
