"""Compares the listings of two stores, a page at a time."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from node.services.standby.key_messages import ListBuckets, ListKeys, PrimaryData
from node.services.standby.version_state import combine_fingerprints


@dataclass(frozen=True, slots=True)
class DifferencePage:
    keys: list[str]  # that differ, or were changed during the comparison
    compared: int
    next_after: str | None  # None on the last page


async def find_differences(
    local: PrimaryData, primary: PrimaryData, bucket: str, after: str
) -> DifferencePage:
    ours, our_end = await list_whole_keys(local, bucket, after, with_stand_ins=True)
    theirs, their_end = await list_whole_keys(primary, bucket, after)
    keys, end = _merge_pages({*ours, *theirs}, our_end, their_end)
    return DifferencePage([key for key in keys if ours.get(key) != theirs.get(key)], len(keys), end)


async def list_bucket_names(
    local: PrimaryData, primary: PrimaryData, after: str
) -> tuple[list[str], str | None]:
    """Returns a page of the buckets that either store has, and the next `after` or None."""
    ours = await local.list_buckets(ListBuckets(after))
    theirs = await primary.list_buckets(ListBuckets(after))
    names = {each.name for each in (*ours.buckets, *theirs.buckets)}
    return _merge_pages(names, ours.next_after, theirs.next_after)


async def list_whole_keys(
    store: PrimaryData, bucket: str, after: str, *, with_stand_ins: bool = False
) -> tuple[dict[str, bytes], str | None]:
    """Returns the fingerprints of some keys and the next `after` or None. One key may take many requests."""
    request = ListKeys(bucket=bucket, after=after, with_stand_ins=with_stand_ins)
    found: dict[str, bytes] = {}
    while True:
        page = await store.list_keys(request)
        for key, fingerprint in page.keys:
            found[key] = combine_fingerprints(found.get(key, b""), fingerprint)
        if not page.next_key or not page.next_version:
            return found, page.next_key or None
        if whole := {key: one for key, one in found.items() if key < page.next_key}:
            return whole, max(whole)
        request = replace(request, after=page.next_key, after_version=page.next_version)


def _merge_pages(names: set[str], *ends: str | None) -> tuple[list[str], str | None]:
    """Returns the names that both pages cover, and where that ends."""
    end = min((each for each in ends if each is not None), default=None)
    return sorted(name for name in names if end is None or name <= end), end
