"""Scrubs a drive's catalog: verifies metadata and inline shards, and lists the shard files to verify.

Pages are limited by key count and inline bytes, so that client operations are not delayed for long. A corrupt row
is reported by its key. Every stored version is checked, not only the newest. A pass restores the index rows of shards
in segments, and ends by requesting an audit of the segments' counters. A large drive verifies these shards in a phase
of their own (node.storage_engine.catalog.segment_scrub).
"""

from __future__ import annotations

from erasure import frame
from erasure.shard_map import get_shard_maps
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.register import RegisterEntry
from node.base.protocol.stub import is_stub
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog, shard_file_ids
from node.storage_engine.catalog.segment_scrub import (
    SegmentCursor,
    decode_cursor,
    scrub_next_shards,
)
from node.storage_engine.errors import DriveError

KEY_ORDER_ROWS = 4_000_000  # up to this size of the catalog, a hard disk takes hours in key order
_MAX_FILES = 10_000  # listed per page


class ScrubOps:
    """Handles the Scrub and SaveScrubState operations of one drive."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def save_progress(self, op: drive_ops.SaveScrubState) -> tuple[drive_ops.Reply, bool]:
        self._catalog.scrub = op.state
        self._catalog.put(row_format.ROW_SCRUB, row_format.encode(row_format.ROW_SCRUB, op.state))
        return drive_ops.Done(), False

    def scrub_next_keys(self, op: drive_ops.Scrub) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        catalog.write_pending_batch()
        cursor = decode_cursor(op.after)
        if (
            not op.after
            and catalog.uses_segments
            and catalog.engine.estimate_key_count() > KEY_ORDER_ROWS
        ):
            cursor = SegmentCursor(last=catalog.segments.next_number - 1)
        if cursor is not None and cursor.segment <= cursor.last:
            return scrub_next_shards(catalog, cursor, op.inline_bytes), False
        faults: list[tuple[bytes, bytes, str]] = []
        files: list[tuple[bytes, bytes, bytes, int]] = []
        keys = size_bytes = 0
        after = b""
        for row, value in catalog.scan_rows(
            row_format.REGISTER, op.after if cursor is None else cursor.key
        ):
            key = row[1:]
            keys += 1
            size_bytes += len(value)
            try:
                register = catalog.load_key_state(key)
                records = [(entry, rec.decode(entry.payload.record)) for entry in register.entries]
            except DriveError, rec.RecordError:
                faults.append((key, ep.ZERO, "row"))
                records = []
            for entry, record in records:
                if record.kind == rec.RecordKind.TOMBSTONE:
                    catalog.ensure_tombstone_indexed(key)
                elif record.inline and record.size:
                    if self._awaits_move(record):
                        continue
                    if cursor is not None and self._was_verified_in_segment(entry, cursor):
                        continue
                    good, read = self._verify_inline_shard(key, entry, record, op)
                    size_bytes += read
                    if not good:
                        faults.append((key, entry.epoch, "inline"))
                else:
                    files += self._list_shard_files(key, entry, record)
            if keys >= op.keys or size_bytes >= op.inline_bytes or len(files) >= _MAX_FILES:
                after = key
                break
        if not after:
            catalog.segments.audit_from = 0
        elif cursor is not None:
            cursor.key = after
            after = cursor.encode()
        return drive_ops.ScrubPage(tuple(faults), tuple(files), after, keys, size_bytes), False

    def _awaits_move(self, record: rec.Record) -> bool:
        """A stub that has outlasted its move has lost its data, and is reported."""
        placement = self._catalog.placement
        return is_stub(record) and ep.placement_revision_of(record.epoch) >= placement

    def _was_verified_in_segment(self, entry: RegisterEntry, cursor: SegmentCursor) -> bool:
        location = row_format.decode_shard_location(entry.payload.shard)
        if location is None or location.segment not in self._catalog.segments.table:
            return False
        return cursor.has_verified(location.segment)

    def _verify_inline_shard(
        self, key: bytes, entry: RegisterEntry, record: rec.Record, op: drive_ops.Scrub
    ) -> tuple[bool, int]:
        location = row_format.decode_shard_location(entry.payload.shard)
        if location is not None:
            self._catalog.segments.table.ensure_indexed(location, key, entry.epoch)
        shard = self._catalog.read_inline_shard(key, entry, evict=True) or b""
        index = get_shard_maps(op.drives_per_node, record.n)[record.rotation][op.slot]
        good = bool(shard) and frame.verify_inline(
            shard, data_id=record.parts[0].data_id, shard=index
        )
        return good, len(shard)

    def _list_shard_files(
        self, key: bytes, entry: RegisterEntry, record: rec.Record
    ) -> list[tuple[bytes, bytes, bytes, int]]:
        names = sorted(shard_file_ids(record))
        return [(key, entry.epoch, name, self._catalog.shard_file_size(name)) for name in names]
