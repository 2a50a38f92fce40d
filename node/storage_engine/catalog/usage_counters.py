"""Per-bucket counters of the objects and bytes on one drive.

A key counts only if its committed version is an object. A register and its bucket's counters change in the same
batch, so they stay consistent across a power failure. node.buckets.usage combines the counters of all drives.

A recount scans all registers in pages while the drive is serving. Changes behind its cursor are added to its totals
and changes ahead of it are found by the scan, so the result is exact. It initializes the counters of an older
catalog, and restores them after a counted row was corrupted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

import msgspec

from node.protocol import drive_ops
from node.protocol import record as rec
from node.protocol.drive_ops import UsageCounts
from node.protocol.record import NOTHING, UsageDelta
from node.protocol.register import KeyRegister
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.errors import DriveError

_MAX_PAGE = 10_000
_NONE = [0, 0, 0, 0]
_Numbers = list[int]  # in the field order of UsageCounts


class _RecountState:
    """The state of a recount in progress."""

    def __init__(self) -> None:
        self.after = b""  # the last key that was counted
        self.keys = 0
        self.found: dict[bytes, _Numbers] = {}


class CatalogRows(Protocol):
    """The part of Catalog that the counters use, declared here to avoid an import cycle."""

    engine: RocksDatabase
    wall: Callable[[], float]
    rebuilding: bool
    in_doubt: dict[bytes, dict[bytes, float]]

    def get(self, row: bytes) -> bytes | None: ...
    def put(self, row: bytes, value: bytes) -> None: ...
    def delete(self, row: bytes) -> None: ...
    def write_pending_batch(self) -> bool: ...


class UsageCounters:
    """The object and byte counts of each bucket on one drive."""

    def __init__(self, catalog: CatalogRows) -> None:
        self._catalog = catalog
        self._counters: dict[bytes, _Numbers] = {}
        self.changed: set[bytes] = set()
        self._recount: _RecountState | None = None
        self.counted_s = 0.0

    def load(self, stored: Iterator[tuple[bytes, bytes]]) -> None:
        """Loads the counter rows. A corrupt row invalidates all counters until a recount rewrites it."""
        corrupt = False
        for row, value in stored:
            try:
                self._counters[row[1:]] = list(
                    msgspec.structs.astuple(row_format.decode_usage(row, value))
                )
            except DriveError:
                # Differs from any recount, so it is rewritten.
                self._counters[row[1:]], corrupt = [-1], True
        try:
            counted = self._catalog.get(row_format.ROW_COUNTED)
            if counted is not None:
                self.counted_s = row_format.decode_timestamp(row_format.ROW_COUNTED, counted)
        except DriveError:
            corrupt = True
        if corrupt:
            self.invalidate()

    # ---- updates ----
    def record_change(self, key: bytes, before: UsageDelta, after: UsageDelta) -> None:
        """Records that the committed version of `key` now counts as `after` instead of `before`."""
        if before == after:
            return
        bucket_key = rec.parse_bucket_for_usage(key)
        if bucket_key is None:
            return
        change = after[0] - before[0], after[1] - before[1]
        _add_usage(self._counters, bucket_key, change)
        self.changed.add(bucket_key[0])
        if self._recount is not None and key <= self._recount.after:
            _add_usage(self._recount.found, bucket_key, change)

    def write_changes(self) -> None:
        for bucket in self.changed:
            row = row_format.USAGE + bucket
            numbers = self._counters.get(bucket, _NONE)
            if numbers == _NONE:
                self._counters.pop(bucket, None)
                self._catalog.delete(row)
            else:
                self._catalog.put(row, row_format.encode(row, UsageCounts(*numbers)))
        self.changed.clear()

    def invalidate(self) -> None:
        """Marks the counters as unknown until the next recount, because an unreadable row was replaced."""
        self._recount = None
        self.counted_s = 0.0
        self._catalog.delete(row_format.ROW_COUNTED)

    def mark_accurate(self) -> None:
        self.counted_s = self._catalog.wall()
        self._catalog.put(
            row_format.ROW_COUNTED,
            row_format.encode_timestamp(row_format.ROW_COUNTED, self.counted_s),
        )

    # ---- drive operations ----
    def read_usage(self, op: drive_ops.ReadUsage) -> tuple[drive_ops.Reply, bool]:
        if not self.counted_s or self._catalog.rebuilding:
            return drive_ops.BucketUsages(()), False
        if not op.buckets:
            total = map(sum, zip(_NONE, *self._counters.values(), strict=True))
            return drive_ops.BucketUsages((UsageCounts(*total),)), False
        found = (UsageCounts(*self._counters.get(bucket.encode(), _NONE)) for bucket in op.buckets)
        return drive_ops.BucketUsages(tuple(found)), False

    def recount(self, op: drive_ops.Recount) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        catalog.write_pending_batch()
        walk = self._recount = self._recount or _RecountState()
        cursor = catalog.engine.open_cursor(row_format.prefix_upper_bound(row_format.REGISTER))
        cursor.seek(row_format.REGISTER + (walk.after + b"\0" if walk.after else b""))
        for _ in range(min(max(op.keys, 1), _MAX_PAGE)):
            item = cursor.current_row()
            if item is None:
                return drive_ops.RecountProgress(True, walk.keys, self._finish_recount(walk)), False
            walk.after = item[0][1:]
            walk.keys += 1
            bucket_key = rec.parse_bucket_for_usage(walk.after)
            if bucket_key is not None:
                _add_usage(walk.found, bucket_key, self._row_usage(*item))
            cursor.next()
        return drive_ops.RecountProgress(False, walk.keys), False

    def _row_usage(self, row: bytes, value: bytes) -> UsageDelta:
        """Returns what a key's stored row adds to bucket usage: nothing if corrupt (its repair forces a recount)."""
        try:
            entries = row_format.decode_register(row, value).entries
            if entries and entries[0].epoch not in self._catalog.in_doubt.get(row[1:], ()):
                return rec.decode_usage_contribution(entries[0].record)
        except (DriveError, rec.RecordError, msgspec.MsgspecError):
            pass
        return NOTHING

    def _finish_recount(self, recount: _RecountState) -> int:
        """Adopts the recount's totals and returns how many buckets had known but wrong counters."""
        self._recount = None
        buckets = self._counters.keys() | recount.found.keys()
        wrong = {b for b in buckets if self._counters.get(b, _NONE) != recount.found.get(b, _NONE)}
        known = bool(self.counted_s)
        self._counters = {bucket: found for bucket, found in recount.found.items() if any(found)}
        self.changed |= wrong
        self.mark_accurate()
        return len(wrong) if known else 0


def usage_of_key_state(register: KeyRegister) -> UsageDelta:
    """Returns what a key adds to bucket usage: its oldest entry, the only one that can be committed, if it is."""
    if not register.entries or not register.entries[0].decided:
        return NOTHING
    return rec.decode_usage_contribution(register.entries[0].payload.record)


def _add_usage(
    counters: dict[bytes, _Numbers], bucket_key: tuple[bytes, bool], change: UsageDelta
) -> None:
    bucket, older = bucket_key
    numbers = counters.get(bucket)
    if numbers is None:
        numbers = counters[bucket] = [0, 0, 0, 0]
    at = 2 if older else 0
    numbers[at] += change[0]
    numbers[at + 1] += change[1]
