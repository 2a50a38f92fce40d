"""Lists the entries of a repair group in key order, so that their repair reads and writes catalogs sequentially.

It reads the entries themselves instead of the group's index, and so passes those of other groups and the markers of
removed ones. Both are limited for each page. The sweep skips a long run of markers, and may miss entries in doing so.
The index still lists those.
"""

from __future__ import annotations

from node.base.protocol import drive_ops
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.rocksdb import TooManyDeletedRows

MAX_PAGE_ROWS = 2048
MAX_DELETED_RUN = 512
SAMPLE_ENTRIES = 1024


def sweep_repairs(catalog: Catalog, op: drive_ops.SweepRepairs) -> tuple[drive_ops.Reply, bool]:
    catalog.write_pending_batch()
    page, is_blocked = _read_page(catalog, op, op.from_key)
    if page.entries or not is_blocked:
        return page, False
    # A restart or a takeover begins behind everything that was already repaired.
    for key in _sample_next_keys(catalog, op, page.next_key or b""):
        page, is_blocked = _read_page(catalog, op, key)
        if not is_blocked:
            return page, False
    return drive_ops.RepairSweepPage((), None), False  # the entries are too sparse to fill pages


def _read_page(
    catalog: Catalog, op: drive_ops.SweepRepairs, from_key: bytes
) -> tuple[drive_ops.RepairSweepPage, bool]:
    """Returns a page, and whether a run of markers ended it."""
    end = row_format.prefix_upper_bound(row_format.QUEUE)
    rows = catalog.engine.scan(row_format.QUEUE + from_key, end, max_deleted_run=MAX_DELETED_RUN)
    found: list[drive_ops.RepairEntry] = []
    try:
        for count, (row, value) in enumerate(rows, 1):
            entry, from_key = catalog.decode_repair_entry(row, value), row[1:] + b"\0"
            if entry and entry.missed == op.missed and op.start <= entry.position < op.end:
                found.append(drive_ops.RepairEntry(row[1:], entry.epoch, entry.since_s))
            if len(found) >= op.limit or count == MAX_PAGE_ROWS:
                return drive_ops.RepairSweepPage(tuple(found), from_key), False
    except TooManyDeletedRows:
        return drive_ops.RepairSweepPage(tuple(found), from_key), True
    return drive_ops.RepairSweepPage(tuple(found), None), False


def _sample_next_keys(catalog: Catalog, op: drive_ops.SweepRepairs, from_key: bytes) -> list[bytes]:
    """Returns keys from `from_key` on at which the sweep may continue, taken from the oldest entries.

    The first may belong to a failed entry or an interrupted page among the markers. The second is likely past them.
    """
    sample = drive_ops.ListRepairs(op.missed, op.start, op.end, SAMPLE_ENTRIES)
    page, _ = catalog.backlog.list_repairs(sample)
    keys = sorted(entry.key for entry in page.entries if entry.key >= from_key)
    return [keys[0], keys[len(keys) // 16]] if keys else []
