"""Recounts a drive's usage counters from its registers, in pages and while the drive is serving.

    CLEARING    deletes the rows that an abandoned recount has left
    COUNTING    adds up the registers in a second set of counter rows
    ADOPTING    moves these rows over the counters, bucket by bucket

Changes behind the cursor are added to both sets and changes ahead of it are found by the scan, so the result is exact.
An older release would not maintain the second set, so only a drive that it cannot open resumes after a restart.
"""

from __future__ import annotations

import enum
import heapq
from collections.abc import Iterator, Sequence
from itertools import groupby, islice
from typing import Protocol

import msgspec

from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.record import NOTHING, UsageDelta
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.catalog.row_format import RECOUNTED, ROW_RECOUNT, USAGE
from node.storage_engine.errors import DriveError

_MAX_PAGE = 10_000
_TOTAL = RECOUNTED  # the row of the bucket without a name
_UNREADABLE: UsageDelta = (0, 0, 1)  # it may be an object, so the key checksum must not be zero


class _Counters(Protocol):
    """The part of UsageCounters that a recount uses. Rows are named by their keys."""

    counted_s: float

    def get(self, row: bytes) -> list[int]: ...
    def add(self, row: bytes, at: int, change: UsageDelta) -> None: ...
    def clear(self, row: bytes) -> None: ...
    def replace(self, row: bytes, numbers: list[int]) -> bool: ...
    def mark_accurate(self, total: Sequence[int]) -> None: ...


class _Phase(enum.IntEnum):
    CLEARING = 0
    COUNTING = 1
    ADOPTING = 2


class _State(msgspec.Struct, array_like=True):
    phase: _Phase = _Phase.CLEARING
    after: bytes = b""  # the last key that was counted, or the last bucket that was adopted
    keys: int = 0
    corrected: int = 0  # buckets whose counters were wrong


class UsageRecount:
    """The recount of one drive, if one is in progress (`state`)."""

    def __init__(self, catalog: CatalogRows, counters: _Counters) -> None:
        self._catalog = catalog
        self._counters = counters
        self.state: _State | None = None

    def load(self) -> None:
        """Raises DriveError if the stored state is corrupt."""
        if (stored := self._catalog.get(ROW_RECOUNT)) is not None:
            payload = row_format.verify_checksum(ROW_RECOUNT, stored)
            self.state = msgspec.msgpack.decode(payload, type=_State)

    def abandon(self) -> None:
        self.state = None
        self._catalog.delete(ROW_RECOUNT)

    def record_change(self, key: bytes, bucket: bytes, at: int, change: UsageDelta) -> None:
        state = self.state
        if state is None or state.phase is _Phase.CLEARING:
            return
        if state.phase is _Phase.ADOPTING or key <= state.after:
            self._counters.add(_TOTAL, at, change)
            if state.phase is _Phase.COUNTING or bucket > state.after:
                self._counters.add(RECOUNTED + bucket, at, change)

    def continue_recount(self, rows: int) -> drive_ops.RecountProgress:
        """Processes up to `rows` rows of each phase."""
        state = self.state = self.state or _State()
        limit, is_done = min(max(rows, 1), _MAX_PAGE), False
        if state.phase is _Phase.CLEARING and self._clear_rows(limit):
            state.phase = _Phase.COUNTING
        if state.phase is _Phase.COUNTING and self._count_registers(state, limit):
            state.phase, state.after = _Phase.ADOPTING, b""
        if state.phase is _Phase.ADOPTING:
            is_done = self._adopt_rows(state, limit)
        total = self._counters.get(_TOTAL)
        if self.state is not state:  # a corrupt row has ended it, so the next request starts over
            return drive_ops.RecountProgress(False, 0)
        if not is_done:
            self._store_state()
            return drive_ops.RecountProgress(False, state.keys)
        corrected = state.corrected if self._counters.counted_s else 0
        self._counters.clear(_TOTAL)
        self._counters.mark_accurate(total)
        self.abandon()
        return drive_ops.RecountProgress(True, state.keys, corrected)

    def _store_state(self) -> None:
        if self.state is not None and self._catalog.uses_segments:
            self._catalog.put(ROW_RECOUNT, row_format.encode(ROW_RECOUNT, self.state))

    def _scan(self, prefix: bytes, after: bytes) -> Iterator[tuple[bytes, bytes]]:
        self._store_state()  # the batch has the rows of the previous phase
        self._catalog.write_pending_batch()
        start = prefix + after + b"\0"
        return self._catalog.engine.scan(start, row_format.prefix_upper_bound(prefix))

    def _clear_rows(self, limit: int) -> bool:
        rows = [row for row, _ in islice(self._scan(RECOUNTED, b""), limit)]
        for row in (_TOTAL, *rows):
            self._counters.clear(row)
        return len(rows) < limit

    def _count_registers(self, state: _State, limit: int) -> bool:
        rows = list(islice(self._scan(row_format.REGISTER, state.after), limit))
        for owner, group in groupby(rows, lambda item: row_format.find_usage_counter(item[0][1:])):
            if owner is not None:
                objects, sizes, terms = zip(
                    *(self._compute_row_usage(*item) for item in group), strict=True
                )
                for row in (_TOTAL, RECOUNTED + owner[0]):
                    self._counters.add(row, owner[1], (sum(objects), sum(sizes), sum(terms)))
        if rows:
            state.after, state.keys = rows[-1][0][1:], state.keys + len(rows)
        return len(rows) < limit

    def _compute_row_usage(self, row: bytes, value: bytes) -> UsageDelta:
        """Returns what a key's stored row adds to bucket usage. The repair of a corrupt row forces a recount."""
        try:
            entries = row_format.decode_register(row, value).entries
            if entries and entries[0].epoch not in self._catalog.in_doubt.get(row[1:], ()):
                return rec.decode_usage_contribution(entries[0].record)
        except DriveError, rec.RecordError, msgspec.MsgspecError:
            return _UNREADABLE
        return NOTHING

    def _adopt_rows(self, state: _State, limit: int) -> bool:
        scans = [self._scan(prefix, state.after) for prefix in (USAGE, RECOUNTED)]
        names = heapq.merge(*((row[1:] for row, _ in scan) for scan in scans))
        buckets = [bucket for bucket, _ in islice(groupby(names), limit)]
        for bucket in buckets:
            found = self._counters.get(RECOUNTED + bucket)
            self._counters.clear(RECOUNTED + bucket)
            state.corrected += self._counters.replace(USAGE + bucket, found)
            state.after = bucket
        return len(buckets) < limit
