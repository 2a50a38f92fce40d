"""Posts bucket event notifications to the configured webhooks."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping

from node.base.errors import Unavailable
from node.base.limits import MAX_EVENTS_CONCURRENCY
from node.base.model.notifications import NotificationEvent
from node.services.events.concurrency_limit import ConcurrencyLimit
from node.services.events.event_backlog import SizeClass
from node.services.events.event_delivery import DeliveryFailure

EVENTS_POST_S = 10.0  # response timeout

# Posts (URL, body, Authorization header or "") and returns the HTTP status. Raises Unavailable if there is no response.
Post = Callable[[str, bytes, str], Awaitable[int]]
_RETRYABLE = frozenset({408, 425, 429})  # 4xx statuses that are not about the event


class WebhookSender:
    """Posts events to webhook URLs. Implements `EventSender`."""

    def __init__(self, targets: Mapping[str, str], post: Post, tokens: Mapping[str, str]) -> None:
        """`targets` maps names to URLs. A token that does not begin with its scheme is a bearer token."""
        words = {name: token.split() for name, token in tokens.items()}
        self._authorizations = {
            name: " ".join(["Bearer", *its] if len(its) == 1 else its)
            for name, its in words.items()
        }
        self.targets = targets
        self._post = post
        self._limits: dict[str, ConcurrencyLimit] = defaultdict(
            lambda: ConcurrencyLimit(EVENTS_POST_S)
        )

    def has_room(
        self, target: str, size: SizeClass, running: Mapping[tuple[str, SizeClass], int]
    ) -> bool:
        """The busy webhooks divide MAX_EVENTS_CONCURRENCY, and none waits for the deliveries of another to end."""
        own = running.get((target, size), 0)
        return own < self._limits[target].value and own * len(running) < MAX_EVENTS_CONCURRENCY

    def list_problems(self) -> list[str]:
        return []

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        limit, now = self._limits[event.target], asyncio.get_running_loop().time
        begun_in, begun_at, has_failed = limit.begin_request(), now(), True
        try:
            failure = await self._post_event(event)
            has_failed = failure is not None and failure.affects_target
            return failure
        finally:
            limit.end_request(begun_in, now() - begun_at, has_failed=has_failed)

    async def _post_event(self, event: NotificationEvent) -> DeliveryFailure | None:
        def failure(text: str, *, affects_target: bool = True) -> DeliveryFailure:
            return DeliveryFailure(f"the webhook {event.target} {text}", affects_target)

        address = self.targets.get(event.target)
        if address is None:
            return failure("is not in HOLDFAST_WEBHOOKS of this node")
        authorization = self._authorizations.get(event.target, "")
        try:
            async with asyncio.timeout(EVENTS_POST_S):
                status = await self._post(address, event.body, authorization)
        except TimeoutError:
            return failure(f"did not respond within {EVENTS_POST_S:g} s")
        except Unavailable as error:
            return failure(str(error))
        if 200 <= status < 300:
            return None
        return failure(
            f"returned HTTP {status}",
            affects_target=not 400 <= status < 500 or status in _RETRYABLE,
        )

    async def mark_undeliverable(self, event: NotificationEvent) -> None:
        """Does nothing: `DeliveryJob` has logged the dropped event."""
