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
            drive_ops.ListPending: self.list_in_doubt_and_repairs,
            drive_ops.ReadBacklog: self._catalog.backlog.read_summary,
            drive_ops.ListRepairs: self._catalog.backlog.list_repairs,
            drive_ops.SweepRepairs: functools.partial(sweep_repairs, self._catalog),
            drive_ops.ScanCheckpoint: self.exchange_scan_checkpoint,
        }

    def list_in_doubt_and_repairs(self, op: drive_ops.ListPending) -> OpResult:
        """Lists in-doubt writes and repair entries by key. A key's entries are never split across pages."""
        catalog = self._catalog
        limit = min(max(op.limit, 1), MAX_PAGE)
        queued = self._read_repair_entries(op.after, limit + 1) if op.repairs else {}
        writes = self._list_in_doubt_keys(op.after, limit) if op.writes else []
        keys = sorted({*queued, *writes})
        found: list[drive_ops.PendingEntry] = []
        for key in keys[:limit]:
            for epoch, since_s in sorted(
                catalog.in_doubt.get(key, {}).items() if op.writes else ()
            ):
                found.append(drive_ops.PendingEntry(key, epoch, False, since_s))
            if (repair := queued.get(key)) is not None:
                found.append(
                    drive_ops.PendingEntry(key, repair.epoch, True, repair.since_s, repair.missed)
                )
        page = drive_ops.PendingPage(
            tuple(found), len(keys) > limit, len(catalog.in_doubt), catalog.queue_depth
        )
        return page, catalog.has_unsynced_rows()

    def _read_repair_entries(
        self, after: bytes, limit: int
    ) -> dict[bytes, row_format.RepairQueueRow]:
        """Reads the queue in key order. Only the node of an older release that has started this drive does so."""
        catalog = self._catalog
        catalog.write_pending_batch()
        queued: dict[bytes, row_format.RepairQueueRow] = {}
        for row, value in catalog.scan_rows(row_format.QUEUE, after) if catalog.queue_depth else ():
            if (entry := catalog.decode_repair_entry(row, value)) is not None:
                queued[row[1:]] = entry
            if len(queued) >= limit:
                break
        catalog.backlog.count_next_page()
        return queued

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
