"""Accounts for the space of a drive's shard files: those that records refer to, and those that wait to be unlinked.

Both change in the same batch as the references. A released file has a row until it is unlinked, so that after a crash
it is deleted, whereas an unknown file is quarantined.

An older release keeps no total. The total is therefore counted once, a page for each health check, and again with
each recount of the usage counters. Changes behind the cursor are added, and the count finds those ahead of it.
"""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Iterable
from itertools import islice

from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.errors import DriveError

COUNT_PAGE_ROWS = 2000
_MAX_LINKED = 16_384  # more than the parts of an object
_END = b"\xff" * 17  # follows every data id
_TOTAL = struct.Struct(
    ">qd"
)  # bytes, and the usage recount that the count belongs to; then the cursor


class ShardFileSpace:
    """Only the serving thread changes it."""

    def __init__(self, catalog: CatalogRows) -> None:
        self._catalog = catalog
        self._counted_bytes = 0  # of the files up to the cursor
        self._cursor = b""
        self._recount_s = 0.0
        self.released: dict[bytes, int] = {}  # sizes by data id
        self.released_bytes = 0
        self._linked: dict[bytes, None] = {}  # oldest first

    def load(self) -> None:
        """Loads the rows. A corrupt total is counted again, and the file of a corrupt row is left to the sweep."""
        catalog = self._catalog
        stored = catalog.get(row_format.ROW_FILE_BYTES)
        with contextlib.suppress(DriveError):
            if stored is not None:
                payload = row_format.verify_checksum(row_format.ROW_FILE_BYTES, stored)
                self._counted_bytes, self._recount_s = _TOTAL.unpack_from(payload)
                self._cursor = payload[_TOTAL.size :]
        end = row_format.prefix_upper_bound(row_format.RELEASED)
        for row, value in catalog.engine.scan(row_format.RELEASED, end):
            try:
                self.released[row[1:]] = row_format.decode_bucket_generation(row, value)
            except DriveError:
                catalog.delete(row)
        self.released_bytes = sum(self.released.values())

    @property
    def live_bytes(self) -> int:
        """Returns the size of the referenced files. Data ids are random, so a partial count is extrapolated."""
        if self._cursor in (b"", _END):
            return max(0, self._counted_bytes)
        share = (int.from_bytes(self._cursor[:8], "big") + 1) / 2**64
        return max(0, min(int(self._counted_bytes / share), 2**62))

    def record_reference(self, data_id: bytes, old_size: int, new_size: int | None) -> None:
        """Records a change of a file's row. `old_size` is 0 if it had none, and `new_size` None if it is deleted."""
        if new_size is not None:
            self.forget_released((data_id,))
        change = (new_size or 0) - old_size
        if change and data_id <= self._cursor:
            self._counted_bytes += change
            self._store_total()

    def note_link(self, data_id: bytes) -> None:
        """Notes that another slot has this file too, so that its imminent release will free no space."""
        self._linked[data_id] = None
        if len(self._linked) > _MAX_LINKED:
            del self._linked[next(iter(self._linked))]

    def record_release(self, data_id: bytes, size: int) -> None:
        if data_id in self._linked:
            del self._linked[data_id]
            size = 0
        self.released_bytes += size - self.released.get(data_id, 0)
        self.released[data_id] = size
        row = row_format.RELEASED + data_id
        self._catalog.put(row, row_format.encode_bucket_generation(row, size))

    def forget_released(self, data_ids: Iterable[bytes]) -> None:
        """Drops the rows of files that were unlinked or are in use again."""
        for data_id in data_ids:
            if data_id in self.released:
                self.released_bytes -= self.released.pop(data_id)
                self._catalog.delete(row_format.RELEASED + data_id)

    def count_next_page(self, recount_s: float) -> None:
        """Continues the count, or restarts it if `recount_s`, the time of the last usage recount, has changed."""
        if recount_s != self._recount_s:
            self._counted_bytes, self._cursor, self._recount_s = 0, b"", recount_s
        if self._cursor == _END:
            return
        self._catalog.write_pending_batch()
        start = row_format.DATA + (self._cursor + b"\0" if self._cursor else b"")
        rows = self._catalog.engine.scan(start, row_format.prefix_upper_bound(row_format.DATA))
        page = list(islice(rows, COUNT_PAGE_ROWS))
        for row, value in page:
            with contextlib.suppress(DriveError):  # the scrub finds it
                self._counted_bytes += row_format.decode_data(row, value).size
        self._cursor = page[-1][0][1:] if len(page) == COUNT_PAGE_ROWS else _END
        self._store_total()

    def _store_total(self) -> None:
        row = row_format.ROW_FILE_BYTES
        payload = _TOTAL.pack(self._counted_bytes, self._recount_s) + self._cursor
        self._catalog.put(row, row_format.append_checksum(row, payload))
