"""Adds to a slot the records that another drive holds for the same place in the erasure set (decision 0069).

The rules of repair apply, so a record replaces neither a newer one nor a deletion. Each key is one atomic batch, and a
repetition skips it. Shard files are only referenced here; node.storage_engine.salvage.retired_shards copies them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from node.base.config.drive_reserve import DEFAULT_RESERVE
from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.register import KeyRegister, RegisterEntry, apply_fence
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.rebuild_ops import RebuildOps
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.salvage.catalog_remains import CatalogView, is_valid_row, open_view
from node.storage_engine.salvage.recovered_rows import Progress
from node.storage_engine.salvage.retired_shards import give_to_owner_of, read_shard
from node.storage_engine.segment_files import SegmentDirectory
from node.storage_engine.segments.recovery import recover_segments


@contextlib.contextmanager
def open_catalog(slot: Path, slot_id: bytes) -> Iterator[Catalog]:
    engine = RocksDatabase(str(slot / folder_files.CATALOG))
    try:
        catalog = Catalog(engine, slot_id, time.time, SegmentDirectory(str(slot)), fresh=False)
        with contextlib.closing(catalog.segments):
            recover_segments(catalog)
            yield catalog
            catalog.sync_segments()
            catalog.write_pending_batch()
            engine.sync_wal()
    finally:
        engine.close()
        for folder in filter(
            Path.exists, (slot / folder_files.CATALOG, slot / folder_files.SEGMENTS)
        ):
            for file in (folder, *folder.iterdir()):
                give_to_owner_of(slot / folder_files.CATALOG, file)


class SlotMerge:
    def __init__(self, catalog: Catalog, slot: Path, old: Path) -> None:
        self._catalog, self._old = catalog, old
        self._keys = KeyOps(catalog, folder_files.FreeSpace(str(slot), DEFAULT_RESERVE))
        checkpoint, _ = RebuildOps(catalog).load_checkpoint(drive_ops.LoadRebuildCheckpoint())
        assert isinstance(checkpoint, drive_ops.RebuildCheckpoint)
        self._checkpoint, self._failed_keys = checkpoint, frozenset(checkpoint.failed_keys)
        self.floor = checkpoint.floor
        self.inline_shards = 0

    def copy_records(self, work: Path, progress: Progress) -> bool:
        """Returns whether the old slot knew every key, so that the two together do."""
        folder = self._old / folder_files.CATALOG
        with open_view(folder, work / "merged", is_strict=True) as view:
            if view is None or not view.lacks(row_format.ROW_ROLLED_BACK):
                return False
            if view.sequence < read_synced_sequence(str(folder)):
                return False
            for done, (row, value) in enumerate(view.scan(), 1):
                progress("Merging rows of the old catalog", done, 0)
                if row[:1] == row_format.REGISTER:
                    self._copy_key(view, row[1:], row_format.decode_register(row, value))
                elif row[:1] == row_format.BUCKET:
                    generation = row_format.decode_bucket_generation(row, value)
                    self._catalog.advance_bucket_fence(row[1:], generation)
                elif row == row_format.ROW_FLOOR:
                    self.floor = max(self.floor, row_format.verify_checksum(row, value))
                self._catalog.write_pending_batch()
                self._catalog.durable = self._catalog.written  # no reply waits, so track no rows
            return not view.is_damaged and view.lacks(row_format.ROW_REBUILDING)

    def _copy_key(self, view: CatalogView, key: bytes, old: row_format.RegisterRow) -> None:
        catalog, checkpoint = self._catalog, self._checkpoint
        if (checkpoint.ended or key <= checkpoint.after) and key not in self._failed_keys:
            return  # it is rebuilt, or else it was deleted and its tombstone collected
        for entry in old.entries:
            register = catalog.load_key_state(key)
            is_known = register.find_entry(entry.epoch) or entry.epoch <= catalog.floor
            if is_known or any(e.decided and e.epoch > entry.epoch for e in register.entries):
                continue
            record, name = rec.decode(entry.record), key + entry.epoch
            stored = read_shard(self._old, name, entry.shard)
            shard = row_format.verify_checksum(name, stored) if is_valid_row(name, stored) else b""
            is_bare = not shard and bool(entry.shard or rec.has_shard_files(entry.record))
            if view.lacks(row_format.make_in_doubt_row_key(key, entry.epoch)):
                self._keys.repair(
                    drive_ops.Repair(key, entry.record, shard, old.highest, True, is_bare)
                )
            else:
                self._add_in_doubt(key, register, entry, record, shard)
            self.inline_shards += bool(shard)
        if catalog.rebuilding:
            catalog.store_key_state(key, apply_fence(catalog.load_key_state(key), old.highest))

    def _add_in_doubt(
        self,
        key: bytes,
        register: KeyRegister,
        entry: row_format.EntryRow,
        record: rec.Record,
        shard: bytes,
    ) -> None:
        """Keeps the vote as it was, because the write may have been acknowledged."""
        catalog, field = self._catalog, row_format.encode_inline_shard_field(shard)
        if field == row_format.SHARD_APART:
            field = catalog.store_inline_shard(key, entry.epoch, shard)
        elif entry.shard and not shard:
            field = row_format.SHARD_LOST
        catalog.apply_refcount_changes(catalog.compute_refcount_changes(record, (), bare=True))
        added = RegisterEntry(entry.epoch, False, replace(entry, shard=field))
        entries = tuple(sorted((*register.entries, added), key=lambda each: each.epoch))
        after = KeyRegister(max(register.highest, entry.epoch), entries)
        catalog.store_in_doubt_write(key, after, entry.epoch)
        if record.kind == rec.RecordKind.TOMBSTONE:
            catalog.ensure_tombstone_indexed(key)
