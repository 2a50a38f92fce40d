"""Merges the listing pages of an erasure set's drives, and decides how much to request from each set.

Drives hide committed deletes. A key that every drive of a read quorum hides or lacks has no acknowledged version, and
one that all of them list is judged by its newest entry. A key that only some list is disputed, because another drive
may hide a newer delete. A few such keys are looked up; more are scanned again with their tombstones.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import AnyStr

import msgspec

from node.base.protocol.drive_ops import ListingEntry, ListingPage
from node.services.buckets.paged_scan import MAX_ROUND_KEYS

GROUP = 0  # entry kind of a common prefix (a "group")
_FEW_DISPUTED = 16

Name = tuple[bytes, bool]  # (name, is a group): a key may equal its group's name


@dataclass(frozen=True, slots=True)
class PageEnd:
    """Where a listing page ends: at `key`, which is a common prefix if `group` is set."""

    key: bytes
    group: bool = False

    @property
    def sort_position(self) -> tuple[bytes, int]:
        """The sort position. A common prefix sorts after all of its keys, where its scan resumes."""
        return (self.key + b"\xff", 0) if self.group else (self.key, 1)  # keys are UTF-8

    def covers_entry(self, key: bytes, group: bool) -> bool:
        """Returns whether a key, or the start of a common prefix (`group`), is at or before the page's end."""
        return key <= self.key or (self.group and not group and key.startswith(self.key))

    def next_page_cursor(self, prefix: bytes, delimiter: bytes) -> bytes:
        """Returns where the scan resumes. A key that equals its common prefix must not skip the whole prefix."""
        if not self.group and common_prefix(self.key, prefix, delimiter) == self.key:
            return self.key + b"\0"  # sorts before the next key: keys contain no NUL
        return self.key


@dataclass(slots=True)
class SetListing:
    """The merged listing entries of one erasure set, complete up to `page_end` (None: to the end)."""

    newest: dict[Name, ListingEntry] = field(default_factory=dict)
    page_end: PageEnd | None = None
    proven: set[bytes] = field(default_factory=set)  # prefixes that all drives show as non-empty
    can_refill: bool = False  # it ends at the requested size, not at a limit of work or bytes
    needs_tombstones: bool = False  # the drives disagree about many keys

    def extend(self, following: SetListing) -> None:
        self.newest |= following.newest
        self.proven |= following.proven
        self.page_end, self.can_refill = following.page_end, following.can_refill
        self.needs_tombstones |= following.needs_tombstones


def merge_pages(pages: Sequence[ListingPage], limit: int) -> SetListing:
    """Returns each key's newest entry, up to the point that every truncated page covers.

    `pages` has the distinct pages of R drives. A common prefix is proven non-empty if every page reports the same
    write as its first live object: an epoch identifies one write of one key, and it is current if R drives hold it
    as newest.
    """
    ends = [(end, page) for page in pages if (end := _find_page_end(page)) is not None]
    merged = SetListing()
    if ends:
        merged.page_end, shortest = min(ends, key=lambda pair: pair[0].sort_position)
        merged.can_refill = not shortest.end and len(shortest.entries) >= limit
    if len(pages) == 1:
        merged.newest = {(entry.key, entry.kind == GROUP): entry for entry in pages[0].entries}
        merged.proven = {e.key for e in pages[0].entries if e.kind == GROUP and e.epoch}
        return merged
    newest, page_end = merged.newest, merged.page_end
    prefix_epochs: dict[bytes, list[bytes]] = {}
    for page in pages:
        for entry in page.entries:
            name = (entry.key, entry.kind == GROUP)
            if page_end is not None and not page_end.covers_entry(*name):
                continue
            if entry.kind == GROUP:
                prefix_epochs.setdefault(entry.key, []).append(entry.epoch)
            known = newest.get(name)
            if known is None or (entry.epoch, entry.decided) > (known.epoch, known.decided):
                newest[name] = entry
    merged.proven = {
        key
        for key, epochs in prefix_epochs.items()
        if epochs[0] and len(epochs) == len(pages) and len(set(epochs)) == 1
    }
    _handle_disputed_keys(merged, [page for page in pages if page.hidden])
    return merged


def _find_page_end(page: ListingPage) -> PageEnd | None:
    if not page.more:
        return None
    ends = [PageEnd(last.key, last.kind == GROUP) for last in page.entries[-1:]]
    if page.end:  # it may lie within the last common prefix
        ends.append(PageEnd(page.end))
    return max(ends, key=lambda end: end.sort_position)


def _handle_disputed_keys(merged: SetListing, hiding_pages: Sequence[ListingPage]) -> None:
    """Marks the disputed keys as in doubt, or ends the listing before the first one.

    That end is not a valid key. The caller must continue from it with tombstones.
    """
    if not hiding_pages:
        return
    listed = Counter(e.key for page in hiding_pages for e in page.entries if e.kind != GROUP)
    disputed = [
        key for key, group in merged.newest if not group and listed[key] < len(hiding_pages)
    ]
    # A page that ends with a disputed key is probably from a drive that missed many deletes.
    ends_in_dispute = merged.page_end is not None and merged.page_end.key in disputed
    if len(disputed) <= _FEW_DISPUTED and not ends_in_dispute:
        for key in disputed:
            entry = merged.newest[key, False]
            merged.newest[key, False] = msgspec.structs.replace(entry, decided=False)
        return
    first = min(disputed)
    merged.newest = {name: entry for name, entry in merged.newest.items() if name[0] < first}
    merged.page_end = PageEnd(first[:-1] + bytes((first[-1] - 1,)) + b"\xff")
    merged.needs_tombstones = True


def find_earliest_end(listings: Iterable[SetListing]) -> PageEnd | None:
    ends = [listing.page_end for listing in listings if listing.page_end is not None]
    return min(ends, key=lambda end: end.sort_position, default=None)


def add_margin(expected_keys: float, share: float = 0.0) -> int:
    """Returns a page size that a set's random share of the keys exceeds less than once in a hundred times."""
    deviation = math.sqrt(expected_keys * max(1 - share, 0))
    return min(math.ceil(expected_keys + 2.5 * deviation) + 1, MAX_ROUND_KEYS)


def plan_refills(
    listings: Sequence[SetListing], limit: int, wanted_kinds: Collection[int]
) -> dict[int, int]:
    """Returns a page size for each listing, by position, that ends before the first `limit` entries of all.

    The size follows from the set's share so far, because keys need not be spread evenly: the parts of an upload and
    the versions of a key are in one set, and a common prefix may be in all of them.
    """
    if not any(listing.can_refill for listing in listings):
        return {}
    keys = sorted(  # unlike a set, a dict keeps the sorted runs, which only need merging
        {e.key: 0 for one in listings for e in one.newest.values() if e.kind in wanted_kinds}
    )
    final_end = find_earliest_end(listing for listing in listings if not listing.can_refill)
    sizes = {}
    for position, listing in enumerate(listings):
        end = listing.page_end
        if end is None or (final_end is not None and final_end.sort_position <= end.sort_position):
            continue
        covered = bisect_left(keys, end.key + b"\0")
        if covered >= limit:
            continue
        share = len(listing.newest) / max(covered, 0.25)
        expected_keys = MAX_ROUND_KEYS if listing.needs_tombstones else (limit - covered) * share
        sizes[position] = add_margin(expected_keys)
    return sizes


def common_prefix[AnyStr: (bytes, str)](
    key: AnyStr, prefix: AnyStr, delimiter: AnyStr
) -> AnyStr | None:
    """Returns the common prefix that a listing shows in place of the key, if any."""
    cut = key.find(delimiter, len(prefix)) if delimiter else -1
    return key[: cut + len(delimiter)] if cut >= 0 else None
