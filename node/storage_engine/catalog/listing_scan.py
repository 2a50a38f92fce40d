"""Builds the page of one Scan operation from a drive's registers, with bounded work.

Three kinds of rows cost a scan time without filling its page: deleted keys that the request hides, registers that
hold only a promise, and RocksDB's own tombstones, which collected keys leave until the next compaction. A request
with `max_skipped` limits all three, and its page then reports how far the scan came. Long runs of them are
stepped over only once (node.storage_engine.catalog.deleted_runs).

Scattered tombstones, such as those of moved keys, are judged by one drive only. The others compare a digest of all
rows: an epoch identifies one write of one key, so a drive with the same epochs has the same page. That
digest also serves for a page that the coordinator cuts to its set's share.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from itertools import islice

from msgspec.structs import replace

from node.base.limits import MIB, SCAN_PAGE_BYTES
from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.deleted_runs import MIN_RUN_ROWS, RunTracker
from node.storage_engine.catalog.garbage_samples import find_garbage_boundary
from node.storage_engine.catalog.rocksdb import Cursor, TooManyDeletedRows

_MAX_PAGE = 10_000
_MAX_DELETED_RUN = 200  # obsolete RocksDB entries between two rows
MAX_GARBAGE_BYTES = 4 * MIB  # crossed after a longer run; at most about 25,000 collected keys
UNTRACKED_ROWS = 12  # hidden ones after a listed row; most gaps between moved keys are shorter
_STEPS_PER_SEEK = 8  # they cost about the same
_TOMBSTONE, _MARKER = int(rec.RecordKind.TOMBSTONE), int(rec.RecordKind.MARKER)

Row = tuple[bytes, bytes]


class ListingScan:
    """The state of one Scan operation. The catalog's pending batch must have been written."""

    def __init__(self, catalog: Catalog, op: drive_ops.Scan) -> None:
        self._catalog = catalog
        self._op = op
        self._base = row_format.REGISTER + op.bucket.encode() + b"\0"
        self._limit = min(max(op.limit, 0), _MAX_PAGE)
        self._upper_bound = row_format.prefix_upper_bound(self._base + op.prefix)
        self._max_deleted_run = _MAX_DELETED_RUN if op.max_skipped else 0
        self._boundary = b""  # the last row to scan, if the range has too much garbage
        self._cursor: Cursor | None = None
        self._tracker = RunTracker(catalog.deleted_runs)
        self._skipped = self._hidden = 0
        self._proven = frozenset(op.proven)
        self._step_credit = 4
        self._end = b""  # see ListingPage
        # Those of all rows so far, unless the scan has left some out.
        self._writes: list[bytes] | None = [] if op.wants_writes and not op.delimiter else None

    def run(self) -> drive_ops.ListingPage | drive_ops.DigestMatch:
        op = self._op
        if known := op.known_rows:
            writes = self._read_writes(known.last_key, known.count)
            if drive_ops.hash_rows(writes, known.last_key) == known:
                return drive_ops.DigestMatch()
        rows = self._iterate_listed_rows(self._base + _first_scan_key(op))
        if op.known and not op.delimiter:
            first_rows = list(islice(rows, self._limit + 1))
            if self._compute_digest(first_rows) == op.known:
                return drive_ops.DigestMatch()
            rows = iter(first_rows)
        page = self._build_page(rows)
        if op.known and drive_ops.listing_page_digest(page) == op.known:
            return drive_ops.DigestMatch()
        return self._add_writes(page) if op.wants_writes else page

    def _add_writes(self, page: drive_ops.ListingPage) -> drive_ops.ListingPage:
        """Leaves out pages with long runs of tombstones, which every drive should remember and seek past."""
        listed, least = len(page.entries), 0 if self._op.may_be_cut else MIN_RUN_ROWS
        if not least <= self._skipped < MIN_RUN_ROWS * listed or page.end or self._op.delimiter:
            return page
        most = 2 * (listed + self._skipped)  # the scan has not counted the rows of known runs
        writes = self._writes or self._read_writes(page.entries[-1].key if page.more else b"", most)
        if len(writes) > _MAX_PAGE or row_format.has_several_entries(writes):
            return page
        return replace(page, writes=tuple(writes))

    def _read_writes(self, last_key: bytes, most: int) -> list[bytes]:
        """Returns none if the range has more than `most` rows or much garbage. With `last_key`, it may end early."""
        engine, start = self._catalog.engine, self._base + _first_scan_key(self._op)
        if last_key:
            end = self._base + last_key + b"\0"
            values = engine.scan_values(start, end, max_deleted_run=_MAX_DELETED_RUN)
        else:
            rows = engine.scan(start, self._upper_bound, max_deleted_run=_MAX_DELETED_RUN)
            values = (value for _, value in rows)
        most = min(max(most, 0), _MAX_PAGE)
        try:
            writes = list(map(row_format.get_only_write, islice(values, most + 1)))
        except TooManyDeletedRows:
            return []
        return writes if len(writes) <= most else []

    def _compute_digest(self, rows: list[Row]) -> bytes:
        """Returns the digest of a page without common prefixes, at a sixth of the cost of building it."""
        skip, newest_epoch = len(self._base), row_format.decode_newest_epoch
        names = [row[skip:] + newest_epoch(row, value) for row, value in rows[: self._limit]]
        more = len(rows) > self._limit or bool(self._end)
        return drive_ops.hash_listing(names, more=more, end=self._end, hidden=self._hidden)

    def _build_page(self, rows: Iterator[Row]) -> drive_ops.ListingPage:
        op, in_doubt, skip = self._op, self._catalog.in_doubt, len(self._base)
        listed: list[drive_ops.ListingEntry] = []
        sent_bytes = 0  # a large multipart object's record can be 2 MB
        while (item := next(rows, None)) is not None:
            row, value = item
            key = row[skip:]
            full = len(listed) >= self._limit or (
                sent_bytes > 0 and sent_bytes + len(value) > SCAN_PAGE_BYTES
            )
            if full and not _splits_common_prefix(listed, key, op):
                return drive_ops.ListingPage(tuple(listed), True, b"", self._hidden)
            if self._proven and (beyond := self._list_proven_prefixes(row, listed)):
                rows = self._iterate_listed_rows(beyond)
                continue
            newest = row_format.decode_register(row, value).entries[-1]
            record = rec.decode_listing_fields(newest.record)
            decided = newest.epoch not in in_doubt.get(row[1:], ())
            if op.delimiter and decided and record.kind == rec.RecordKind.OBJECT:
                # Only a committed object proves that its common prefix is not empty. In-doubt keys and tombstones
                # before it are listed individually, so that the pages of several drives can be merged.
                cut = key.find(op.delimiter, len(op.prefix))
                if cut >= 0:
                    common = key[: cut + len(op.delimiter)]
                    listed.append(drive_ops.ListingEntry(common, 0, newest.epoch))
                    beyond = row_format.prefix_upper_bound(common)
                    if not beyond:
                        break
                    rows = self._iterate_listed_rows(self._base + beyond)
                    continue
            listed.append(
                _build_listing_entry(key, newest, record, decided=decided, whole=op.records)
            )
            if op.records:
                sent_bytes += len(newest.record)
        return drive_ops.ListingPage(tuple(listed), bool(self._end), self._end, self._hidden)

    def _list_proven_prefixes(self, row: bytes, listed: list[drive_ops.ListingEntry]) -> bytes:
        """Lists consecutive proven prefixes from `row` on. Returns the row after them, if any.

        The more sets there are, the fewer rows a slot has under each prefix. It steps over them while that pays.
        """
        if (cursor := self._cursor) is None:
            return b""
        proven, upper_bound = self._proven, self._upper_bound
        delimiter, skip, beyond = self._op.delimiter, len(self._base), b""
        start, width = skip + len(self._op.prefix), len(delimiter)
        with suppress(TooManyDeletedRows):  # the caller crosses them
            for _ in range(max(self._limit - len(listed), 1)):
                cut = row.find(delimiter, start)
                if cut < 0 or (common := row[skip : cut + width]) not in proven:
                    break
                listed.append(drive_ops.ListingEntry(common, 0))
                beyond = row[: cut + width] + b"\xff"  # keys are UTF-8
                row = b""
                if self._step_credit > 0:
                    row = cursor.step_to_row(beyond, _STEPS_PER_SEEK)
                    self._step_credit += 1 if row else -2
                if not row and beyond < upper_bound:
                    row = cursor.find_row(beyond)
        return beyond

    def _iterate_listed_rows(self, start: bytes) -> Iterator[Row]:
        """Yields the rows from `start` on that belong on the page. Sets `_end` if it stops early."""
        resume: bytes | None = start
        while resume is not None:
            resume = yield from self._iterate_until_known_run(*self._seek_past_known_run(resume))

    def _seek_past_known_run(self, start: bytes) -> tuple[bytes, bytes]:
        """Returns where to continue, and the row after which the next known run of deleted keys begins."""
        runs, hide_below = self._catalog.deleted_runs, self._op.hide_below
        while hide_below and (run := runs.find_next(start)) and run.newest_epoch < hide_below:
            if run.start > start:
                return start, run.start.removesuffix(b"\0")
            runs.mark_used(run)
            self._tracker.finish(start)
            self._hidden += bool(run.newest_epoch)
            start, self._writes = run.end, None
        return min(start, self._upper_bound), self._upper_bound

    def _iterate_until_known_run(
        self, start: bytes, last_row: bytes
    ) -> Generator[Row, None, bytes | None]:
        """Yields the listed rows up to `last_row`. Returns where to continue, or None if the scan is over."""
        op, in_doubt, tracker = self._op, self._catalog.in_doubt, self._tracker
        hidden_kinds = (_TOMBSTONE,) if op.markers else (_TOMBSTONE, _MARKER)
        peek_kind, hide_below = row_format.peek_kind_of_only_entry, op.hide_below
        previous, untracked, writes = b"", 0, self._writes
        try:
            for item in self._read_rows(start):
                row, value = item
                if writes is not None:
                    writes.append(row_format.get_only_write(value))
                kind = peek_kind(value)
                if (
                    kind in hidden_kinds
                    and (epoch := value[row_format.ONLY_EPOCH]) < hide_below
                    and not (in_doubt and row[1:] in in_doubt)
                ):
                    row_format.verify_checksum(row, value)  # corruption must not hide a key
                    self._hidden += 1
                    self._skipped += 1
                    if untracked:
                        untracked -= 1
                    elif kind == _TOMBSTONE:
                        tracker.add_tombstone(row, epoch, previous, start)
                    elif tracker.run is not None:
                        tracker.finish(row)
                elif kind or row_format.decode_newest_epoch(row, value):
                    if tracker.run is not None:
                        tracker.finish(row)
                    untracked = UNTRACKED_ROWS
                    yield item
                else:
                    self._skipped += 1
                if self._skipped == op.max_skipped > 0:
                    tracker.finish(row + b"\0")
                    self._end = row[len(self._base) :]
                    return None
                if row >= last_row:
                    tracker.finish(row + b"\0")
                    return row + b"\0"
                previous = row
        except TooManyDeletedRows:
            start = previous + b"\0" if previous else start
            self._limit_range_by_garbage(start)
            if hide_below:
                tracker.add_collected_keys(start, _MAX_DELETED_RUN)
            return start
        tracker.finish(self._upper_bound)
        self._end = self._boundary[len(self._base) :]
        return None

    def _read_rows(self, start: bytes) -> Iterator[Row]:
        engine = self._catalog.engine
        if not self._op.delimiter:
            return engine.scan(start, self._upper_bound, max_deleted_run=self._max_deleted_run)
        if self._cursor is None:  # one cursor serves the seeks past all common prefixes
            self._cursor = engine.open_cursor(
                self._upper_bound, max_deleted_run=self._max_deleted_run
            )
        return _iterate_from(self._cursor, start)

    def _limit_range_by_garbage(self, start: bytes) -> None:
        """Lets the scan cross a limited amount of garbage. RocksDB does not report where it gave up."""
        self._boundary = find_garbage_boundary(
            self._catalog.engine, start, self._upper_bound, MAX_GARBAGE_BYTES
        )
        if self._boundary:
            self._upper_bound = self._boundary + b"\0"
        self._max_deleted_run, self._cursor, self._writes = 0, None, None


def _iterate_from(cursor: Cursor, start: bytes) -> Iterator[Row]:
    cursor.seek(start)
    while (item := cursor.current_row()) is not None:
        yield item
        cursor.next()


def _first_scan_key(op: drive_ops.Scan) -> bytes:
    """Returns the first key that a scan may list. After a common prefix, it skips all keys with that prefix."""
    if not op.after or op.after < op.prefix:
        return op.prefix
    if op.delimiter and op.after.startswith(op.prefix):
        cut = op.after.find(op.delimiter, len(op.prefix))
        if cut >= 0 and cut + len(op.delimiter) == len(op.after):
            return row_format.prefix_upper_bound(op.after) or op.after + b"\0"
    return op.after + b"\0"


def _splits_common_prefix(
    listed: list[drive_ops.ListingEntry], following: bytes, op: drive_ops.Scan
) -> bool:
    """Returns whether the page would end with a key that is also the common prefix of the next key.

    The next request would mistake that key for an already listed prefix and skip the keys under it.
    """
    if not op.delimiter or not listed or listed[-1].kind == 0:
        return False
    last = listed[-1].key
    cut = last.find(op.delimiter, len(op.prefix))
    return cut >= 0 and cut + len(op.delimiter) == len(last) and following.startswith(last)


def _build_listing_entry(
    key: bytes,
    newest: row_format.EntryRow,
    record: rec.Record | rec.ListingFields,
    *,
    decided: bool,
    whole: bool,
) -> drive_ops.ListingEntry:
    return drive_ops.ListingEntry(
        key,
        record.kind,
        newest.epoch,
        decided,
        record.size,
        record.mtime_ns,
        record.etag,
        record.owner,
        newest.record if whole else b"",
        record.checksums,
        rec.storage_class_of(record),
    )
