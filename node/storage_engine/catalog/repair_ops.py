"""Executes the drive operations that read the repair queue and the in-doubt writes, or store a scan's checkpoint."""

from __future__ import annotations

import bisect
import functools
from collections.abc import Callable

from node.base.protocol import drive_ops
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.repair_sweep import sweep_repairs
from node.storage_engine.catalog.scans import MAX_PAGE

OpResult = tuple[drive_ops.Reply, bool]


class RepairOps:
    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        # The in-doubt keys are sorted once for each pass over them, and kept while the next page is expected.
        self._sorted_in_doubt: list[bytes] = []
        self._expected_after: bytes | None = None

    def list_handlers(self) -> dict[type, Callable[..., OpResult]]:
        return {
            drive_ops.ListPending: self.list_in_doubt,
            drive_ops.ReadBacklog: self._catalog.backlog.read_summary,
            drive_ops.ListRepairs: self._catalog.backlog.list_repairs,
            drive_ops.SweepRepairs: functools.partial(sweep_repairs, self._catalog),
            drive_ops.ScanCheckpoint: self.exchange_scan_checkpoint,
        }

    def list_in_doubt(self, op: drive_ops.ListPending) -> OpResult:
        """Lists in-doubt writes by key. A key's entries are never split across pages."""
        catalog = self._catalog
        limit = min(max(op.limit, 1), MAX_PAGE)
        keys = self._list_in_doubt_keys(op.after, limit)
        found = [
            drive_ops.PendingEntry(key, epoch, False, since_s)
            for key in keys[:limit]
            for epoch, since_s in sorted(catalog.in_doubt[key].items())
        ]
        page = drive_ops.PendingPage(
            tuple(found), len(keys) > limit, len(catalog.in_doubt), catalog.queue_depth
        )
        return page, catalog.has_unsynced_rows()

    def _list_in_doubt_keys(self, after: bytes, limit: int) -> list[bytes]:
        """Returns up to `limit` keys and the first of the next page. Keys added during a pass wait for the next."""
        in_doubt = self._catalog.in_doubt
        keys = self._sorted_in_doubt if after == self._expected_after else sorted(in_doubt)
        found: list[bytes] = []
        for at in range(bisect.bisect_right(keys, after), len(keys)):
            if keys[at] in in_doubt:
                found.append(keys[at])
                if len(found) > limit:
                    self._sorted_in_doubt, self._expected_after = keys, found[-2]
                    return found
        self._sorted_in_doubt, self._expected_after = [], None
        return found

    def exchange_scan_checkpoint(self, op: drive_ops.ScanCheckpoint) -> OpResult:
        catalog, row = self._catalog, row_format.ROW_SCAN
        if op.data is not None:
            catalog.put_with_checksum(row, op.data)
        stored = catalog.get(row)
        data = b"" if stored is None else row_format.verify_checksum(row, stored)
        return drive_ops.FileContents(data), False
