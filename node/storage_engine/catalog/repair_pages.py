"""Reads a page of keys with their records and inline shards, as a source for node.services.repair.page_repair."""

from __future__ import annotations

from collections.abc import Iterable

from node.base.limits import KIB
from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import EntryRow, RegisterEntry
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.row_format import REGISTER
from node.storage_engine.errors import DriveError

# Pages share a connection and the serving thread with client requests, so they are kept short.
PAGE_BYTES = 512 * KIB
# A shard outside the catalog counts as at least this much, because reading it may take a seek.
SEEK_BYTES = 16 * KIB


class RepairPageReader:
    """Handles ReadRepairPage."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def read_page(self, op: drive_ops.ReadRepairPage) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        if catalog.rebuilding:
            raise DriveError(DriveFault.REBUILDING, "this drive was replaced and is being rebuilt")
        catalog.write_pending_batch()
        keys: list[bytes] = []
        epochs: list[bytes] = []
        records: list[bytes] = []
        shards: list[drive_ops.Shard] = []
        room, limit, more = PAGE_BYTES, max(op.limit, 1), False
        for row, value in self._select_rows(op):
            if room <= 0 or len(keys) >= limit:
                more = True
                break
            key = row[1:]
            entry = None if key in catalog.in_doubt else _decode_plain_entry(row, value)
            record, shard = b"", b""
            if entry is not None and (entry.shard or not _has_shard_files(entry.record)):
                record = entry.record
                if op.shards and entry.shard:
                    shard = row_format.decode_inline_shard_field(entry.shard)
                    if not shard:
                        stored = RegisterEntry(entry.epoch, True, entry)
                        shard = bytes(catalog.read_inline_shard(key, stored) or b"")
                        room -= max(SEEK_BYTES - len(shard), 0)
            # The record counts even if it is not sent, so that the pages of all sources end at the same key.
            room -= len(key) + len(record) + len(shard)
            keys.append(key)
            epochs.append(b"" if entry is None else entry.epoch)
            records.append(record)
            shards.append(shard)
        page = drive_ops.RepairPage(
            tuple(keys),
            tuple(epochs),
            tuple(records) if op.records else (),
            tuple(shards) if op.shards else (),
            catalog.floor,
            more,
        )
        return page, catalog.has_unsynced_rows()

    def _select_rows(self, op: drive_ops.ReadRepairPage) -> Iterable[tuple[bytes, bytes]]:
        engine = self._catalog.engine
        if op.keys:
            rows = (REGISTER + key for key in op.keys)
            return ((row, value) for row in rows if (value := engine.get(row)) is not None)
        end = REGISTER + op.end + b"\0" if op.end else row_format.prefix_upper_bound(REGISTER)
        return engine.scan(REGISTER + op.after + b"\0", end)


def _decode_plain_entry(row: bytes, value: bytes) -> EntryRow | None:
    """Returns a register's only entry, or None if it has another number, a newer promise or a corrupt row."""
    try:
        register = row_format.decode_register(row, value)
    except DriveError:
        return None
    entries = register.entries
    return entries[0] if len(entries) == 1 and entries[0].epoch == register.highest else None


def _has_shard_files(record: bytes) -> bool:
    try:
        return rec.has_shard_files(record)
    except rec.RecordError:
        return True  # withholds the record, so the key is repaired singly
