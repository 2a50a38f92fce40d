"""Lists the local buckets whose settings name a remote bucket."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from node.base.model.buckets import MIGRATION, BucketInfo
from node.base.model.replication import REPLICATION, parse_stored_destinations
from node.services.buckets.registry import BucketRegistry

_BUCKET_PAGE = 1000


class RemoteUse(NamedTuple):
    """A local bucket that uses a bucket at `target`. The oldest sorts first."""

    created_s: float
    owner: str
    target: str


RemoteUses = dict[str, list[RemoteUse]]  # by the name of the remote bucket


async def iter_buckets(
    buckets: BucketRegistry, setting: str, get_deadline: Callable[[], float]
) -> AsyncIterator[BucketInfo]:
    after: str | None = ""
    while after is not None:
        page = await buckets.list_page(
            after, _BUCKET_PAGE, setting=setting, deadline=get_deadline()
        )
        for info in page.buckets:
            yield info
        after = page.next_after


async def list_remote_uses(
    buckets: BucketRegistry, get_deadline: Callable[[], float]
) -> RemoteUses:
    """Includes disabled rules, whose copies remain, and migrations, which serve what their source has."""
    uses: RemoteUses = {}
    for setting in (REPLICATION, MIGRATION):
        async for info in iter_buckets(buckets, setting, get_deadline):
            text = info.settings[setting]
            for name in parse_stored_destinations(text) if setting == REPLICATION else (text,):
                target, _, bucket = name.partition("/")
                uses.setdefault(bucket, []).append(RemoteUse(info.created_s, info.owner, target))
    return uses
