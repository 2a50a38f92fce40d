"""Per-bucket counters of the objects and bytes on one drive.

A key counts only if its committed version is an object. A register and its bucket's counters change in the same
batch, so they stay consistent across a power failure. node.services.buckets.usage combines the counters of all drives.

Each bucket also has a checksum of its current objects and delete markers, and one of its multipart uploads: the sum of
a positive hash of each committed version. node.services.buckets.emptiness uses them instead of scanning tombstones.
Older releases do not maintain them, so they are trusted after a restart only on a drive that those cannot open.

Rows are read on demand, so neither memory nor the start depends on the number of buckets. Their total has a row too,
but only on a drive that older releases cannot open; other drives add it up when they start. A recount
(node.storage_engine.catalog.usage_recount) initializes the counters of an older catalog, and restores corrupt ones.
"""

from __future__ import annotations

import contextlib
import operator
from collections.abc import Iterator, Sequence

import msgspec

from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import UsageCounts
from node.base.protocol.record import NOTHING, UsageDelta
from node.base.protocol.register import KeyRegister
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.catalog.row_format import CURRENT_COUNT, KEY_CHECKSUM, UPLOAD_CHECKSUM
from node.storage_engine.catalog.usage_recount import UsageRecount
from node.storage_engine.errors import DriveError

CACHED_COUNTERS = 4096
_Numbers = list[int]  # in the field order of UsageRow
_NONE = [0, 0, 0, 0, 0, 0]
_COUNTS = slice(KEY_CHECKSUM)  # the fields of UsageCounts


class UsageCounters:
    """The object and byte counts of each bucket on one drive."""

    def __init__(self, catalog: CatalogRows) -> None:
        self._catalog = catalog
        self._cache: dict[bytes, _Numbers] = {}  # by row; includes all that are `changed`
        self.changed: set[bytes] = set()
        self._total = _NONE[_COUNTS]
        self._recount = UsageRecount(catalog, self)
        self.counted_s = 0.0
        self._has_checksums = False

    @property
    def needs_checksums(self) -> bool:
        """Whether a recount would give the drive checksums that it can keep."""
        return self._catalog.uses_segments and not self._has_checksums

    def load(self, stored: Iterator[tuple[bytes, bytes]]) -> None:
        """Loads the total, from the `stored` counter rows if it has no row. Corruption invalidates all counters."""
        catalog = self._catalog
        try:
            if (counted := catalog.get(row_format.ROW_COUNTED)) is not None:
                self.counted_s = row_format.decode_timestamp(row_format.ROW_COUNTED, counted)
                self._has_checksums |= catalog.get(row_format.ROW_KEY_CHECKSUMS) is not None
            total = catalog.get(row_format.ROW_USAGE_TOTAL)
            for row, value in stored if total is None else [(row_format.ROW_USAGE_TOTAL, total)]:
                self._total = list(
                    map(operator.add, self._total, _decode_numbers(row, value), strict=False)
                )
            self._recount.load()
        except DriveError:
            self.invalidate()

    # ---- rows ----
    def get(self, row: bytes) -> _Numbers:
        """Returns the numbers in a counter row. A corrupt row invalidates all counters."""
        if (numbers := self._cache.get(row)) is not None:
            return numbers
        try:
            return self._read_row(row)
        except DriveError as error:
            if error.fault is not drive_ops.DriveFault.CORRUPT:
                raise
            self.invalidate()
            self.clear(row)
            return self._cache[row]

    def _read_row(self, row: bytes) -> _Numbers:
        value = self._catalog.get(row)
        return list(_NONE) if value is None else _decode_numbers(row, value)

    def add(self, row: bytes, at: int, change: UsageDelta) -> None:
        """Adds a change to the counter at position `at` of a row."""
        numbers = self._cache.get(row) or self._cache.setdefault(row, self.get(row))
        if at == UPLOAD_CHECKSUM:
            numbers[at] += change[2]
        else:
            numbers[at] += change[0]
            numbers[at + 1] += change[1]
            if at == CURRENT_COUNT:
                numbers[KEY_CHECKSUM] += change[2]
        self.changed.add(row)

    def clear(self, row: bytes) -> None:
        self._cache[row] = list(_NONE)
        self.changed.add(row)

    def replace(self, row: bytes, numbers: _Numbers) -> bool:
        """Stores the numbers, and returns whether the row was corrupt or had others that it should have known."""
        previous: _Numbers = []
        with contextlib.suppress(DriveError):
            previous = self._cache.get(row) or self._read_row(row)
        if previous == numbers:
            return False
        self._cache[row] = numbers
        self.changed.add(row)
        return self._has_checksums or previous[_COUNTS] != numbers[_COUNTS]

    # ---- updates ----
    def record_change(self, key: bytes, before: UsageDelta, after: UsageDelta) -> None:
        """Records that the committed version of `key` now counts as `after` instead of `before`."""
        if before == after:
            return
        bucket_key = row_format.find_usage_counter(key)
        if bucket_key is None:
            return
        bucket, at = bucket_key
        change = after[0] - before[0], after[1] - before[1], after[2] - before[2]
        self.add(row_format.USAGE + bucket, at, change)
        if at != UPLOAD_CHECKSUM:
            self._total[at] += change[0]
            self._total[at + 1] += change[1]
        if self._recount.state is not None:
            self._recount.record_change(key, bucket, at, change)

    def write_changes(self) -> None:
        catalog = self._catalog
        for row in self.changed:
            numbers = self._cache[row]
            if numbers == _NONE:
                catalog.delete(row)
            else:
                catalog.put(row, row_format.encode_usage(row, numbers))
        if catalog.uses_segments:
            row = row_format.ROW_USAGE_TOTAL
            catalog.put(row, row_format.encode(row, UsageCounts(*self._total)))
        self.changed.clear()
        if len(self._cache) > CACHED_COUNTERS:
            self._cache.clear()

    def invalidate(self) -> None:
        """Marks the counters as unknown until the next recount, because a row was unreadable."""
        self._recount.abandon()
        self.counted_s = 0.0
        self._has_checksums = False
        self._catalog.delete(row_format.ROW_COUNTED)
        self._catalog.delete(row_format.ROW_KEY_CHECKSUMS)

    def mark_accurate(self, total: Sequence[int] = _NONE) -> None:
        """Ends a recount, or initializes a new catalog."""
        self._total = list(total[_COUNTS])
        self.counted_s = self._catalog.wall()
        self._catalog.put(
            row_format.ROW_COUNTED,
            row_format.encode_timestamp(row_format.ROW_COUNTED, self.counted_s),
        )
        self._has_checksums = True
        self.store_checksum_validity()
        self.write_changes()

    def store_checksum_validity(self) -> None:
        if self._has_checksums and self._catalog.uses_segments:
            row = row_format.ROW_KEY_CHECKSUMS
            self._catalog.put(row, row_format.append_checksum(row, b""))

    # ---- drive operations ----
    def read_usage(self, op: drive_ops.ReadUsage) -> tuple[drive_ops.Reply, bool]:
        found = [self.get(row_format.USAGE + name.encode()) for name in op.buckets] or [self._total]
        if not self.counted_s or self._catalog.rebuilding:
            return drive_ops.BucketUsages(()), False
        return drive_ops.BucketUsages(tuple(UsageCounts(*each[_COUNTS]) for each in found)), False

    def read_key_checksum(self, op: drive_ops.ReadKeyChecksum) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        # First, because it may invalidate.
        numbers = self.get(row_format.USAGE + op.bucket.encode())
        if not self._has_checksums or catalog.rebuilding:
            return drive_ops.KeyChecksum(None), False
        if op.uploads:
            checksum = numbers[UPLOAD_CHECKSUM]
            prefix = rec.catalog_key(rec.SYSTEM_BUCKET, f"{rec.UPLOAD_PREFIX}{op.bucket}/")
        else:
            checksum, prefix = numbers[KEY_CHECKSUM], rec.catalog_key(op.bucket, "")
        in_doubt = (key[len(prefix) :] for key in catalog.in_doubt if key.startswith(prefix))
        return drive_ops.KeyChecksum(checksum, next(in_doubt, None)), catalog.has_unsynced_rows()

    def recount(self, op: drive_ops.Recount) -> tuple[drive_ops.Reply, bool]:
        return self._recount.continue_recount(op.keys), False


def _decode_numbers(row: bytes, value: bytes) -> _Numbers:
    return list(msgspec.structs.astuple(row_format.decode_usage(row, value)))


def usage_of_key_state(register: KeyRegister) -> UsageDelta:
    """Returns what a key adds to bucket usage: its oldest entry, the only one that can be committed, if it is."""
    if not register.entries or not register.entries[0].decided:
        return NOTHING
    return rec.decode_usage_contribution(register.entries[0].payload.record)
