"""Enforces bucket quotas by refusing a write before its body is read.

A bucket's usage is read from the drives (node.services.buckets.usage) and cached for QUOTA_CACHE_S, plus the writes
that this node admitted since. Clients of one node can exceed the quota only by their writes in flight; writes through
other nodes can exceed it for QUOTA_CACHE_S. Usage is read again before a refusal, because the client may just have
freed space. If usage is unknown, nothing is refused: a quota limits cost and does not protect data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from weakref import WeakValueDictionary

import msgspec

from node.base.errors import CodedError, QuorumLost
from node.base.limits import BUCKET_CACHE_ENTRIES
from node.base.model.buckets import NO_QUOTA, BucketInfo, BucketUsage, Quota
from node.runtime.interfaces import Clock
from node.services.buckets.usage import UsageReader

QUOTA_CACHE_S = 2.0
QUOTA_SETTLE_S = 0.1  # time for drives to count recent deletes before usage is read again
QUOTA = "quota"  # the bucket's setting

_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Quota)


def get_quota(settings: Mapping[str, str]) -> Quota:
    return _decoder.decode(settings[QUOTA]) if QUOTA in settings else NO_QUOTA


def set_quota(settings: dict[str, str], quota: Quota) -> None:
    if quota == NO_QUOTA:
        settings.pop(QUOTA, None)
    else:
        settings[QUOTA] = _encoder.encode(quota).decode()


@dataclass(slots=True)
class _CachedUsage:
    until: float
    fetched_at: float
    usage: BucketUsage | None
    objects: int = 0  # admitted on this node since the read
    size_bytes: int = 0


class QuotaEnforcer:
    def __init__(self, usages: UsageReader, clock: Clock) -> None:
        self._usages = usages
        self._clock = clock
        self._known: dict[str, _CachedUsage] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def admit_write(
        self, info: BucketInfo, size_bytes: int, *, objects: int = 1, deadline: float
    ) -> None:
        """Admits an object of this size, or a part if `objects` is 0. Raises CodedError QuotaExceeded."""
        if QUOTA not in info.settings:
            return
        quota, began = get_quota(info.settings), self._clock.monotonic()
        cached = await self._get_cached_usage(info.name, deadline)
        if _quota_exceeded_error(info.name, quota, cached, size_bytes, objects) is not None:
            cached = await self._get_usage_newer_than(info.name, began, deadline)
            refusal = _quota_exceeded_error(info.name, quota, cached, size_bytes, objects)
            if refusal is not None:
                raise refusal
        cached.objects += objects
        cached.size_bytes += size_bytes

    async def _get_usage_newer_than(
        self, bucket: str, began: float, deadline: float
    ) -> _CachedUsage:
        """Returns usage that was read after `began`. Concurrent callers share one read."""
        async with self._locks.setdefault(bucket, asyncio.Lock()):
            cached = self._known.get(bucket)
            if cached is None or cached.fetched_at <= began:
                await self._clock.sleep(QUOTA_SETTLE_S)
                cached = await self._fetch_usage(bucket, deadline)
            return cached

    async def _get_cached_usage(self, bucket: str, deadline: float) -> _CachedUsage:
        now = self._clock.monotonic()
        cached = self._known.get(bucket)
        if cached is not None and now < cached.until:
            return cached
        if cached is not None:
            # Other requests use the old value during the refresh.
            cached.until = now + QUOTA_CACHE_S
        return await self._fetch_usage(bucket, deadline)

    async def _fetch_usage(self, bucket: str, deadline: float) -> _CachedUsage:
        fetched_at = self._clock.monotonic()
        try:
            usage = (await self._usages.read_bucket_usage([bucket], deadline=deadline))[bucket]
        except QuorumLost:
            usage = None
        if len(self._known) >= BUCKET_CACHE_ENTRIES:
            self._known.pop(next(iter(self._known)))
        until = self._clock.monotonic() + QUOTA_CACHE_S
        cached = self._known[bucket] = _CachedUsage(until, fetched_at, usage)
        return cached


def _quota_exceeded_error(
    bucket: str, quota: Quota, cached: _CachedUsage, size_bytes: int, objects: int
) -> CodedError | None:
    if cached.usage is None:
        return None
    used_bytes = cached.usage.size_bytes + cached.usage.older_bytes + cached.size_bytes
    used_objects = cached.usage.objects + cached.usage.older_versions + cached.objects
    if quota.size_bytes and used_bytes + size_bytes > quota.size_bytes:
        return CodedError(
            "QuotaExceeded",
            f"The bucket quota is {quota.size_bytes} bytes and {used_bytes} are used, so "
            f"{size_bytes} more do not fit.",
            BucketName=bucket,
        )
    if objects and quota.objects and used_objects >= quota.objects:
        return CodedError(
            "QuotaExceeded",
            f"The bucket has reached its quota of {quota.objects} objects.",
            BucketName=bucket,
        )
    return None
