"""Lists a bucket's keys by merging ordered scans from a read quorum of drives in every erasure set.

Every acknowledged write is on at least one of any R drives of its set, so a key's newest entry among them is
current if it is committed. An in-doubt entry is looked up as by a read. If too few drives respond, the listing
fails with 503 rather than return an incomplete page. The cursor is the last key, so it survives a node failure
between pages.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import AnyStr

from node.buckets.paged_scan import MAX_ROUND_KEYS, PagedScan, PageTimer
from node.buckets.quorum_listing import QuorumPageFetcher
from node.errors import QuorumLost
from node.model.listings import ListedObject, ObjectListing
from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.record import RecordKind
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster, SetView
from node.quorum.lookup import QuorumLookup

_GROUP = 0  # entry kind of a common prefix (a "group")
_FEW = 100  # smaller pages are requested from all drives, saving a round


Slots = Mapping[int, Collection[int]]  # by set index
_Name = tuple[bytes, bool]  # (name, is a group): a key may equal its group's name


@dataclass(frozen=True, slots=True)
class _PageEnd:
    """Where a listing page ends: at `key`, which is a common prefix if `group` is set."""

    key: bytes
    group: bool

    @property
    def sort_position(self) -> tuple[bytes, int]:
        """The sort position. A common prefix sorts after all of its keys, where its scan resumes."""
        return (_prefix_upper_bound(self.key), 0) if self.group else (self.key, 1)

    def covers_entry(self, key: bytes, group: bool) -> bool:
        """Returns whether a key, or the start of a common prefix (`group`), is at or before the page's end."""
        if group:
            return key <= self.key
        return (key, 1) <= self.sort_position

    def next_page_cursor(self, prefix: bytes, delimiter: bytes) -> bytes:
        """Returns where the scan resumes. A key that equals its common prefix must not skip the whole prefix."""
        if not self.group and common_prefix(self.key, prefix, delimiter) == self.key:
            return self.key + b"\0"  # sorts before the next key: keys contain no NUL
        return self.key


@dataclass(slots=True)
class _SetListing:
    """The merged listing entries of one erasure set, complete up to `page_end` (None: to the end)."""

    newest: dict[_Name, drive_ops.ListingEntry]
    page_end: _PageEnd | None
    proven: set[bytes]  # common prefixes that all responses show as non-empty


class KeyLister:
    """Lists the keys of a bucket across all erasure sets, one page at a time."""

    def __init__(self, cluster: Cluster, lookup: QuorumLookup) -> None:
        self._cluster = cluster
        self._lookup = lookup

    async def list_page(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> ObjectListing:
        """Returns up to `limit` keys and common prefixes after `after`, in UTF-8 byte order.

        If time runs out among deleted keys, the page is truncated and may be empty.
        """
        if limit <= 0:
            return ObjectListing(objects=(), common_prefixes=(), next_after=None)
        scan = self.open_scan(
            bucket,
            self.start_page_timer(deadline),
            prefix=prefix.encode(),
            delimiter=delimiter.encode(),
            after=after.encode(),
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
            objects=tuple([_to_listed_object(entry) for entry in found if entry.kind != _GROUP]),
            common_prefixes=tuple([entry.key.decode() for entry in found if entry.kind == _GROUP]),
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
        deadline: float,
    ) -> tuple[list[drive_ops.ListingEntry], bytes | None]:
        """Returns the live entries in order, and the cursor up to which they are complete (None: the end).

        This is one round of bounded work. Among deleted keys it returns few entries or none, so only the cursor
        shows whether more follow. `only` limits each set to the given slots. `markers` includes delete markers.
        """
        scan = drive_ops.Scan(
            bucket, prefix, after, delimiter, min(limit, MAX_ROUND_KEYS), with_records
        )
        scanned = await asyncio.gather(
            *(self._scan_set(view, scan, only, deadline) for view in self._cluster.views)
        )
        page_end = _earliest_page_end(s.page_end for s in scanned if s.page_end is not None)
        found: dict[_Name, tuple[SetView, drive_ops.ListingEntry]] = {}
        proven: set[bytes] = set()
        for view, one in zip(self._cluster.views, scanned, strict=True):
            if not self._cluster.is_rebalancing:  # else a key may be deleted in its new set
                proven |= one.proven
            all_in_reach = one.page_end is page_end
            for name, entry in one.newest.items():
                if all_in_reach or page_end is None or page_end.covers_entry(*name):
                    known = found.get(name)
                    if known is None or _rank_among_sets(view, entry) > _rank_among_sets(*known):
                        found[name] = (view, entry)
        live: list[drive_ops.ListingEntry] = []
        for name in sorted(found):
            key, (view, entry) = name[0], found[name]
            if entry.kind == _GROUP:
                # One drive's entry is not enough: it may have missed the deletes.
                if key in proven or await self._has_key_with_prefix(bucket, key, None, deadline):
                    live.append(entry)
                continue
            if not entry.decided:
                entry = await self._resolve_in_doubt_entry(view, bucket, entry, deadline)
            if entry.kind == RecordKind.OBJECT or (markers and entry.kind == RecordKind.MARKER):
                live.append(_roll_up_to_prefix(entry, prefix, delimiter) if delimiter else entry)
        if delimiter:
            live = list({entry.key: entry for entry in live if entry.key != after}.values())
        if page_end is None:
            return live, None
        if live and live[-1].kind == _GROUP and page_end.key.startswith(live[-1].key):
            return live, live[-1].key  # the next round must not list this prefix again
        return live, page_end.next_page_cursor(prefix, delimiter)

    async def scan_system_bucket(
        self,
        prefix: str,
        deadline: Callable[[], float],
        *,
        limit: int = 1000,
        with_records: bool = False,
        markers: bool = False,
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
                deadline=deadline(),
            )
            for entry in entries:
                yield entry

    async def _resolve_in_doubt_entry(
        self, view: SetView, bucket: str, entry: drive_ops.ListingEntry, deadline: float
    ) -> drive_ops.ListingEntry:
        """Returns the entry of the current version of a key whose newest write is in doubt."""
        key = bucket.encode() + b"\0" + entry.key
        former = view.previous_set_for_key(bucket, entry.key.decode())
        found = await self._lookup.find_in_current_or_previous_set(
            view, key, former, deadline=deadline
        )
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

    async def _has_key_with_prefix(
        self,
        bucket: str,
        prefix: bytes,
        only: Slots | None,
        deadline: float,
        *,
        markers: bool = False,
    ) -> bool:
        cursor = b""
        while True:
            live, end = await self.list_entries(
                bucket,
                prefix=prefix,
                after=cursor,
                limit=32,
                markers=markers,
                only=only,
                deadline=deadline,
            )
            if live:
                return True
            if end is None:
                return False
            cursor = end

    async def has_keys(
        self, bucket: str, *, markers: bool = False, only: Slots | None = None, deadline: float
    ) -> bool:
        """Returns whether the bucket has a key. With `markers`, a current delete marker counts too."""
        return await self._has_key_with_prefix(bucket, b"", only, deadline, markers=markers)

    async def _scan_set(
        self, view: SetView, scan: drive_ops.Scan, only: Slots | None, deadline: float
    ) -> _SetListing:
        drives = frozenset(range(view.n) if only is None else only[view.index])
        scanned = QuorumPageFetcher(self._cluster, view, scan, drives, deadline)
        if scan.limit > _FEW:
            await scanned.fetch_page_from_one_drive()
        await scanned.fetch_until_quorum()
        if len(scanned.pages) < view.read_quorum:
            raise QuorumLost(
                f"no read quorum for the listing: {len(scanned.pages)} of {view.n} drives "
                f"responded, {view.read_quorum} needed"
            )
        return _merge_pages(scanned.distinct_pages())


def _rank_among_sets(view: SetView, entry: drive_ops.ListingEntry) -> tuple[bool, bytes]:
    """Ranks the entries of one key in different sets. A tombstone from an earlier placement hides nothing elsewhere."""
    is_deleted = entry.kind == RecordKind.TOMBSTONE
    is_outdated = is_deleted and entry.epoch < ep.min_epoch_after_relocation(view.revision)
    return not is_outdated, entry.epoch


def _merge_pages(pages: list[drive_ops.ListingPage]) -> _SetListing:
    """Returns each key's newest entry, up to the point that every truncated page covers.

    `pages` has the distinct pages of R drives. A common prefix is proven non-empty if every page reports the same
    write as its first live object: an epoch identifies one write of one key, and it is current if R drives hold it
    as newest.
    """
    page_end = _earliest_page_end(
        _PageEnd(p.entries[-1].key, p.entries[-1].kind == _GROUP)
        for p in pages
        if p.more and p.entries
    )
    newest: dict[_Name, drive_ops.ListingEntry] = {}
    prefix_epochs: dict[bytes, list[bytes]] = {}
    alike = len(pages) == 1
    for page in pages:
        for entry in page.entries:
            name = (entry.key, entry.kind == _GROUP)
            if not alike and page_end is not None and not page_end.covers_entry(*name):
                continue
            if entry.kind == _GROUP:
                prefix_epochs.setdefault(entry.key, []).append(entry.epoch)
            known = newest.get(name)
            if known is None or (entry.epoch, entry.decided) > (known.epoch, known.decided):
                newest[name] = entry
    proven = {
        key
        for key, epochs in prefix_epochs.items()
        if epochs[0] and len(epochs) == len(pages) and len(set(epochs)) == 1
    }
    return _SetListing(newest, page_end, proven)


def _earliest_page_end(page_ends: Iterable[_PageEnd]) -> _PageEnd | None:
    return min(page_ends, key=lambda page_end: page_end.sort_position, default=None)


def _prefix_upper_bound(group: bytes) -> bytes:
    """Returns the smallest byte string above every key with this prefix. In UTF-8 the last byte cannot overflow."""
    return group[:-1] + bytes((group[-1] + 1,))


def common_prefix(key: AnyStr, prefix: AnyStr, delimiter: AnyStr) -> AnyStr | None:
    """Returns the common prefix that a listing shows in place of the key, if any."""
    cut = key.find(delimiter, len(prefix)) if delimiter else -1
    return key[: cut + len(delimiter)] if cut >= 0 else None


def _roll_up_to_prefix(
    entry: drive_ops.ListingEntry, prefix: bytes, delimiter: bytes
) -> drive_ops.ListingEntry:
    """Replaces a live key by its common prefix, if it has one. Drives may have listed it individually."""
    group = common_prefix(entry.key, prefix, delimiter)
    return entry if group is None else drive_ops.ListingEntry(group, _GROUP)


def _to_marker(cursor: bytes, last_listed: str) -> str:
    """Returns the marker from which a client continues at `cursor`.

    XML cannot carry the NUL after a deleted key that equals its common prefix, so that key is skipped again.
    """
    marker = cursor.decode()
    return max(marker[:-2], last_listed) if marker.endswith("\0") else marker


def _to_listed_object(entry: drive_ops.ListingEntry) -> ListedObject:
    return ListedObject(
        key=entry.key.decode(),
        size=entry.size,
        etag=entry.etag,
        mtime_ns=entry.mtime_ns,
        owner=entry.owner,
        checksums=entry.checksums,
        storage_class=entry.storage_class,
    )


def decode_entry_record(entry: drive_ops.ListingEntry) -> records.Record:
    return records.decode(entry.record)
