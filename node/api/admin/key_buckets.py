"""Looks up the buckets that bucket keys were created for."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from itertools import batched

from iam.bucket_grants import list_grants
from iam.model import User
from node.api.admin.services import RouteServices
from node.base.errors import NoSuchBucket, Unavailable
from node.base.model.buckets import BucketInfo
from node.base.model.names import is_valid_bucket_name

_CONCURRENT_READS = 32
_OVERVIEW_S = 3.0  # a leaked key must be found also while buckets cannot be read


async def read_buckets(
    services: RouteServices, names: Iterable[str], deadline: float
) -> dict[str, BucketInfo]:
    """Returns those of the buckets that exist."""

    async def read(name: str) -> BucketInfo | None:
        try:
            return await services.store.head_bucket(name, deadline=deadline)
        except NoSuchBucket:
            return None

    found: dict[str, BucketInfo] = {}
    for batch in batched(filter(is_valid_bucket_name, set(names)), _CONCURRENT_READS, strict=False):
        found |= {info.name: info for info in await asyncio.gather(*map(read, batch)) if info}
    return found


async def find_deleted_buckets(
    services: RouteServices, users: Iterable[User], deadline: float
) -> dict[str, tuple[str, ...]] | None:
    """Returns by user name the deleted buckets that it was given, or None if buckets cannot be read."""
    grants = {user.name: list_grants(user) for user in users}
    names = (grant.bucket for own in grants.values() for grant in own)
    deadline = min(deadline, services.clock.monotonic() + _OVERVIEW_S)
    try:
        buckets = await read_buckets(services, names, deadline)
    except Unavailable:
        return None
    created = {name: info.created_s for name, info in buckets.items()}
    return {
        user: tuple(
            sorted({each.bucket for each in own if not each.opens(created.get(each.bucket))})
        )
        for user, own in grants.items()
    }
