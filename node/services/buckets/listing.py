"""Lists a bucket's keys by merging ordered scans from a read quorum of drives in every erasure set.

Every acknowledged write is on at least one of any R drives of its set, so a key's newest entry among them is
current if it is committed. An in-doubt entry is looked up as by a read. If too few drives respond, the listing
fails with 503 rather than return an incomplete page. The cursor is the last key, so it survives a node failure
between pages. Each set is asked for about its share of a page, and again if it falls short.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from functools import partial
from operator import itemgetter

import msgspec

from node.base.errors import PlacementChanged
from node.base.model.listings import FIRST_PAGE, ListedObject, ListRequest, ObjectListing
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.placement import (
    follows_placement,
    group_sources_first,
)
from node.services.buckets.paged_scan import MAX_ROUND_KEYS, PagedScan, PageTimer
from node.services.buckets.quorum_listing import (
    QuorumPageFetcher,
    ScanSender,
    divide_proofs,
    drop_surplus,
)
from node.services.buckets.set_listing import (
    GROUP,
    Name,
    PageEnd,
    SetListing,
    add_margin,
    find_earliest_end,
    merge_pages,
    plan_refills,
)
from node.services.buckets.set_listing import common_prefix as common_prefix

MAX_SKIPPED_ROWS = 4000  # per drive and scan; they take about as long as a full page
_FEW = 100  # smaller pages are requested from all drives, saving a round trip
_MAX_REFILLS = 4  # per round

Slots = Mapping[int, Collection[int]]  # by set index
_SetEntry = tuple[SetView, drive_ops.ListingEntry]  # an entry, and the set that listed it


class KeyLister:
    """Lists the keys of a bucket across all erasure sets, one page at a time."""

    def __init__(self, cluster: Cluster, lookup: QuorumLookup) -> None:
        self._cluster = cluster
        self._lookup = lookup

    async def list_page(
        self, bucket: str, request: ListRequest = FIRST_PAGE, *, deadline: float
    ) -> ObjectListing:
        """Returns a page of keys and common prefixes, in UTF-8 byte order.

        If time runs out among deleted keys, the page is truncated and may be empty.
        """
        after, limit, with_records = request.after, request.limit, request.with_records
        if limit <= 0:
            return ObjectListing(objects=(), common_prefixes=(), next_after=None)
        scan = self.open_scan(
            bucket,
            self.start_page_timer(deadline),
            prefix=request.prefix.encode(),
            delimiter=request.delimiter.encode(),
            after=after.encode(),
            with_records=with_records,
        )
        found: list[drive_ops.ListingEntry] = []
        marker: str | None = after
        while marker is not None and len(found) < limit:
            entries = await scan.read_round(limit + 1 - len(found), may_stop=marker > after)
            if entries is None:
                break
            found += entries
            last = found[:limit][-1].key.decode() if found else after
            if len(found) > limit or (len(found) == limit and scan.cursor is not None):
                marker = last
            else:
                marker = None if scan.cursor is None else _to_marker(scan.cursor, last)
        del found[limit:]
        return ObjectListing(
            objects=tuple(
                [_to_listed_object(entry, with_records) for entry in found if entry.kind != GROUP]
            ),
            common_prefixes=tuple([entry.key.decode() for entry in found if entry.kind == GROUP]),
            next_after=marker,
        )

    def start_page_timer(self, deadline: float) -> PageTimer:
        return PageTimer(self._cluster.clock, deadline)

    def open_scan(
        self,
        bucket: str,
        timer: PageTimer,
        *,
        prefix: bytes,
        delimiter: bytes = b"",
        after: bytes = b"",
        with_records: bool = False,
        markers: bool = False,
    ) -> PagedScan:
        """Returns a scan that calls `list_entries` until the page's time is up. Client listings must use it."""
        list_round = partial(
            self.list_entries,
            bucket,
            prefix=prefix,
            delimiter=delimiter,
            with_records=with_records,
            markers=markers,
        )
        return PagedScan(list_round, after, timer)

    @follows_placement
    async def list_entries(
        self,
        bucket: str,
        *,
        prefix: bytes,
        delimiter: bytes = b"",
        after: bytes,
        limit: int,
        with_records: bool = False,
        markers: bool = False,
        only: Slots | None = None,
        max_skipped: int | None = None,
        placed_by: tuple[str, str] | None = None,
        deadline: float,
    ) -> tuple[list[drive_ops.ListingEntry], bytes | None]:
        """Returns the live entries in order, and the cursor up to which they are complete (None: the end).

        This is one round of bounded work. Among deleted keys it returns few entries or none, so only the cursor
        shows whether more follow. `only` limits each set to the given slots. `markers` includes delete markers.
        `placed_by` is the (bucket, key) that all entries follow, so that only its sets are scanned.
        """
        timer, views = self.start_page_timer(deadline), self._cluster.views
        # Only with a layout do the drives refuse a node that has missed the start of a move.
        if placed_by is not None and self._cluster.topology.has_layout:
            owner = self._cluster.set_for_key(*placed_by)
            views = tuple(filter(None, (owner.previous_set_for_key(*placed_by), owner)))
        limit, max_skipped = min(limit, MAX_ROUND_KEYS), max_skipped or MAX_SKIPPED_ROWS
        scan = drive_ops.Scan(
            bucket, prefix, after, delimiter, limit, with_records, b"", max_skipped, b"", markers
        )
        groups = group_sources_first(views)
        views = tuple(view for group in groups for view in group)
        listings = [one for g in groups for one in await self._scan_sets(g, scan, only, timer)]
        page_end = find_earliest_end(listings)
        found: dict[Name, _SetEntry] = {}
        outranked: dict[Name, list[_SetEntry]] = {}
        proven = _collect_proven_prefixes(views, listings, scan)
        for view, one in zip(views, listings, strict=True):
            for name, entry in one.newest.items():
                if page_end is None or entry.key <= page_end.key or page_end.covers_entry(*name):
                    known = found.get(name)
                    if known is None:
                        found[name] = (view, entry)
                    elif entry.kind != GROUP:
                        lower, found[name] = sorted(((view, entry), known), key=_rank_among_sets)
                        outranked.setdefault(name, []).append(lower)
        live, early_end = await self._select_live_entries(found, outranked, proven, scan, timer)
        page_end = early_end or page_end
        if delimiter:
            live = list({entry.key: entry for entry in live if entry.key != after}.values())
        if page_end is None:
            return live, None
        if live and live[-1].kind == GROUP and page_end.key.startswith(live[-1].key):
            return live, live[-1].key  # the next round must not list this prefix again
        return live, page_end.next_page_cursor(prefix, delimiter)

    async def _select_live_entries(
        self,
        found: Mapping[Name, _SetEntry],
        outranked: Mapping[Name, Sequence[_SetEntry]],
        proven: Collection[bytes],
        scan: drive_ops.Scan,
        timer: PageTimer,
    ) -> tuple[list[drive_ops.ListingEntry], PageEnd | None]:
        """Returns the live entries in order, and where they end if checking all of them would take too long."""
        live: list[drive_ops.ListingEntry] = []
        wanted_kinds, names = _list_wanted_kinds(scan), list(found)
        # Bytes are merged faster than pairs, and only a common prefix can share its name with a key.
        names.sort(key=None if scan.delimiter else itemgetter(0))
        for position, name in enumerate(names):
            view, entry = found[name]
            if not (entry.key in proven if entry.kind == GROUP else entry.decided):
                # A common prefix may stand for the key of the same name, so the two stay together.
                if position and timer.is_over() and names[position - 1][0] != entry.key:
                    return live, PageEnd(*names[position - 1])
                if entry.kind != GROUP:
                    entry = await self._resolve_in_doubt_entry(
                        view, scan.bucket, entry, outranked.get(name, ()), timer.deadline
                    )
                else:  # one drive's entry is not enough: it may have missed the deletes
                    keys, cursor = await self.list_entries(
                        scan.bucket,
                        prefix=entry.key,
                        after=scan.after,
                        limit=2,
                        deadline=timer.deadline,
                    )
                    if not keys and cursor is not None:
                        return live, PageEnd(cursor)
                    if not keys:
                        continue
            if entry.kind in wanted_kinds:
                live.append(_roll_up_to_prefix(entry, scan) if scan.delimiter else entry)
        return live, None

    async def scan_system_bucket(
        self,
        prefix: str,
        deadline: Callable[[], float],
        *,
        limit: int = 1000,
        with_records: bool = False,
        markers: bool = False,
        placed_by: tuple[str, str] | None = None,
    ) -> AsyncIterator[drive_ops.ListingEntry]:
        """Yields every live entry under the prefix. `limit` and `deadline()` apply to each page."""
        cursor: bytes | None = b""
        while cursor is not None:
            entries, cursor = await self.list_entries(
                SYSTEM_BUCKET,
                prefix=prefix.encode(),
                after=cursor,
                limit=limit,
                with_records=with_records,
                markers=markers,
                placed_by=placed_by,
                deadline=deadline(),
            )
            for entry in entries:
                yield entry

    async def _resolve_in_doubt_entry(
        self,
        view: SetView,
        bucket: str,
        entry: drive_ops.ListingEntry,
        outranked: Sequence[_SetEntry],
        deadline: float,
    ) -> drive_ops.ListingEntry:
        """Returns the entry of the current version of a key whose newest write is in doubt.

        `outranked` has the key's entries in other sets. They show the previous set of a key that is moving. Its name
        does not: versions, uploads and parts are placed by their object's key, which a part's name does not contain.
        """
        key, former = bucket.encode() + b"\0" + entry.key, None
        if outranked and view.is_rebalancing:
            former, _ = max(outranked, key=_rank_among_sets)
        found = await self._lookup.find_in_current_or_previous_set(
            view, key, former, deadline=deadline
        )
        if view.is_rebalancing and not found.supersedes_previous_set:
            found = await self._find_in_later_sets(found, deadline)
        record = found.record
        if record is None:
            return drive_ops.ListingEntry(entry.key, RecordKind.TOMBSTONE)
        return drive_ops.ListingEntry(
            entry.key,
            record.kind,
            record.epoch,
            True,
            record.size,
            record.mtime_ns,
            record.etag,
            record.owner,
            found.encoded,
            record.checksums,
            records.storage_class_of(record),
        )

    async def _find_in_later_sets(self, left: LookupResult, deadline: float) -> LookupResult:
        """Finds a key that may have moved, and lost its previous copy, since the sets were scanned."""
        views = self._cluster.views
        if left.view.stamp and views[0].revision != left.view.revision:
            raise PlacementChanged("the layout has changed; try again")
        for view in views:
            if view.move_rank > left.view.move_rank:
                found = await self._lookup.find(view, left.key, deadline=deadline)
                if found.supersedes_previous_set:
                    return found
        return left

    async def _scan_sets(
        self, views: Sequence[SetView], scan: drive_ops.Scan, only: Slots | None, timer: PageTimer
    ) -> list[SetListing]:
        """Returns each set's listing. Together they cover `scan.limit` entries, unless that takes too much work."""
        listings = [SetListing() for _ in views]
        sizes = {
            position: min(scan.limit, add_margin(scan.limit * share, share))
            for position, share in enumerate(self._estimate_shares(views, scan))
        }
        for _ in range(1 + _MAX_REFILLS):
            await self._extend_listings(views, listings, sizes, scan, only, timer.deadline)
            sizes = plan_refills(listings, scan.limit, _list_wanted_kinds(scan))
            if not sizes or timer.is_over():
                break
        return listings

    def _estimate_shares(self, views: Sequence[SetView], scan: drive_ops.Scan) -> list[float]:
        """Returns the part of a page that each set probably has."""
        topology, even = self._cluster.topology, 1 / len(views)
        if len(views) == 1 or not topology.has_layout or topology.is_rebalancing:
            return [even] * len(views)
        least = even if scan.delimiter else 0.0  # even a small set may have every common prefix
        return [max(topology.shares.get(view.index, even), least) for view in views]

    async def _extend_listings(
        self,
        views: Sequence[SetView],
        listings: Sequence[SetListing],
        sizes: Mapping[int, int],
        scan: drive_ops.Scan,
        only: Slots | None,
        deadline: float,
    ) -> None:
        """Appends a page to each listing whose position is in `sizes`."""
        sender = ScanSender(self._cluster, max(scan.limit, *sizes.values()), deadline)
        fetchers = []
        for position, size in sizes.items():
            view = views[position]
            drives = frozenset(range(view.n) if only is None else only.get(view.index, ()))
            following = _build_following_scan(scan, view, listings[position], size)
            fetchers.append(QuorumPageFetcher(self._cluster, view, following, drives, sender))
        # All sets take each step together, so that their scans share messages.
        if sender.page_keys > _FEW:
            if scan.delimiter and len(views) > 1 and self._cluster.topology.has_layout:
                await divide_proofs(fetchers, set().union(*(one.proven for one in listings)))
            else:
                cuts = len(fetchers) > 1 and not scan.delimiter and not self._cluster.is_rebalancing
                await asyncio.gather(
                    *(each.fetch_page_from_one_drive(may_be_cut=cuts) for each in fetchers)
                )
                if cuts:
                    drop_surplus(fetchers, scan.limit, _list_wanted_kinds(scan))
        fetched = await asyncio.gather(*(each.fetch_until_quorum() for each in fetchers))
        disputed = {}
        for position, fetcher, pages in zip(sizes, fetchers, fetched, strict=True):
            merged = merge_pages(pages, fetcher.size)
            listings[position].extend(merged)
            if merged.needs_tombstones:
                disputed[position] = MAX_ROUND_KEYS
        if disputed:
            await self._extend_listings(views, listings, disputed, scan, only, deadline)


def _collect_proven_prefixes(
    views: Sequence[SetView], listings: Sequence[SetListing], scan: drive_ops.Scan
) -> set[bytes]:
    """Returns the common prefixes that need no further check.

    During a move, the key that proves a prefix may be deleted in its new set. The proof stands if the sets that it
    could move to, which show their tombstones, have nothing under that prefix.
    """
    if not scan.delimiter or not any(view.is_rebalancing for view in views):
        return set().union(*(one.proven for one in listings))
    touched = [
        {common_prefix(key, scan.prefix, scan.delimiter) for key, _ in one.newest}
        for one in listings
    ]
    proven: set[bytes] = set()
    for view, one in zip(views, listings, strict=True):
        left = one.proven - proven
        for other, listing, prefixes in zip(views, listings, touched, strict=True):
            if other.move_rank > view.move_rank if view.stamp else other is not view:
                end = listing.page_end
                left = {p for p in left - prefixes if end is None or p + b"\xff" <= end.key}
        proven |= left
    return proven


def _rank_among_sets(listed: _SetEntry) -> tuple[bool, bytes]:
    """Ranks the entries of one key in different sets. A tombstone from an earlier placement hides nothing elsewhere."""
    view, entry = listed
    is_deleted = entry.kind == RecordKind.TOMBSTONE
    is_outdated = is_deleted and entry.epoch < ep.min_epoch_after_relocation(view.revision)
    return not is_outdated, entry.epoch


def _build_following_scan(
    scan: drive_ops.Scan, view: SetView, listing: SetListing, size: int
) -> drive_ops.Scan:
    """Returns the scan that continues a set's listing.

    While keys move, a tombstone in one set overrides an object in another, and must not be hidden. The horizon covers
    a move that this node has not learned of yet.
    """
    end, shows_tombstones = listing.page_end, view.is_rebalancing or listing.needs_tombstones
    return msgspec.structs.replace(
        scan,
        after=scan.after if end is None else end.next_page_cursor(scan.prefix, scan.delimiter),
        limit=size,
        hide_below=b"" if shows_tombstones else view.horizon,
    )


def _list_wanted_kinds(scan: drive_ops.Scan) -> tuple[int, ...]:
    kinds = (int(RecordKind.OBJECT), GROUP)
    return (*kinds, int(RecordKind.MARKER)) if scan.markers else kinds


def _roll_up_to_prefix(
    entry: drive_ops.ListingEntry, scan: drive_ops.Scan
) -> drive_ops.ListingEntry:
    """Replaces a live key by its common prefix, if it has one. Drives may have listed it individually."""
    group = common_prefix(entry.key, scan.prefix, scan.delimiter)
    return entry if group is None else drive_ops.ListingEntry(group, GROUP)


def _to_marker(cursor: bytes, last_listed: str) -> str:
    """Returns the marker from which a client continues at `cursor`.

    XML cannot carry the NUL after a deleted key that equals its common prefix, so that key is skipped again.
    """
    marker = cursor.decode()
    return max(marker[:-2], last_listed) if marker.endswith("\0") else marker


def _to_listed_object(entry: drive_ops.ListingEntry, with_record: bool) -> ListedObject:
    return ListedObject(
        key=entry.key.decode(),
        size=entry.size,
        etag=entry.etag,
        mtime_ns=entry.mtime_ns,
        owner=entry.owner,
        checksums=entry.checksums,
        storage_class=entry.storage_class,
        record=records.decode(entry.record) if with_record else None,
    )


def decode_entry_record(entry: drive_ops.ListingEntry) -> records.Record:
    return records.decode(entry.record)
