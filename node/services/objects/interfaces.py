"""What the object store needs from replication, which is built on top of it."""

from __future__ import annotations

from typing import Protocol

from node.base.model.replication import ResyncProgress
from node.base.protocol.record import Record


class ReplicationRequests(Protocol):
    """Implemented by node.services.replication.queue."""

    @property
    def buckets_to_rescan(self) -> set[str]: ...

    async def add(self, bucket: str, key: str, record: Record, *, late: bool = False) -> None: ...

    async def add_best_effort(self, bucket: str, key: str, record: Record) -> None: ...

    async def start_resync(self, bucket: str, *, deadline: float) -> ResyncProgress: ...
