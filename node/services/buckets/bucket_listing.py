"""Lists buckets by name, all of them or those with one label, at a cost that depends only on the page.

Each erasure set contributes the index pages (node.storage_engine.catalog.bucket_index) of at least R drives. Any R
drives include one with a bucket's current version, so no bucket is missed. A version that R drives report as their only
one is current, and its summary is used as it is. The documents of the other candidates are read, in batches.

While too few drives have a complete index, the candidates come from an ordinary listing of the documents, which also
has to pass deleted buckets and those with other labels.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from node.base.errors import QuorumLost
from node.base.limits import MAX_LIST_KEYS
from node.base.model.buckets import BucketInfo, BucketPage, BucketSummary
from node.base.protocol import bucket_labels, drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.bucket_labels import DOCUMENT_PREFIX, EVERY, UNLABELED
from node.base.protocol.drive_ops import BucketIndexPage, IndexedBucket
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.placement import (
    check_not_refused,
    retry_on_new_placement,
    scan_sources_first,
)
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.buckets.bucket_documents import compute_labels, decode_bucket, get_stored_labels
from node.services.buckets.listing import KeyLister, decode_entry_record
from node.services.documents.store import DocumentStore

_SPARE_ROWS = 8  # requested from each set beyond its share of a page, as names spread unevenly


@dataclass(frozen=True, slots=True)
class _Candidates:
    """The buckets that may belong on a page, complete up to the name `end` (None: to the last bucket)."""

    buckets: dict[str, BucketSummary | None]  # None: only the document can tell
    end: str | None


class BucketLister:
    """Lists and counts buckets."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        keys: KeyLister,
        is_account: Callable[[str], bool],
    ) -> None:
        self._cluster = cluster
        self._documents = documents
        self._keys = keys
        self.is_account = is_account  # whether an owner name is that of an account

    async def list_summaries(
        self,
        after: str,
        limit: int,
        *,
        label: str = EVERY,
        prefix: str = "",
        is_wanted_owner: Callable[[str], bool] = lambda owner: True,
        until: float = float("inf"),
        deadline: float,
    ) -> BucketPage[BucketSummary]:
        """Returns up to `limit` buckets after the name `after`. Only after `until` may a page end early."""
        found: list[BucketSummary] = []
        skipped = 0
        while True:
            # One more shows that a page follows. The requests grow while they return unwanted buckets.
            wanted = min(limit + 1 - len(found) + skipped, MAX_LIST_KEYS)
            scan = drive_ops.ScanBuckets(label, prefix, after, wanted)
            find = partial(self._find_candidates, scan, deadline)
            candidates = await retry_on_new_placement(self._cluster, find, deadline)
            summaries = await self._resolve_candidates(candidates, label, deadline)
            kept = [each for each in summaries if is_wanted_owner(each.owner)]
            found += kept
            skipped += len(summaries) - len(kept)
            if len(found) > limit:
                return BucketPage(tuple(found[:limit]), found[limit - 1].name)
            if candidates.end is None:
                return BucketPage(tuple(found), None)
            # The cursor names a bucket, which must not be another account's.
            if found and self._cluster.clock.monotonic() >= until:
                return BucketPage(tuple(found), found[-1].name)
            after = candidates.end

    async def read_buckets(self, names: Sequence[str], *, deadline: float) -> list[BucketInfo]:
        """Returns those of the named buckets that exist."""
        documents = await self._documents.read_many(
            [DOCUMENT_PREFIX + name for name in names], deadline=deadline
        )
        return [decode_bucket(document) for document in documents.values()]

    async def count_indexed_buckets(self, *, deadline: float) -> int | None:
        """Returns the number of buckets, or None without an index. A bucket that is being relocated counts twice."""
        by_set = await retry_on_new_placement(
            self._cluster,
            lambda: self._scan_index(self._cluster.views, drive_ops.ScanBuckets(), deadline),
            deadline,
        )
        if by_set is None:
            return None
        # The drives that missed writes are at the extremes.
        return sum(sorted(page.total for page in pages)[len(pages) // 2] for pages in by_set)

    async def count_buckets(self, *, deadline: float) -> int:
        count = await self.count_indexed_buckets(deadline=deadline)
        if count is None:
            entries = self._keys.scan_system_bucket(DOCUMENT_PREFIX, lambda: deadline)
            count = sum([1 async for _ in entries])
        return count

    async def _resolve_candidates(
        self, candidates: _Candidates, label: str, deadline: float
    ) -> list[BucketSummary]:
        buckets = candidates.buckets
        unknown = [DOCUMENT_PREFIX + name for name, known in buckets.items() if known is None]
        for document in (await self._documents.read_many(unknown, deadline=deadline)).values():
            info = decode_bucket(document)
            labels = get_stored_labels(document) or {
                UNLABELED,
                *compute_labels(info, in_default_account=not self.is_account(info.owner)),
            }
            if label == EVERY or label in labels:
                buckets[info.name] = BucketSummary(
                    info.name, info.created_s, info.generation, info.owner
                )
        return [summary for name in sorted(buckets) if (summary := buckets[name]) is not None]

    async def _find_candidates(self, scan: drive_ops.ScanBuckets, deadline: float) -> _Candidates:
        views = self._cluster.views
        share = min(scan.limit, scan.limit // len(views) * 5 // 4 + _SPARE_ROWS)
        op = drive_ops.ScanBuckets(scan.label, scan.prefix, scan.after, share)
        by_set = await self._scan_index(views, op, deadline)
        if by_set is None:
            return await self._find_candidates_without_index(scan, deadline)
        ends = (page.buckets[-1].name for pages in by_set for page in pages if page.more)
        end = min(ends, default=None)
        found: dict[str, BucketSummary | None] = {}
        for view, pages in zip(views, by_set, strict=True):
            for bucket, drives in _count_reports(pages).items():
                name = bucket.name
                if end is not None and name > end:
                    continue
                if bucket.epoch and drives >= view.read_quorum and self._owns_bucket(view, name):
                    generation = ep.epoch_number(bucket.epoch)
                    found[name] = BucketSummary(name, bucket.created_s, generation, bucket.owner)
                else:
                    found.setdefault(name, None)
        return _Candidates(found, end)

    def _owns_bucket(self, view: SetView, name: str) -> bool:
        """Returns False for the copy in a bucket's previous set: the new set may have changed or deleted it."""
        if not view.is_rebalancing:
            return True
        return self._cluster.set_for_key(SYSTEM_BUCKET, DOCUMENT_PREFIX + name) is view

    async def _scan_index(
        self, views: Sequence[SetView], op: drive_ops.ScanBuckets, deadline: float
    ) -> list[list[BucketIndexPage]] | None:
        """Returns the pages of at least R drives of each set, or None if the index cannot be used."""
        by_set = await scan_sources_first(views, lambda view: self._scan_set(view, op, deadline))
        complete = [pages for pages in by_set if pages is not None]
        return complete if len(complete) == len(views) else None

    async def _scan_set(
        self, view: SetView, op: drive_ops.ScanBuckets, deadline: float
    ) -> list[BucketIndexPage] | None:
        """Queries the nearest R drives, then the others, and only then waits for slow nodes. Raises QuorumLost."""
        cluster, quorum = self._cluster, view.read_quorum
        slots = [slot for member in cluster.members_by_preference(view) for slot in member.slots]
        pages: dict[int, BucketIndexPage] = {}
        is_incomplete = False
        for some, without in (
            (slots[:quorum], cluster.is_straggler),
            (slots[quorum:], cluster.is_straggler),
            (slots, None),
        ):
            requests = dict.fromkeys((slot for slot in some if slot not in pages), (op,))
            replies = await run_ops_on_slots(
                cluster, view, requests, deadline=deadline, without=without
            )
            check_not_refused(reply for (reply,) in replies.values())
            for slot, (reply,) in replies.items():
                if isinstance(reply, BucketIndexPage):
                    pages[slot] = reply
                is_incomplete |= isinstance(reply, drive_ops.BucketIndexIncomplete)
            if len(pages) >= quorum:
                return list(pages.values())
        if is_incomplete:
            return None
        raise QuorumLost(
            f"no read quorum for the listing: {len(pages)} of {view.n} drives responded, "
            f"{quorum} needed"
        )

    async def _find_candidates_without_index(
        self, scan: drive_ops.ScanBuckets, deadline: float
    ) -> _Candidates:
        entries, end = await self._keys.list_entries(
            SYSTEM_BUCKET,
            prefix=(DOCUMENT_PREFIX + scan.prefix).encode(),
            after=(DOCUMENT_PREFIX + scan.after).encode(),
            limit=max(scan.limit, MAX_LIST_KEYS // 10),
            with_records=True,
            deadline=deadline,
        )
        found: dict[str, BucketSummary | None] = {}
        for entry in entries:
            name, record = _parse_bucket_name(entry.key), decode_entry_record(entry)
            created_s = bucket_labels.get_creation_time(record.system)
            if created_s is None:
                found[name] = None
            elif scan.label == EVERY or scan.label in bucket_labels.get_labels(record.system):
                generation = ep.epoch_number(record.epoch)
                found[name] = BucketSummary(name, created_s, generation, record.owner)
        return _Candidates(found, None if end is None else _parse_bucket_name(end))


def _parse_bucket_name(key: bytes) -> str:
    return key.decode().removeprefix(DOCUMENT_PREFIX)


def _count_reports(pages: list[BucketIndexPage]) -> Counter[IndexedBucket]:
    """Returns how many drives reported each entry. Equal replies are one object, which is traversed once."""
    copies = Counter(map(id, pages))
    reports: Counter[IndexedBucket] = Counter()
    for identity, page in {id(page): page for page in pages}.items():
        reports.update(dict.fromkeys(page.buckets, copies[identity]))
    return reports
