"""Divides buckets into key ranges for the scheduler, and lists the versions of a range."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from node.base.errors import QuorumLost
from node.base.model.listings import ListedVersion, ListRequest
from node.base.protocol import drive_ops
from node.base.protocol.bucket_labels import make_setting_label
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.buckets.listing import decode_entry_record
from node.services.buckets.version_listing import to_listed_version
from node.services.objects.store import ObjectStore

RANGE_KEYS = 1000  # per erasure set
PAGE_KEYS = 250  # their records are decoded on the event loop
REQUEST_PAGES = 8  # after these, a handler returns the rest of its range
LIST_DEADLINE_S = 30.0  # per page
_BUCKET_PAGE = 1000


class BucketRange(msgspec.Struct, array_like=True, frozen=True):
    """The keys with `prefix` after `after`, or after `after_version` of that key, up to `until` ("": no limit)."""

    bucket: str
    prefix: str = ""
    after: str = ""
    after_version: str = ""
    until: str = ""

    def overlaps_prefix(self, prefix: str) -> bool:
        """Returns whether the range may hold a key with `prefix`. Code points sort as their UTF-8 bytes do."""
        return (
            (prefix.startswith(self.prefix) or self.prefix.startswith(prefix))
            and (self.after < prefix or self.after.startswith(prefix))
            and (not self.until or prefix <= self.until)
        )


async def list_buckets_with_setting(objects: ObjectStore, setting: str) -> list[str]:
    """Returns their names in order, from the drives' index."""
    names: list[str] = []
    after: str | None = ""
    while after is not None:
        page = await objects.buckets.lister.list_summaries(
            after,
            _BUCKET_PAGE,
            label=make_setting_label(setting),
            deadline=_new_deadline(objects.cluster),
        )
        names += [bucket.name for bucket in page.buckets]
        after = page.next_after
    return names


async def plan_bucket_range(cluster: Cluster, start: BucketRange) -> BucketRange:
    """Gives `start` an end, unless few keys follow. It reads only keys with the range's prefix.

    Each set has an even sample of the keys, so one drive of the largest is asked. A drive that missed writes
    only makes the ranges uneven.
    """
    scan = drive_ops.Scan(
        start.bucket, start.prefix.encode(), start.after.encode(), b"", RANGE_KEYS
    )
    # The sources of a move may still hold most keys.
    shares, sources = cluster.topology.shares, cluster.topology.sources
    asked = {max(shares, key=shares.__getitem__), min(sources, default=None)}
    views = [view for view in cluster.views if view.index in asked]
    pages = await asyncio.gather(*(_scan_one_drive(cluster, view, scan) for view in views))
    ends = [page.entries[-1].key.decode() for page in pages if page.more and page.entries]
    return msgspec.structs.replace(start, until=min(ends, default=""))


async def _scan_one_drive(
    cluster: Cluster, view: SetView, scan: drive_ops.Scan
) -> drive_ops.ListingPage:
    usable = cluster.online_slots(view) - cluster.rebuilding_slots(view)
    for member in cluster.members_by_preference(view):
        for slot in [slot for slot in member.slots if slot in usable][:1]:
            replies = await run_ops_on_slots(
                cluster, view, {slot: (scan,)}, deadline=_new_deadline(cluster)
            )
            if slot in replies and isinstance(page := replies[slot][0], drive_ops.ListingPage):
                return page
    raise QuorumLost(f"no drive of erasure set {view.index} responded")


async def list_range_page(
    objects: ObjectStore, keys: BucketRange, *, noncurrent: bool
) -> tuple[Sequence[ListedVersion], BucketRange | None]:
    """Returns a page of versions and delete markers, and the rest of the range, or None at its end.

    Among deleted keys, the page may be empty. Without `noncurrent`, only current versions are read.
    """
    deadline = _new_deadline(objects.cluster)
    if noncurrent:
        page = await objects.version_lister.list_page(
            keys.bucket,
            ListRequest(
                prefix=keys.prefix,
                after=keys.after,
                after_id=keys.after_version,
                limit=PAGE_KEYS,
                may_truncate=True,
            ),
            last_key=keys.until,
            deadline=deadline,
        )
        rest = msgspec.structs.replace(keys, after=page.next_key, after_version=page.next_version)
        return page.versions, rest if page.next_key else None
    entries, cursor = await objects.lister.list_entries(
        keys.bucket,
        prefix=keys.prefix.encode(),
        after=keys.after.encode(),
        limit=PAGE_KEYS,
        with_records=True,
        markers=True,
        deadline=deadline,
    )
    until = keys.until.encode()
    versions = [
        to_listed_version(entry.key, decode_entry_record(entry), latest=True)
        for entry in entries
        if not until or entry.key <= until
    ]
    if cursor is None or (until and cursor >= until):
        return versions, None
    return versions, msgspec.structs.replace(keys, after=cursor.decode(), after_version="")


def _new_deadline(cluster: Cluster) -> float:
    return cluster.clock.monotonic() + LIST_DEADLINE_S
