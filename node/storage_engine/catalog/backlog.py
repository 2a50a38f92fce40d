"""Counts a drive's tombstones and repair entries, and indexes the entries by the slots that missed the write.

The entries that name the same slots form a group. Each entry has a position in its group, in order of arrival, so a
group is a queue that repair consumes from a cursor, and the groups of an offline node are never read. Positions are
consecutive, which limits how many deleted rows RocksDB skips in one read.

The counters and the index change in the same batch as their rows, so a start reads only the counters. They are
rebuilt after a corrupt row, and at each start of a drive that an older release may have changed. That count moves a
cursor over the old index, the repair entries and the tombstones, a page at a time. Changes behind the cursor are
recorded, and the count finds those ahead of it.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import msgspec

from node.base.protocol import drive_ops
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog_rows import CatalogRows
from node.storage_engine.catalog.row_format import IndexedQueueRow, RepairGroupRow, RepairQueueRow
from node.storage_engine.errors import DriveError

COUNT_PAGE_ROWS = 1000
READ_WINDOW = 32_768  # positions that one read covers at most
_MAX_PAGE = 10_000
_END = b"\xff"  # follows every row
_COUNTED_KINDS = (row_format.REPAIR_INDEX, row_format.QUEUE, row_format.TOMBSTONE)

Slots = tuple[int, ...]


class Backlog:
    """Only the serving thread changes it."""

    def __init__(self, catalog: CatalogRows) -> None:
        self._catalog = catalog
        self._cursor = b""  # the last row that was counted
        self._tombstones = 0
        self._repairs = 0
        self._groups: dict[Slots, RepairGroupRow] = {}
        self._next_position = 1  # above all that this process has assigned
        # The counters to write with the batch: those of a group, or (None) the cursor and the tombstones.
        self.changed: set[Slots | None] = set()

    def load(self, *, is_trusted: bool) -> None:
        """Loads the counters. If they are unknown it counts one page, which completes a small backlog."""
        if not (is_trusted and self._load_counters()):
            self.restart_count()
        self.count_next_page()

    def _load_counters(self) -> bool:
        stored = self._catalog.get(row_format.ROW_BACKLOG)
        if stored is None:
            return False
        try:
            state = row_format.decode_backlog(row_format.ROW_BACKLOG, stored)
            self._cursor, self._tombstones = state.cursor, state.tombstones
            if self._cursor < row_format.QUEUE:
                return True  # any stored group belongs to the old index
            for row, value in self._scan_kind(row_format.REPAIR_GROUP, b""):
                group = row_format.decode_repair_group(row, value)
                self._groups[group.missed] = group
                self._repairs += group.count
        except DriveError:
            return False
        return True

    @property
    def is_counted(self) -> bool:
        return self._cursor == _END

    @property
    def repairs(self) -> int:
        """The number of repair entries. It is too low until they are counted, but not 0."""
        return max(self._repairs, int(self._cursor < row_format.TOMBSTONE))

    @property
    def tombstones(self) -> int:
        """The number of tombstones. It is too low until they are counted, but not 0."""
        return max(self._tombstones, int(not self.is_counted))

    # ---- counting --------------------------------------------------------------------------------
    def restart_count(self) -> None:
        self._cursor, self._tombstones, self._repairs = b"", 0, 0
        self._groups = {}
        self.changed = {None}

    def count_next_page(self) -> None:
        if self.is_counted:
            return
        catalog = self._catalog
        catalog.write_pending_batch()
        rows = (item for kind in _COUNTED_KINDS for item in self._scan_kind(kind, self._cursor))
        page = list(itertools.islice(rows, COUNT_PAGE_ROWS))
        for row, value in page:
            self._cursor = row
            if row.startswith(row_format.TOMBSTONE):
                self._tombstones += 1
            elif row.startswith(row_format.QUEUE):
                self._count_repair_entry(row, value)
            else:
                catalog.delete(row)
        if len(page) < COUNT_PAGE_ROWS:
            self._cursor = _END
        self.changed.add(None)
        catalog.write_pending_batch()

    def _scan_kind(self, prefix: bytes, after: bytes) -> Iterator[tuple[bytes, bytes]]:
        start, end = max(prefix, after + b"\0"), row_format.prefix_upper_bound(prefix)
        return self._catalog.engine.scan(start, end) if start < end else iter(())

    def _count_repair_entry(self, row: bytes, value: bytes) -> None:
        try:
            self.store_repair_entry(row[1:], None, row_format.decode_queue(row, value))
        except DriveError:
            self._catalog.delete(row)  # the other drives have the same entry

    # ---- changes ---------------------------------------------------------------------------------
    def record_tombstone_change(self, row: bytes, change: int) -> None:
        if row <= self._cursor:
            self._tombstones += change
            self.changed.add(None)

    def store_repair_entry(
        self, key: bytes, old: IndexedQueueRow | None, new: RepairQueueRow | None
    ) -> None:
        """Replaces a key's entry `old` with `new`. It keeps its position as long as it names the same slots."""
        row = row_format.QUEUE + key
        if row <= self._cursor:
            new = self._index_entry(key, old, new)
        if new is None:
            self._catalog.delete(row)
        else:
            self._catalog.put(row, row_format.encode(row, new))

    def _index_entry(
        self, key: bytes, old: IndexedQueueRow | None, new: RepairQueueRow | None
    ) -> RepairQueueRow | None:
        if old is not None and (new is None or new.missed != old.missed):
            self._remove_from_group(old)
            old = None
        if new is None:
            return None
        position = self.extend_group(new.missed, new.since_s) if old is None else old.position
        row = row_format.make_repair_index_row_key(new.missed, position)
        indexed = row_format.RepairIndexRow(key, new.epoch, new.since_s)
        self._catalog.put(row, row_format.encode(row, indexed))
        return IndexedQueueRow(new.epoch, new.since_s, new.missed, position)

    def extend_group(self, missed: Slots, since_s: float, count: int = 1) -> int:
        """Counts new entries, whose rows the caller writes, and returns the position of the first."""
        group = self._groups.get(missed)
        if group is None:
            # Starting at the time in microseconds avoids the deleted rows of an earlier group with these slots.
            first = max(self._next_position, int(self._catalog.wall() * 1e6))
            group = self._groups[missed] = RepairGroupRow(missed, 0, first, first, since_s)
        group.count += count
        group.tail += count
        group.oldest_s = min(group.oldest_s, since_s)
        self._next_position = max(self._next_position, group.tail)
        self._repairs += count
        self.changed.add(missed)
        return group.tail - count

    def _remove_from_group(self, entry: IndexedQueueRow) -> None:
        self._catalog.delete(row_format.make_repair_index_row_key(entry.missed, entry.position))
        group = self._groups.get(entry.missed)
        if group is None or not group.head <= entry.position < group.tail:
            return  # it was never counted
        group.count -= 1
        group.is_head_removed |= entry.position == group.head
        self._repairs -= 1
        self.changed.add(entry.missed)
        if not group.count:
            del self._groups[entry.missed]

    def write_changes(self) -> None:
        for missed in self.changed:
            value: msgspec.Struct | None
            if missed is None:
                row = row_format.ROW_BACKLOG
                value = row_format.BacklogRow(self._cursor, self._tombstones)
            else:
                row, value = row_format.make_repair_group_row_key(missed), self._groups.get(missed)
            if value is None:
                self._catalog.delete(row)
            else:
                self._catalog.put(row, row_format.encode(row, value))
        self.changed.clear()

    # ---- drive operations ------------------------------------------------------------------------
    def read_summary(self, op: drive_ops.ReadBacklog) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        catalog.write_pending_batch()
        if op.continue_count:
            self.count_next_page()
        for group in [group for group in self._groups.values() if group.is_head_removed]:
            self._advance_head(group)
        groups = tuple(
            drive_ops.RepairGroup(group.missed, group.count, group.head, group.tail, group.oldest_s)
            for group in self._groups.values()
        )
        # The keys are in order of arrival, but a key that is written continuously keeps its place.
        first_keys = itertools.islice(catalog.in_doubt.values(), 16)
        oldest_s = min((since_s for epochs in first_keys for since_s in epochs.values()), default=0)
        return drive_ops.BacklogSummary(
            groups, self.is_counted, len(catalog.in_doubt), oldest_s
        ), False

    def _advance_head(self, group: RepairGroupRow) -> None:
        """Moves a group's head towards its first entry, so that no later read passes the same deleted rows."""
        entries, following = self._read_entries(group, group.head, 1)
        if self._groups.get(group.missed) is not group:
            return  # the count has restarted
        if entries:
            group.head, group.oldest_s = following - 1, entries[0].since_s
            group.is_head_removed = False
        elif following < group.tail:
            group.head = following
        else:
            self.restart_count()  # the group has fewer entries than were counted
            return
        self.changed.add(group.missed)

    def list_repairs(self, op: drive_ops.ListRepairs) -> tuple[drive_ops.RepairEntryPage, bool]:
        self._catalog.write_pending_batch()
        group = self._groups.get(op.missed)
        if group is None:
            return drive_ops.RepairEntryPage((), op.end), False
        limit = min(max(op.limit, 1), _MAX_PAGE)
        entries, following = self._read_entries(group, max(op.start, group.head), limit, op.end)
        return drive_ops.RepairEntryPage(
            entries, op.end if following >= group.tail else following
        ), False

    def _read_entries(
        self, group: RepairGroupRow, start: int, limit: int, end: int | None = None
    ) -> tuple[tuple[drive_ops.RepairEntry, ...], int]:
        """Returns up to `limit` entries from `start` on, and the position at which the next read starts."""
        end = min(group.tail if end is None else end, group.tail, start + READ_WINDOW)
        if start >= end:
            return (), start
        first, last = (
            row_format.make_repair_index_row_key(group.missed, at) for at in (start, end)
        )
        found: list[drive_ops.RepairEntry] = []
        for row, value in self._catalog.engine.scan(first, last):
            try:
                indexed = row_format.decode_repair_index(row, value)
            except DriveError:
                self.restart_count()
                break
            found.append(drive_ops.RepairEntry(indexed.key, indexed.epoch, indexed.since_s))
            if len(found) == limit:
                return tuple(found), row_format.parse_repair_position(row) + 1
        return tuple(found), end
