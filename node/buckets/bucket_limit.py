"""Refuses new buckets above MAX_BUCKETS.

The drives' count is cached for COUNT_CACHE_S, plus the buckets that this process admitted since, so buckets created
through other nodes in that time can exceed the limit. It is read again before a refusal, because the client may just
have deleted a bucket. If it is unknown, nothing is refused: the limit bounds cost and does not protect data.
"""

from __future__ import annotations

from node import limits
from node.buckets.bucket_listing import BucketLister
from node.errors import Unavailable
from node.runtime.interfaces import Clock

COUNT_CACHE_S = 2.0
COUNT_TIMEOUT_S = 1.0


class BucketLimit:
    def __init__(self, lister: BucketLister, clock: Clock) -> None:
        self._lister = lister
        self._clock = clock
        self._count = 0
        self._expires_at = float("-inf")

    async def admit_bucket(self, *, deadline: float) -> bool:
        """Returns whether there is room for another bucket, and counts it if so."""
        now = self._clock.monotonic()
        if now >= self._expires_at or self._count >= limits.MAX_BUCKETS:
            self._expires_at = now + COUNT_CACHE_S
            try:
                until = min(deadline, now + COUNT_TIMEOUT_S)
                self._count = await self._lister.count_indexed_buckets(deadline=until) or 0
            except Unavailable:
                self._count = 0
        if self._count >= limits.MAX_BUCKETS:
            return False
        self._count += 1
        return True
