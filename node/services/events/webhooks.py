"""Posts bucket event notifications to a webhook."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.base.errors import Unavailable
from node.base.model.notifications import NotificationEvent
from node.services.events.event_delivery import DeliveryFailure
from node.services.events.notification_sender import EVENTS_RESPONSE_S

# Posts (URL, body, Authorization header or "") and returns the HTTP status. Raises Unavailable if there is no response.
Post = Callable[[str, bytes, str], Awaitable[int]]
_RETRYABLE = frozenset({408, 425, 429})  # 4xx statuses that are not about the event


class Webhook:
    """Implements `NotificationTarget`. A token that does not begin with its scheme is a bearer token."""

    def __init__(self, url: str, post: Post, token: str = "") -> None:
        self._url = url
        self._post = post
        words = token.split()
        self._authorization = " ".join(["Bearer", *words] if len(words) == 1 else words)

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        def failure(text: str, *, affects_target: bool = True) -> DeliveryFailure:
            return DeliveryFailure(f"the webhook {event.target} {text}", affects_target)

        try:
            async with asyncio.timeout(EVENTS_RESPONSE_S):
                status = await self._post(self._url, event.body, self._authorization)
        except TimeoutError:
            return failure(f"did not respond within {EVENTS_RESPONSE_S:g} s")
        except Unavailable as error:
            return failure(str(error))
        if 200 <= status < 300:
            return None
        return failure(
            f"returned HTTP {status}",
            affects_target=not 400 <= status < 500 or status in _RETRYABLE,
        )
