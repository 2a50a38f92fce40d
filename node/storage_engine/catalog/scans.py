"""Range scans of a drive's metadata for listings, redundancy scans and tombstone collection."""

from __future__ import annotations

from collections.abc import Iterable

from erasure.errors import LayoutError
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import RegisterEntry
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog, shard_file_ids
from node.storage_engine.catalog.listing_scan import ListingScan
from node.storage_engine.errors import DriveError

MAX_PAGE = 10_000
_MAX_TOMBSTONES_SEEN = 5_000  # rows examined per request
_MAX_PAGE_DATA = 20_000  # shard files listed per ListEntries page


class ScanOps:
    """Handles scan operations. Each first writes the pending batch, so that the scan includes it."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def list_objects(self, op: drive_ops.Scan) -> tuple[drive_ops.Reply, bool]:
        if self._catalog.rebuilding:
            raise DriveError(DriveFault.REBUILDING, "this drive was replaced and is being rebuilt")
        self._catalog.write_pending_batch()
        return ListingScan(self._catalog, op).run(), self._catalog.has_unsynced_rows()

    def list_catalog_entries(self, op: drive_ops.ListEntries) -> tuple[drive_ops.Reply, bool]:
        """Lists keys. A key with a corrupt row or lost data has kind 0 and an empty epoch, and needs repair."""
        catalog = self._catalog
        catalog.write_pending_batch()
        may_match = op.known and not op.epochs and not catalog.segments.missing
        if may_match and self._compute_catalog_page_digest(op) == op.known:
            return drive_ops.CatalogPage(
                (), catalog.floor, False, True, catalog.rebuilding
            ), catalog.has_unsynced_rows()
        limit = min(max(op.limit, 0), MAX_PAGE)
        found: list[drive_ops.CatalogEntry] = []
        named = 0
        more = False
        for row, value in catalog.scan_rows(row_format.REGISTER, op.after):
            if len(found) >= limit or named > _MAX_PAGE_DATA:
                more = True
                break
            entry = self._build_catalog_entry(row, value, epochs=op.epochs)
            if entry is not None:
                found.append(entry)
                named += len(entry.data)
        page = drive_ops.CatalogPage(tuple(found), catalog.floor, more, False, catalog.rebuilding)
        return page, catalog.has_unsynced_rows()

    def read_catalog_entries(self, op: drive_ops.ReadEntries) -> tuple[drive_ops.Reply, bool]:
        catalog = self._catalog
        names = (row_format.REGISTER + key for key in op.keys[:MAX_PAGE])
        rows = [(row, value) for row in names if (value := catalog.get(row)) is not None]
        may_match = op.known and not catalog.segments.missing
        if may_match and _hash_register_rows(rows, MAX_PAGE) == op.known:
            page = drive_ops.CatalogPage((), catalog.floor, False, True)
        else:
            entries = (self._build_catalog_entry(*item, epochs=False) for item in rows)
            page = drive_ops.CatalogPage(tuple(filter(None, entries)), catalog.floor, False)
        return page, catalog.has_unsynced_rows()

    def _compute_catalog_page_digest(self, op: drive_ops.ListEntries) -> bytes:
        """Returns the digest of a ListEntries page, at a fraction of the cost of building it."""
        limit = min(max(op.limit, 0), MAX_PAGE)
        return _hash_register_rows(self._catalog.scan_rows(row_format.REGISTER, op.after), limit)

    def _build_catalog_entry(
        self, row: bytes, value: bytes, *, epochs: bool
    ) -> drive_ops.CatalogEntry | None:
        key = row[1:]
        try:
            register = row_format.decode_register(row, value)
            if not register.entries:
                if not epochs:
                    return None
                return drive_ops.CatalogEntry(key, register.highest, b"", False, 0, False)
            newest = register.entries[-1]
            record = rec.decode(newest.record)
        except DriveError, rec.RecordError:
            return drive_ops.CatalogEntry(key, ep.ZERO, b"", False, 0, False)
        if newest.shard == row_format.SHARD_LOST or self._catalog.is_in_missing_segment(
            newest.shard
        ):
            return drive_ops.CatalogEntry(key, register.highest, b"", False, 0, False)
        data = [
            (data_id, self._catalog.shard_file_size(data_id) or _expected_size(record, data_id))
            for data_id in sorted(shard_file_ids(record))
        ]
        decided = newest.epoch not in self._catalog.in_doubt.get(key, ())
        alone = len(register.entries) == 1
        return drive_ops.CatalogEntry(
            key, register.highest, newest.epoch, decided, record.kind, alone, tuple(data)
        )

    def list_tombstones(self, op: drive_ops.ListTombstones) -> tuple[drive_ops.Reply, bool]:
        """Lists collectable tombstones, and drops the hints of keys that were rewritten or removed."""
        catalog = self._catalog
        catalog.write_pending_batch()
        limit = min(max(op.limit, 1), MAX_PAGE)
        rows = catalog.scan_rows(row_format.TOMBSTONE, op.after)
        found: list[tuple[bytes, bytes, float]] = []
        after = b""
        for seen, (row, value) in enumerate(rows, start=1):
            key = row[1:]
            since_s = self._decode_tombstone_time(row, value)
            if since_s <= op.before_s:
                epoch = self._find_purgeable_tombstone_epoch(key)
                if epoch is not None:
                    found.append((key, epoch, since_s))
            if len(found) >= limit or seen >= _MAX_TOMBSTONES_SEEN:
                after = key
                break
        return drive_ops.TombstonePage(tuple(found), after, catalog.tombstones), False

    def _find_purgeable_tombstone_epoch(self, key: bytes) -> bytes | None:
        """Returns the epoch of a committed tombstone that is the key's only entry. Drops a stale hint."""
        try:
            register = self._catalog.load_key_state(key)
            tombstones = [entry for entry in register.entries if _is_tombstone(entry)]
        except DriveError, rec.RecordError:
            return None  # the scrub finds corrupt rows, and repair restores them
        if not tombstones:
            self._catalog.unindex_tombstone(key)
            return None
        alone = len(register.entries) == 1 and tombstones[0].decided
        return tombstones[0].epoch if alone else None

    @staticmethod
    def _decode_tombstone_time(row: bytes, value: bytes) -> float:
        try:
            return row_format.decode_timestamp(row, value)
        except DriveError:
            return 0.0  # only a hint, so it is safe to treat as old


def _hash_register_rows(rows: Iterable[tuple[bytes, bytes]], limit: int) -> bytes:
    names: list[bytes] = []
    for row, value in rows:
        if len(names) >= limit:
            return drive_ops.hash_page_keys(names, more=True)
        try:
            row_format.verify_checksum(row, value)  # a corrupt row must not match
            if row_format.is_inline_shard_lost(row, value):
                names.append(row[1:])
            elif epoch := row_format.decode_newest_epoch(row, value):
                names.append(row[1:] + epoch)
        except DriveError:
            names.append(row[1:])
    return drive_ops.hash_page_keys(names, more=False)


def _is_tombstone(entry: RegisterEntry) -> bool:
    return rec.is_tombstone(entry.payload.record)


def _expected_size(record: rec.Record, data_id: bytes) -> int:
    """Returns the size of a file that this drive never received. A scan checks the other drives' files against it."""
    part = next(part for part in record.parts if part.data_id == data_id)
    try:
        return part.layout(record.k).shard_file_bytes
    except LayoutError:  # one invalid record must not end the drive's process
        return 0
