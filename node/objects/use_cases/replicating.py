"""Versions, and what is said of them later, are queued for other endpoints."""

from __future__ import annotations

from dataclasses import dataclass, field

from node.buckets.outbox import Outbox
from node.errors import Unavailable
from node.model.notifications import Event
from node.model.replication import LATE, State, states
from node.model.replication_changes import changes_of
from node.model.versions import age_of, public_id
from node.protocol.record import Record
from node.quorum.sets import Cluster


@dataclass(frozen=True, slots=True)
class ReplicationQueue:
    """The record of a version says for whom it is; the outbox only says where to look first."""

    cluster: Cluster
    replication: Outbox
    not_enqueued: set[str] = field(
        default_factory=set
    )  # buckets with versions that the outbox refused

    async def replicate(self, bucket: str, key: str, record: Record, *, late: bool = False) -> None:
        """Lines a version up for the destinations that it waits for: durable when it returns. Unavailable.

        `late`: newer versions may be there already.
        """
        if State.PENDING not in states(record).values():
            return
        now_s, count = self.cluster.clock.now(), changes_of(record).count
        order = age_of(record) + (f"+{count:08}" if count else "")
        version = public_id(record) + (LATE if late else "")
        await self.replication.add(
            tuple(
                Event(destination, bucket, key, order, now_s, version)
                for destination, state in states(record).items()
                if state is State.PENDING
            )
        )

    async def enqueue(self, bucket: str, key: str, record: Record) -> None:
        """The same for a client, whose write is done: what the outbox refuses now is found later."""
        try:
            await self.replicate(bucket, key, record)
        except Unavailable:
            self.not_enqueued.add(bucket)
