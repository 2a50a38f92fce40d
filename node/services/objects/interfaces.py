"""What the object store needs from replication, which is built on top of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Protocol

from node.base.model.remote_buckets import RemoteClaim
from node.base.model.replication import ResyncProgress
from node.base.model.replication_deletions import VersionDeletion
from node.base.protocol.record import Record


class ReplicationRequests(Protocol):
    """Implemented by node.services.replication.queue."""

    @property
    def buckets_to_rescan(self) -> set[str]: ...

    @property
    def new_failures(self) -> dict[tuple[str, str], Counter[str]]: ...

    async def add(self, bucket: str, key: str, record: Record, *, late: bool = False) -> None: ...

    async def add_best_effort(self, bucket: str, key: str, record: Record) -> None: ...

    async def prepare_deletion(
        self, deletion: VersionDeletion, *, deadline: float
    ) -> Callable[[], Awaitable[None]]: ...

    async def has_deletion(
        self, bucket: str, key: str, replica_id: str, *, deadline: float
    ) -> bool: ...

    def note_failure(self, bucket: str, destination: str, reason: str) -> None: ...

    async def start_resync(self, bucket: str, *, deadline: float) -> ResyncProgress: ...


class RemoteClaims(Protocol):
    """Implemented by node.services.replication.claim_store."""

    async def export_page(
        self, after: str, limit: int, *, deadline: float
    ) -> tuple[list[RemoteClaim], str | None]: ...

    async def restore(self, claims: Iterable[RemoteClaim], *, deadline: float) -> None: ...


class RemoteOwners(Protocol):
    """Implemented by node.services.replication.remote_owners."""

    @property
    def claims(self) -> RemoteClaims: ...

    async def claim_destinations(
        self, owner: str, destinations: Collection[str], *, deadline: float
    ) -> None: ...
