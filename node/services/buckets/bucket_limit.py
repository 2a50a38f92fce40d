"""Refuses new buckets above MAX_BUCKETS.

The drives' count is cached for COUNT_CACHE_S, plus the buckets that this process admitted since, so buckets created
through other nodes in that time can exceed the limit. It is read again before a refusal, because the client may just
have deleted a bucket. If it is unknown, nothing is refused: the limit bounds cost and does not protect data.

Counting one account's buckets takes a listing. That is needed only once all buckets together exceed an account's share.
"""

from __future__ import annotations

from node.base import limits
from node.base.errors import Unavailable
from node.base.protocol import bucket_labels
from node.runtime.guard.shares import Share
from node.runtime.interfaces import Clock
from node.services.buckets.bucket_listing import BucketLister

COUNT_CACHE_S = 2.0
COUNT_TIMEOUT_S = 1.0
ACCOUNT_COUNT_CACHE_S = 60.0


class BucketLimit:
    def __init__(self, lister: BucketLister, clock: Clock) -> None:
        self._lister = lister
        self._clock = clock
        self._count = 0
        self._expires_at = float("-inf")
        self._held: dict[str, int] = {}  # by account
        self._held_expires_at = float("-inf")

    async def admit_bucket(self, owner: str, share: Share | None, *, deadline: float) -> bool:
        """Returns whether there is room for another bucket, and counts it if so."""
        now = self._clock.monotonic()
        if now >= self._expires_at or not self._has_room(share):
            self._expires_at = now + COUNT_CACHE_S
            try:
                until = min(deadline, now + COUNT_TIMEOUT_S)
                self._count = await self._lister.count_indexed_buckets(deadline=until) or 0
            except Unavailable:
                self._count = 0
        if now >= self._held_expires_at:
            self._held, self._held_expires_at = {}, now + ACCOUNT_COUNT_CACHE_S
        if share is not None and share.account not in self._held and not self._has_room(share):
            self._held[share.account] = await self._count_account_buckets(owner, deadline)
        if not self._has_room(share):
            return False
        self._count += 1
        if share is not None and share.account in self._held:
            self._held[share.account] += 1
        return True

    def _has_room(self, share: Share | None) -> bool:
        if share is None:
            return self._count < limits.MAX_BUCKETS
        held = min(self._held.get(share.account, self._count), self._count)
        return share.has_room(limits.MAX_BUCKETS, used=self._count, held=held)

    async def _count_account_buckets(self, owner: str, deadline: float) -> int:
        label = bucket_labels.DEFAULT_ACCOUNT
        if self._lister.is_account(owner):
            label = bucket_labels.make_owner_label(owner)
        page = await self._lister.list_summaries(
            "", limits.MAX_BUCKETS, label=label, deadline=deadline
        )
        return len(page.buckets)
