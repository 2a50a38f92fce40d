"""Corrects a replication target after a sender was frozen and another node took over.

S3 has no fencing token, so the target accepts the old sender's request after newer ones. The sender therefore reads
the key again after each request, also after a failed one, and queues whatever it may have overwritten or hidden.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from node.base.errors import HoldfastError
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.notifications import NotificationEvent
from node.base.model.replication_changes import has_arrived_at, mark_for_resending, pending_changes
from node.base.model.versions import sort_key_of, version_id_or_null
from node.base.protocol.record import Record
from node.runtime.system.shielding import shield
from node.services.objects.store import ObjectStore

_RETRY_DELAYS_S = (0.0, 1.0, 5.0, 30.0)  # a node that has just resumed must first reconnect


@dataclass(slots=True)
class LateDeliveryCheck:
    """The checks of one delivery. `record` is the version as the sender read it."""

    objects: ObjectStore
    event: NotificationEvent
    record: Record
    is_queued_again: bool = False  # the data of this version

    @asynccontextmanager
    async def followed_by(self, check: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        try:
            yield
        finally:
            # In a task, because a node that is no longer the leader cancels its deliveries.
            checking = self.objects.cluster.spawn_task(self._check_with_retries(check))
        await shield(checking)

    async def _check_with_retries(self, check: Callable[[], Awaitable[None]]) -> None:
        for delay_s in _RETRY_DELAYS_S:
            await self.objects.cluster.clock.sleep(delay_s)
            with suppress(HoldfastError):
                await check()
                return

    async def check_data(self) -> None:
        """Servers other than Holdfast make the last upload current, so a version that came before it is sent again."""
        current = await self._find("")
        if (
            current is not None
            and sort_key_of(current) <= sort_key_of(self.record)
            and has_arrived_at(current, self.event.target)
        ):
            await self._queue(current, None)
            self.is_queued_again = sort_key_of(current) == sort_key_of(self.record)

    async def check_metadata(self, subresources: Collection[str]) -> None:
        now = await self._find(version_id_or_null(self.record))
        if now is not None and pending_changes(now).count != pending_changes(self.record).count:
            await self._queue(now, subresources)

    async def _queue(self, record: Record, subresources: Collection[str] | None) -> None:
        event, version = self.event, version_id_or_null(record)
        await self.objects.update_replication_metadata(
            event.bucket,
            event.key,
            version,
            lambda now: mark_for_resending(now, event.target, subresources),
            deadline=self._new_deadline(),
        )
        if (marked := await self._find(version)) is not None:
            await self.objects.replication.add_best_effort(event.bucket, event.key, marked)

    async def _find(self, version: str) -> Record | None:
        return await self.objects.find_version(
            self.event.bucket, self.event.key, version, deadline=self._new_deadline()
        )

    def _new_deadline(self) -> float:
        return self.objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
