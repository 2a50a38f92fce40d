"""Posts bucket event notifications to the configured webhooks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from node.errors import Unavailable
from node.model.notifications import NotificationEvent
from node.object_jobs.event_delivery import DeliveryFailure

EVENTS_POST_S = 10.0  # response timeout

# Posts (URL, body) and returns the HTTP status. Raises Unavailable if there is no response.
Post = Callable[[str, bytes], Awaitable[int]]
_RETRYABLE = frozenset({408, 425, 429})  # 4xx statuses that are not about the event


class WebhookSender:
    """Posts events to webhook URLs. Implements `EventSender`."""

    def __init__(self, targets: Mapping[str, str], post: Post) -> None:
        """`targets` maps names to URLs."""
        self.targets = targets
        self._post = post

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        def failure(text: str, *, affects_target: bool = True) -> DeliveryFailure:
            return DeliveryFailure(f"the webhook {event.target} {text}", affects_target)

        address = self.targets.get(event.target)
        if address is None:
            return failure("is not in HOLDFAST_WEBHOOKS of this node")
        try:
            async with asyncio.timeout(EVENTS_POST_S):
                status = await self._post(address, event.webhook_body)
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
