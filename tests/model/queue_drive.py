"""The product's repair queue on one drive, as pure functions of its rows, for tests.model.queue_model.

Each call loads the counters from the rows, as a start does. The clock stands still, so a group that has drained reuses
its positions, which is the worst case for the coordinator's cursors.
"""

from __future__ import annotations

from collections.abc import Iterator

from node.base.protocol import drive_ops
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.backlog import Backlog
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.repair_sweep import sweep_repairs

Rows = tuple[tuple[bytes, bytes], ...]
Slots = tuple[int, ...]
Entry = tuple[int, int]  # a key and an epoch


class _QueueCatalog:
    """The queue methods of Catalog, over a dictionary."""

    enqueue_repair = Catalog.enqueue_repair
    dequeue_repair = Catalog.dequeue_repair
    get_repair_entry = Catalog.get_repair_entry
    decode_repair_entry = Catalog.decode_repair_entry

    def __init__(self, rows: Rows) -> None:
        self.rows = dict(rows)
        self.get, self.put = self.rows.get, self.rows.__setitem__
        self.engine, self.in_doubt = self, {}
        self.backlog = Backlog(self)
        self.backlog.load(is_trusted=True)

    def wall(self) -> float:
        return 0.0

    def delete(self, row: bytes) -> None:
        self.rows.pop(row, None)

    def scan(self, start: bytes, end: bytes, **_: int) -> Iterator[tuple[bytes, bytes]]:
        return (item for item in sorted(self.rows.items()) if start <= item[0] < end)

    def write_pending_batch(self) -> None:
        self.backlog.write_changes()

    def save_rows(self) -> Rows:
        self.write_pending_batch()
        assert self.backlog.is_counted, "the counters disagreed with the index"
        return tuple(sorted(self.rows.items()))


def enqueue(rows: Rows, entry: Entry, missed: Slots) -> Rows:
    catalog = _QueueCatalog(rows)
    catalog.enqueue_repair(bytes(entry[:1]), bytes(entry[1:]), missed)
    return catalog.save_rows()


def dequeue(rows: Rows, entry: Entry, slots: Slots) -> Rows:
    catalog = _QueueCatalog(rows)
    catalog.dequeue_repair(bytes(entry[:1]), bytes(entry[1:]), slots)
    return catalog.save_rows()


def read_summary(rows: Rows) -> tuple[Rows, tuple[drive_ops.RepairGroup, ...]]:
    catalog = _QueueCatalog(rows)
    summary, _ = catalog.backlog.read_summary(drive_ops.ReadBacklog())
    return catalog.save_rows(), summary.groups


def list_repairs(
    rows: Rows, missed: Slots, start: int, end: int, limit: int
) -> tuple[tuple[Entry, ...], int]:
    op = drive_ops.ListRepairs(missed, start, end, limit)
    page, _ = _QueueCatalog(rows).backlog.list_repairs(op)
    return tuple((entry.key[0], entry.epoch[0]) for entry in page.entries), page.next_position


def sweep(rows: Rows, op: drive_ops.SweepRepairs) -> tuple[tuple[Entry, ...], bytes | None]:
    page, _ = sweep_repairs(_QueueCatalog(rows), op)
    return tuple((entry.key[0], entry.epoch[0]) for entry in page.entries), page.next_key


def list_queued(rows: Rows) -> frozenset[tuple[int, int, int]]:
    """Returns each queued (key, epoch, slot) from the entries themselves, without the index and the counters."""
    entries = {
        row[-1]: row_format.decode_queue(row, value)
        for row, value in rows
        if row.startswith(row_format.QUEUE)
    }
    return frozenset(
        (key, entry.epoch[0], slot) for key, entry in entries.items() for slot in entry.missed
    )
