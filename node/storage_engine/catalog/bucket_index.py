"""A drive's index of buckets by label (node.base.protocol.bucket_labels), and their number.

A bucket has one row for each label of each version in its register. The rows change in the same batch as the register,
so they survive a power failure together. A deleted bucket has no rows, and costs a listing nothing.

An older release would change registers without the index, so it is trusted across a restart only on a drive that such
a release cannot open. Otherwise, and after a corrupt row, requests rebuild it in steps and fail until it is complete.
"""

from __future__ import annotations

import enum
import heapq
from collections.abc import Iterator, Sequence
from itertools import islice

import msgspec

from node.base.protocol import bucket_labels, drive_ops
from node.base.protocol import record as rec
from node.base.protocol.bucket_labels import CATALOG_PREFIX, EVERY, UNLABELED
from node.base.protocol.drive_ops import DriveFault, IndexedBucket
from node.base.protocol.register import EntryRow
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.errors import DriveError

BUILD_STEP_ROWS = 500
_MAX_PAGE = 2000
_REGISTERS = row_format.REGISTER + CATALOG_PREFIX


class _IndexRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    epoch: bytes = b""  # empty unless the register has one version, and that version is labeled
    created_s: float = 0.0
    owner: str = ""
    labels: tuple[str, ...] = ()  # only in the row of EVERY, through which the others are found


_decoder = msgspec.msgpack.Decoder(_IndexRow)


class _Phase(enum.Enum):
    CLEARING = enum.auto()  # the old rows are being deleted
    FILLING = enum.auto()  # the registers are being indexed
    COMPLETE = enum.auto()


class BucketIndex:
    """Maintains the index rows of one drive and handles ScanBuckets."""

    def __init__(self, catalog: CatalogRows) -> None:
        self._catalog = catalog
        self._phase = _Phase.CLEARING
        self._next_row = row_format.BUCKET_INDEX  # where the current phase continues
        self._count = 0

    def load(self) -> None:
        row = row_format.ROW_BUCKET_COUNT
        stored = self._catalog.get(row)
        if stored is not None:
            try:
                self._count = row_format.decode_bucket_generation(row, stored)
                self._phase = _Phase.COMPLETE
            except DriveError:
                self._invalidate()
        elif not any(self._scan(_REGISTERS)) and not any(self._scan(row_format.BUCKET_INDEX)):
            self._phase = _Phase.COMPLETE

    def _scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return self._catalog.engine.scan(max(start, prefix), row_format.prefix_upper_bound(prefix))

    # ---- updates ----
    def update(self, key: bytes, entries: Sequence[EntryRow]) -> None:
        """Makes the rows of a bucket match the entries of its register."""
        if self._phase is not _Phase.CLEARING:
            self._replace_rows(key[len(CATALOG_PREFIX) :], *_describe_versions(entries))

    def _replace_rows(self, name: bytes, summary: _IndexRow, labels: set[str]) -> None:
        catalog, main_row = self._catalog, _make_row_key(EVERY, name)
        stored = catalog.get(main_row)
        try:
            previous = () if stored is None else _decode_row(main_row, stored).labels
        except DriveError:
            self._invalidate()
            return
        for label in set(previous) - labels:
            catalog.delete(_make_row_key(label, name))
        for label in labels:
            row = _make_row_key(label, name)
            catalog.put(row, row_format.encode(row, summary))
        if labels:
            main = msgspec.structs.replace(summary, labels=tuple(sorted(labels)))
            catalog.put(main_row, row_format.encode(main_row, main))
        elif stored is not None:
            catalog.delete(main_row)
        self._count += bool(labels) - (stored is not None)
        self.store_count()

    def store_count(self) -> None:
        """Stores the number of buckets, whose row also tells the next start that the index is complete."""
        if self._phase is _Phase.COMPLETE and self._catalog.uses_segments:
            self._catalog.put_number(row_format.ROW_BUCKET_COUNT, self._count)

    def _invalidate(self) -> None:
        self._phase, self._next_row, self._count = _Phase.CLEARING, row_format.BUCKET_INDEX, 0
        self._catalog.delete(row_format.ROW_BUCKET_COUNT)

    def _continue_build(self) -> None:
        if self._phase is _Phase.CLEARING:
            rows = self._read_next_rows(row_format.BUCKET_INDEX)
            for row, _ in rows:
                self._catalog.delete(row)
            if len(rows) < BUILD_STEP_ROWS:
                self._phase, self._next_row = _Phase.FILLING, _REGISTERS
        if self._phase is _Phase.FILLING:
            rows = self._read_next_rows(_REGISTERS)
            for row, value in rows:
                try:
                    self.update(row[1:], row_format.decode_register(row, value).entries)
                except DriveError:  # other drives decide, until a repair restores the register
                    self._replace_rows(row[len(_REGISTERS) :], _IndexRow(), {UNLABELED})
            if len(rows) < BUILD_STEP_ROWS and self._phase is _Phase.FILLING:
                self._phase = _Phase.COMPLETE
                self.store_count()
        self._catalog.write_pending_batch()

    def _read_next_rows(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        rows = list(islice(self._scan(prefix, self._next_row), BUILD_STEP_ROWS))
        if rows:
            self._next_row = rows[-1][0] + b"\0"
        return rows

    # ---- the drive operation ----
    def scan_buckets(self, op: drive_ops.ScanBuckets) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        if catalog.rebuilding:
            raise DriveError(DriveFault.REBUILDING, "this drive was replaced and is being rebuilt")
        catalog.write_pending_batch()
        if self._phase is not _Phase.COMPLETE:
            self._continue_build()
        if self._phase is not _Phase.COMPLETE:
            return drive_ops.BucketIndexIncomplete(), False
        limit = min(max(op.limit, 0), _MAX_PAGE)
        labels = {op.label} if op.label == EVERY else {op.label, UNLABELED}
        found: dict[bytes, IndexedBucket] = {}
        more = False
        for name, row, value in heapq.merge(*(self._scan_label(each, op) for each in labels)):
            if more := len(found) >= limit and name not in found:
                break
            try:
                summary = _decode_row(row, value)
            except DriveError:
                self._invalidate()
                return drive_ops.BucketIndexIncomplete(), False
            epoch = b"" if CATALOG_PREFIX + name in catalog.in_doubt else summary.epoch
            found[name] = IndexedBucket(name.decode(), epoch, summary.created_s, summary.owner)
        page = drive_ops.BucketIndexPage(tuple(found.values()), more, self._count)
        return page, catalog.has_unsynced_rows()

    def _scan_label(
        self, label: str, op: drive_ops.ScanBuckets
    ) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yields the bucket name, row key and value of a label's rows in the requested range."""
        base = _make_row_key(label, b"")
        rows = self._scan(base + op.prefix.encode(), base + op.after.encode() + b"\0")
        return ((row[len(base) :], row, value) for row, value in rows)


def _make_row_key(label: str, name: bytes) -> bytes:
    return row_format.BUCKET_INDEX + label.encode() + b"\0" + name


def _decode_row(row: bytes, value: bytes) -> _IndexRow:
    return _decoder.decode(row_format.verify_checksum(row, value))


def _describe_versions(entries: Sequence[EntryRow]) -> tuple[_IndexRow, set[str]]:
    """Returns the summary of a register and the labels of all its versions, any of which may be the current one."""
    try:
        versions = [rec.decode(entry.record) for entry in entries]
    except rec.RecordError:
        return _IndexRow(), {UNLABELED}
    live = [record for record in versions if record.kind == rec.RecordKind.OBJECT]
    labels = {label for record in live for label in bucket_labels.get_labels(record.system)}
    if len(versions) == len(live) == 1:
        created_s = bucket_labels.get_creation_time(live[0].system)
        if created_s is not None:
            return _IndexRow(live[0].epoch, created_s, live[0].owner), labels
    return _IndexRow(), labels
