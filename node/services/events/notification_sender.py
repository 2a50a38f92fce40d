"""Passes each bucket notification to its webhook or broker, and decides how many are sent at once."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Protocol

from node.base.limits import MAX_EVENTS_CONCURRENCY
from node.base.model.notifications import NotificationEvent, describe_missing_target
from node.services.events.concurrency_limit import ConcurrencyLimit
from node.services.events.event_backlog import SizeClass
from node.services.events.event_delivery import DeliveryFailure

EVENTS_RESPONSE_S = 10.0  # for a target to acknowledge an event


class NotificationTarget(Protocol):
    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        """Returns None once the target has acknowledged the event."""
        ...


class NotificationSender:
    """Implements `EventSender`."""

    def __init__(self, targets: Mapping[str, NotificationTarget]) -> None:
        self.targets = targets
        self._limits: dict[str, ConcurrencyLimit] = defaultdict(
            lambda: ConcurrencyLimit(EVENTS_RESPONSE_S)
        )

    def has_room(
        self, target: str, size: SizeClass, running: Mapping[tuple[str, SizeClass], int]
    ) -> bool:
        """The busy targets divide MAX_EVENTS_CONCURRENCY, and none waits for the deliveries of another to end."""
        own = running.get((target, size), 0)
        return own < self._limits[target].value and own * len(running) < MAX_EVENTS_CONCURRENCY

    def list_problems(self) -> list[str]:
        return []

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        if (target := self.targets.get(event.target)) is None:
            text = f"{describe_missing_target(event.target)} of this node"
            return DeliveryFailure(text, affects_target=True)
        limit, now = self._limits[event.target], asyncio.get_running_loop().time
        begun_in, begun_at, has_failed = limit.begin_request(), now(), True
        try:
            failure = await target.deliver(event)
            has_failed = failure is not None and failure.affects_target
            return failure
        finally:
            limit.end_request(begun_in, now() - begun_at, has_failed=has_failed)

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        """Does nothing: `DeliveryJob` has logged the dropped event."""
