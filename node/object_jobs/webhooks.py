"""Brings events of buckets to the webhooks that the operator has named."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from node.errors import Unavailable
from node.model.notifications import Event
from node.object_jobs.delivery import Failure

EVENTS_POST_S = 10.0  # for a webhook's answer

# (address, body) -> the status of the answer; Unavailable where there is none.
Post = Callable[[str, bytes], Awaitable[int]]
_RETRYABLE = frozenset({408, 425, 429})  # 4xx that say nothing about the event


class Webhooks:
    """node.object_jobs.delivery.EventSender."""

    def __init__(self, targets: Mapping[str, str], post: Post) -> None:
        """`targets`: name -> address."""
        self.targets = targets
        self._post = post

    async def deliver(self, event: Event) -> Failure | None:
        def failure(text: str, *, affects_target: bool = True) -> Failure:
            return Failure(f"the webhook {event.target} {text}", affects_target)

        address = self.targets.get(event.target)
        if address is None:
            return failure("is not in HOLDFAST_WEBHOOKS of this node")
        try:
            async with asyncio.timeout(EVENTS_POST_S):
                status = await self._post(address, event.message)
        except TimeoutError:
            return failure(f"did not answer within {EVENTS_POST_S:g} s")
        except Unavailable as error:
            return failure(str(error))
        if 200 <= status < 300:
            return None
        return failure(
            f"answered {status}", affects_target=not 400 <= status < 500 or status in _RETRYABLE
        )

    async def give_up(self, event: Event) -> None:
        """The log has said it."""
