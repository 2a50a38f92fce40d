"""A drive's open metadata catalog: its RocksDB database, unwritten changes and in-memory indexes.

All operations from one socket read are applied in order to an overlay, which `write_pending_batch` writes as one
atomic, numbered RocksDB batch. The flusher advances `durable` to the last batch written before its flush began. A row
changed by a synced operation is marked with its batch number, and replies about that row wait until it is durable, so
no reply reveals state that a power failure could undo. Commit flags, discards and queue rows are not marked, because
they stay true even if this drive loses them.

Callers hold the serving lock, except for `durable` and `sync_segments` (the flusher) and `add_staged_file` (file
threads).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from operator import attrgetter
from typing import NamedTuple

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.bucket_labels import CATALOG_PREFIX as BUCKET_KEY_PREFIX
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import KeyRegister, RegisterEntry
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.backlog import Backlog
from node.storage_engine.catalog.bucket_index import BucketIndex
from node.storage_engine.catalog.deleted_runs import DeletedRuns
from node.storage_engine.catalog.garbage_samples import GarbageSamples
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.catalog.segment_store import SegmentStore
from node.storage_engine.catalog.shard_file_space import ShardFileSpace
from node.storage_engine.catalog.usage_counters import UsageCounters
from node.storage_engine.errors import DriveError, UnsupportedCatalogError
from node.storage_engine.segment_files import SegmentDirectory

DRIVE_REGISTERS_KEPT = 2048  # decoded registers cached for the next operation
DRIVE_SUMMARIES_KEPT = 256  # large rows that a read need not load again; at most 1.2 MiB
DRIVE_FENCES_KEPT = 4096  # buckets whose fence, or lack of one, is cached

# Reference changes of shard files: (data id, new row, whether a staged file is consumed).
References = list[tuple[bytes, row_format.ShardFileRow | None, bool]]
MAX_KEY_BYTES = 4096
_UNSYNCED = 1024  # minimum number of marked rows before pruning
_payload = attrgetter("payload")
_NOTHING = KeyRegister()  # the register of an unknown key


class RowSummary(NamedTuple):
    """A register row with one entry and no inline shard, in which an id stands for the record."""

    highest: bytes
    epoch: bytes
    base: bytes
    record_id: bytes


class Catalog:
    """The metadata database of one drive. Construction loads the indexes and may raise DriveError(CORRUPT)."""

    def __init__(
        self,
        engine: RocksDatabase,
        drive_id: bytes,
        wall: Callable[[], float],
        segment_directory: SegmentDirectory,
        *,
        slot: int | None = None,
        new_cluster: bool = True,
        fresh: bool = True,
        no_parity: bool = False,
    ) -> None:
        """`new_cluster` means that an empty catalog needs no rebuild, because the cluster is being bootstrapped.

        `fresh` means that the drive was just formatted. Otherwise an empty catalog has lost its data. `slot` is the
        drive's position in its erasure set. The caller must run `recover_segments` before it uses the catalog.
        """
        self.slot = slot
        self.no_parity = no_parity  # nothing can be repaired, so even damaged data is kept
        self.uses_segments = False
        self.segments = SegmentStore(self, segment_directory)
        self.engine = engine
        self.wall = wall
        self.read_tombstone_clock = wall  # replaced by TombstoneOps, which watches it for steps
        self.in_doubt: dict[bytes, dict[bytes, float]] = {}
        # Keys whose in-doubt epoch is their only entry, so that committing it drops nothing.
        self.alone: dict[bytes, tuple[bytes, rec.UsageDelta]] = {}
        self.backlog = Backlog(self)
        self.scrub = drive_ops.ScrubState()
        self.cached_fences: dict[bytes, int] = {}  # see load_bucket_fence
        self.staged: dict[bytes, row_format.StagedFileRow] = {}
        self.floor = ep.ZERO
        self.view = 0
        self.unlinks: list[bytes] = []  # files to delete once the batch is durable
        self.durable = 0
        self.written = 0
        self._rows: dict[bytes, bytes | None] = {}
        self._shards: dict[bytes, bytes | None] = {}
        self.cached_registers: dict[bytes, KeyRegister] = {}
        self.summaries: dict[bytes, RowSummary] = {}  # by key, until its row changes
        self._unsynced: dict[bytes, int] = {}
        self._unsynced_most = _UNSYNCED  # prune durable rows at this size
        self.marked = 0  # the last batch with a marked row
        self.usage = UsageCounters(self)
        self.bucket_index = BucketIndex(self)
        self.deleted_runs = DeletedRuns()
        self.garbage = GarbageSamples(self.put_number)
        self.file_space = ShardFileSpace(self)
        self.was_clean = self._validate_or_init(drive_id, new_cluster, fresh=fresh)
        self.is_converting = self.get(row_format.ROW_CONVERSION) is not None
        self.rebuilding = self.get(row_format.ROW_REBUILDING) is not None
        self.lacks_data = self.get(row_format.ROW_INCOMPLETE) is not None
        self._load_indexes()

    # ---- opening and closing ---------------------------------------------------------------------
    def _validate_or_init(self, drive_id: bytes, new_cluster: bool, *, fresh: bool) -> bool:
        known = self.get(row_format.ROW_DRIVE)
        if known is None:
            if self.get(row_format.ROW_FORMAT) is not None or not fresh:
                raise DriveError(DriveFault.CORRUPT, "the catalog has lost its drive id")
            self.put_with_checksum(row_format.ROW_DRIVE, drive_id)
            self.put_number(row_format.ROW_FORMAT, row_format.BLOB_FORMAT)
            if not new_cluster:
                self.put_with_checksum(row_format.ROW_REBUILDING, b"")
            self.usage.mark_accurate()
            clean = True
        else:
            if row_format.verify_checksum(row_format.ROW_DRIVE, known) != drive_id:
                raise DriveError(DriveFault.CORRUPT, "the catalog belongs to another drive")
            stored = self._get_number(row_format.ROW_FORMAT)
            if stored not in (row_format.BLOB_FORMAT, row_format.SEGMENT_FORMAT):
                raise UnsupportedCatalogError(
                    DriveFault.CORRUPT, "the catalog's format is not supported by this release"
                )
            self.uses_segments = stored == row_format.SEGMENT_FORMAT
            clean = self.get(row_format.ROW_CLEAN) is not None
        self.delete(row_format.ROW_CLEAN)
        self.write_pending_batch()
        self.engine.sync_wal()
        return clean

    def enable_segments(self) -> None:
        """Switches to format 2, and schedules the conversion of the shards that format 1 has stored."""
        if not self.uses_segments:
            self.uses_segments = self.is_converting = True
            self.put_number(row_format.ROW_FORMAT, row_format.SEGMENT_FORMAT)
            self.put_with_checksum(row_format.ROW_CONVERSION, b"")
            self.mark_unsynced(row_format.ROW_FORMAT)
            self.bucket_index.store_count()
            self.usage.store_checksum_validity()

    def estimate_unconverted_bytes(self) -> int:
        """Returns the size of the blob shards, which is 0 exactly when none is left to convert. Thread-safe."""
        if self.uses_segments and not self.is_converting:
            return 0
        return max(int(self.is_converting), self.engine.estimate_inline_shard_bytes())

    def _load_indexes(self) -> None:
        floor = self.get(row_format.ROW_FLOOR)
        if floor is not None:
            self.floor = row_format.verify_checksum(row_format.ROW_FLOOR, floor)
        self.placement = self._get_number(row_format.ROW_PLACEMENT)
        self.sealed = self._get_number(row_format.ROW_SEALED)
        self.is_move = False  # of the running operation (drive_ops.Placed)
        self.view = self._get_number(row_format.ROW_VIEW)
        in_doubt = self.scan_rows(row_format.IN_DOUBT)
        for since_s, row in sorted((row_format.decode_timestamp(r, v), r) for r, v in in_doubt):
            key, epoch = row_format.parse_in_doubt_row_key(row)
            self.in_doubt.setdefault(key, {})[epoch] = since_s
        for row, value in self.scan_rows(row_format.STAGED):
            self.staged[row[1:]] = row_format.decode_staged(row, value)
        self.usage.load(self.scan_rows(row_format.USAGE))
        self.bucket_index.load()
        self.file_space.load()
        self.scrub = self._load_scrub_state()
        self.backlog.load(is_trusted=self.uses_segments)

    def _load_scrub_state(self) -> drive_ops.ScrubState:
        row = self.get(row_format.ROW_SCRUB)
        try:
            return (
                drive_ops.ScrubState()
                if row is None
                else row_format.decode_scrub(row_format.ROW_SCRUB, row)
            )
        except DriveError:
            return drive_ops.ScrubState()  # only progress is lost; the pass restarts

    def restart_scrub(self) -> None:
        self.scrub = drive_ops.ScrubState(started_s=self.wall(), finished_s=self.scrub.finished_s)
        self.put(row_format.ROW_SCRUB, row_format.encode(row_format.ROW_SCRUB, self.scrub))

    def scan_rows(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the written rows of one kind whose key follows `after`. The pending batch is not included."""
        start = prefix + (after + b"\0" if after else b"")
        return self.engine.scan(start, row_format.prefix_upper_bound(prefix))

    def close(self, *, clean: bool) -> None:
        """Writes the last batch and closes. `clean` means that the next start needs no sweep."""
        try:
            self.sync_segments()
            if clean:
                self.put_with_checksum(row_format.ROW_CLEAN, b"")
            self.write_pending_batch()
            self.engine.sync_wal()
        finally:
            self.segments.close()
            self.engine.close()

    # ---- rows ------------------------------------------------------------------------------------
    def get(self, row: bytes) -> bytes | None:
        if row in self._rows:
            return self._rows[row]
        return self.engine.get(row)

    def put(self, row: bytes, value: bytes) -> None:
        self._rows[row] = value

    def put_with_checksum(self, row: bytes, payload: bytes) -> None:
        self.put(row, row_format.append_checksum(row, payload))

    def put_number(self, row: bytes, number: int) -> None:
        self.put(row, row_format.encode_bucket_generation(row, number))

    def _get_number(self, row: bytes) -> int:
        value = self.get(row)
        return 0 if value is None else row_format.decode_bucket_generation(row, value)

    def delete(self, row: bytes) -> None:
        self._rows[row] = None

    def measure_pending_batch(self) -> int:
        return sum(len(row) + len(value or b"") for row, value in self._rows.items())

    def write_pending_batch(self) -> bool:
        """Writes the pending batch and returns False if it was empty. A DriveError condemns the drive."""
        if self.usage.changed:
            self.usage.write_changes()
        if self.backlog.changed:
            self.backlog.write_changes()
        if self.segments.table.changed:
            self.segments.table.write_changes()
        if not self._rows and not self._shards:
            return False
        batch, shards = self._rows, self._shards
        self._rows, self._shards = {}, {}
        self.engine.write(batch, shards)
        self.written += 1
        return True

    # ---- durability tracking ----
    def sync_segments(self) -> None:
        """Syncs new shards. It must precede a sync of the log that acknowledges them."""
        if self.segments.position != self.segments.marked:
            self.segments.sync()

    def mark_unsynced(self, row: bytes) -> None:
        """Records that a synced operation changes this row in the pending batch."""
        if self.marked <= self.durable:
            self._unsynced.clear()
        self._unsynced[row] = self.marked = self.written + 1
        if len(self._unsynced) >= self._unsynced_most:
            durable = self.durable
            self._unsynced = {name: at for name, at in self._unsynced.items() if at > durable}
            self._unsynced_most = max(_UNSYNCED, 2 * len(self._unsynced))

    def is_unsynced(self, row: bytes) -> bool:
        """Returns whether a power failure could still undo a synced operation's change to this row."""
        return self._unsynced.get(row, 0) > self.durable

    def has_unsynced_rows(self) -> bool:
        return self.marked > self.durable

    # ---- registers -------------------------------------------------------------------------------
    def load_key_state(self, key: bytes) -> KeyRegister:
        data = self.load_register_row(key)
        return _NOTHING if data is None else self.add_commit_flags(key, data)

    def load_register_row(self, key: bytes) -> row_format.RegisterRow | None:
        if not 0 < len(key) <= MAX_KEY_BYTES:
            raise invalid_key_error(key)
        row = row_format.REGISTER + key
        value = self._rows[row] if row in self._rows else self.engine.get(row)
        return None if value is None else row_format.decode_register(row, value)

    def add_commit_flags(self, key: bytes, data: row_format.RegisterRow) -> KeyRegister:
        in_doubt = self.in_doubt.get(key, ())
        entries: tuple[RegisterEntry, ...] = ()
        for entry in data.entries:  # there is mostly one, and a comprehension costs more than it
            entries += (RegisterEntry(entry.epoch, entry.epoch not in in_doubt, entry),)
        return KeyRegister(data.highest, entries)

    def store_in_doubt_write(self, key: bytes, register: KeyRegister, epoch: bytes) -> None:
        self.store_key_state(key, register)
        self.mark_unsynced(row_format.REGISTER + key)
        since_s = self.wall()
        row = row_format.make_in_doubt_row_key(key, epoch)
        self._rows[row] = row_format.encode_timestamp(row, since_s)
        self.in_doubt.setdefault(key, {})[epoch] = since_s

    def store_in_doubt_writes(self, registers: Mapping[bytes, row_format.RegisterRow]) -> None:
        """Like `store_in_doubt_write`, for keys that had no write in doubt and are not in the bucket index.

        Rows of one kind are added together, because RocksDB inserts neighbors faster.
        """
        rows, since_s = [row_format.REGISTER + key for key in registers], self.wall()
        self._rows.update(
            zip(rows, map(row_format.encode, rows, registers.values(), strict=False), strict=True)
        )
        self.mark_unsynced(rows[0])
        self._unsynced.update(dict.fromkeys(rows, self.marked))
        for key, register in registers.items():
            self.cached_registers.pop(key, None)
            self.summaries.pop(key, None)
            if self.deleted_runs.runs:
                self.deleted_runs.exclude(row_format.REGISTER + key)
            row = row_format.make_in_doubt_row_key(key, register.highest)
            self._rows[row] = row_format.encode_timestamp(row, since_s)
            self.in_doubt[key] = {register.highest: since_s}

    def cache_key_state(self, key: bytes, register: KeyRegister) -> None:
        """Caches a register until the key changes, to save the next operation a read."""
        if len(self.cached_registers) >= DRIVE_REGISTERS_KEPT:
            self.cached_registers.clear()
        self.cached_registers[key] = register

    def summarize_row(self, key: bytes, record_id: bytes) -> RowSummary | None:
        """Returns the summary of a key's row if its only entry is this record. Repeated calls read nothing."""
        summary = self.summaries.pop(key, None)
        if summary is None:
            data = self.load_register_row(key)
            if data is None or len(data.entries) != 1 or data.entries[0].shard:
                return None
            (row,) = data.entries
            stored_id = rec.identify(row.epoch, row.record)
            summary = RowSummary(data.highest, row.epoch, row.base, stored_id)
            if len(self.summaries) >= DRIVE_SUMMARIES_KEPT:
                del self.summaries[next(iter(self.summaries))]
        self.summaries[key] = summary
        return summary if summary.record_id == record_id else None

    def advance_epoch_floor(self, floor: bytes) -> None:
        if floor > self.floor:
            self.floor = floor
            self.put_with_checksum(row_format.ROW_FLOOR, floor)
            self.mark_unsynced(row_format.ROW_FLOOR)

    def store_key_state(self, key: bytes, register: KeyRegister) -> None:
        self.cached_registers.pop(key, None)
        self.summaries.pop(key, None)
        row = row_format.REGISTER + key
        if self.deleted_runs.runs:
            self.deleted_runs.exclude(row)
        if key.startswith(BUCKET_KEY_PREFIX):
            self.bucket_index.update(key, [entry.payload for entry in register.entries])
        if not register.entries and register.highest <= self.floor:
            self.delete(row)
            return
        entries = tuple(map(_payload, register.entries))
        self._rows[row] = row_format.encode(row, row_format.RegisterRow(register.highest, entries))

    def clear_in_doubt_marker(self, key: bytes, epoch: bytes) -> None:
        epochs = self.in_doubt.get(key)
        if epochs is None or epochs.pop(epoch, None) is None:
            return
        self.cached_registers.pop(key, None)
        if not epochs:
            del self.in_doubt[key]
            self.alone.pop(key, None)
        self._rows[row_format.make_in_doubt_row_key(key, epoch)] = None

    # ---- bucket fences ----
    def load_bucket_fence(self, bucket: bytes) -> int:
        """Returns the highest generation of a bucket that this drive refuses, or -1. Raises DriveError."""
        row = row_format.BUCKET + bucket
        value = self.get(row)
        fence = -1 if value is None else row_format.decode_bucket_generation(row, value)
        if len(self.cached_fences) >= DRIVE_FENCES_KEPT:
            self.cached_fences.clear()
        self.cached_fences[bucket] = fence
        return fence

    def advance_bucket_fence(self, bucket: bytes, generation: int) -> None:
        if generation > self.load_bucket_fence(bucket):
            self.cached_fences[bucket] = generation
            self.put_number(row_format.BUCKET + bucket, generation)
            self.mark_unsynced(row_format.BUCKET + bucket)

    # ---- inline shards ---------------------------------------------------------------------------
    def read_inline_shard(
        self, key: bytes, entry: RegisterEntry, *, evict: bool = False
    ) -> drive_ops.Shard | None:
        """Returns an entry's shard, b"" if it is lost or corrupt, or None after a read error, which may be transient.

        `evict` keeps it out of the page cache.
        """
        field = entry.payload.shard
        if field == row_format.SHARD_APART:
            return self._read_blob_shard(key + entry.epoch)
        if shard := row_format.decode_inline_shard_field(field):
            return shard
        location = row_format.decode_shard_location(field)
        if location is None:
            return b""
        return self.segments.read(location, key, entry.epoch, evict=evict)

    def _read_blob_shard(self, row: bytes) -> drive_ops.Shard | None:
        try:
            value = self._shards[row] if row in self._shards else self.engine.get_inline_shard(row)
            return b"" if value is None else row_format.verify_checksum(row, memoryview(value))
        except DriveError as error:  # the reader uses another drive and reports this one
            return None if error.fault is DriveFault.IO else b""

    def store_inline_shard(self, key: bytes, epoch: bytes, shard: drive_ops.Shard) -> bytes:
        """Stores a shard that is too large to embed, and returns the entry's shard field. Raises DriveError."""
        if self.uses_segments:
            return row_format.encode_shard_location(self.segments.append(key, epoch, shard))
        self._shards[key + epoch] = row_format.append_checksum(key + epoch, shard)
        return row_format.SHARD_APART

    def release_inline_shard(self, key: bytes, epoch: bytes, field: bytes) -> None:
        """Frees the shard that an entry's shard field refers to, if it is not embedded."""
        if field == row_format.SHARD_APART:
            self._shards[key + epoch] = None
        elif (location := row_format.decode_shard_location(field)) is not None:
            self.segments.release(location)

    def is_in_missing_segment(self, field: bytes) -> bool:
        location = row_format.decode_shard_location(field)
        return location is not None and self.segments.is_missing(location)

    # ---- tombstones ------------------------------------------------------------------------------
    @property
    def tombstones(self) -> int:
        return self.backlog.tombstones

    def index_tombstone(self, key: bytes, *, known: bool) -> None:
        """Writes or refreshes the row by which the collector finds a tombstone.

        `known` means that the row exists. Looking up an absent row would double the cost of a delete.
        """
        row = row_format.TOMBSTONE + key
        if not known:
            self.backlog.record_tombstone_change(row, 1)
        self.put(row, row_format.encode_timestamp(row, self.read_tombstone_clock()))

    def index_new_tombstones(self, keys: Collection[bytes]) -> None:
        since_s = self.read_tombstone_clock()
        for key in keys:
            row = row_format.TOMBSTONE + key
            self.backlog.record_tombstone_change(row, 1)
            self._rows[row] = row_format.encode_timestamp(row, since_s)

    def ensure_tombstone_indexed(self, key: bytes) -> None:
        """Restores a tombstone's row if it is missing. The scrub calls this."""
        if self.get(row_format.TOMBSTONE + key) is None:
            self.index_tombstone(key, known=False)

    def unindex_tombstone(self, key: bytes) -> None:
        row = row_format.TOMBSTONE + key
        if self.get(row) is not None:
            self.backlog.record_tombstone_change(row, -1)
            self.garbage.record_unindexed_tombstone(row)
            self.delete(row)

    # ---- the repair queue ------------------------------------------------------------------------
    @property
    def queue_depth(self) -> int:
        return self.backlog.repairs

    def get_repair_entry(self, key: bytes) -> row_format.IndexedQueueRow | None:
        row = row_format.QUEUE + key
        value = self.get(row)
        return None if value is None else self.decode_repair_entry(row, value)

    def decode_repair_entry(self, row: bytes, value: bytes) -> row_format.IndexedQueueRow | None:
        """Decodes a repair entry. A corrupt one is dropped; the other drives have the same entry."""
        try:
            return row_format.decode_indexed_queue(row, value)
        except DriveError:
            self.backlog.restart_count()
            self.delete(row)
            return None

    def enqueue_repair(self, key: bytes, epoch: bytes, missed: tuple[int, ...]) -> None:
        """Adds or extends a key's repair entry. An epoch older than the queued one is ignored."""
        old = self.get_repair_entry(key)
        since_s = self.wall()
        if old is not None:
            if old.epoch > epoch:
                return
            since_s = old.since_s
            if old.epoch == epoch:
                missed = tuple(sorted({*old.missed, *missed}))
        self.backlog.store_repair_entry(key, old, row_format.RepairQueueRow(epoch, since_s, missed))

    def enqueue_own_repair(self, key: bytes, epoch: bytes) -> None:
        """Queues the repair of a version on this drive. It joins an entry for a newer version, if there is one."""
        if self.slot is not None:
            old = self.get_repair_entry(key)
            self.enqueue_repair(key, epoch if old is None else max(epoch, old.epoch), (self.slot,))

    def dequeue_repair(self, key: bytes, epoch: bytes, slots: tuple[int, ...] = ()) -> None:
        """Removes `slots`, or all slots if it is empty, from a key's repair entry."""
        old = self.get_repair_entry(key)
        if old is None or old.epoch > epoch:
            return
        left = tuple(slot for slot in old.missed if slot not in slots) if slots else ()
        new = row_format.RepairQueueRow(old.epoch, old.since_s, left) if left else None
        self.backlog.store_repair_entry(key, old, new)

    # ---- shard file references ----
    def get_shard_file_row(self, data_id: bytes) -> row_format.ShardFileRow | None:
        row = row_format.DATA + data_id
        value = self.get(row)
        return None if value is None else row_format.decode_data(row, value)

    def is_file_referenced(self, data_id: bytes) -> bool:
        return data_id in self.staged or self.get_shard_file_row(data_id) is not None

    def shard_file_size(self, data_id: bytes) -> int:
        """Returns the size of a referenced shard file, or 0 if it is unknown."""
        try:
            known = self.get_shard_file_row(data_id)
        except DriveError:
            return 0
        return 0 if known is None else known.size

    def add_staged_file(self, data_id: bytes, size: int) -> None:
        """Records a complete, synced file. File threads call this, so it writes its own batch."""
        staged = row_format.StagedFileRow(size, self.wall())
        row = row_format.STAGED + data_id
        self.engine.write({row: row_format.encode(row, staged)}, {})
        self.staged[data_id] = staged

    def drop_staged_file(self, data_id: bytes) -> None:
        if self.staged.pop(data_id, None) is not None:
            self.delete(row_format.STAGED + data_id)

    def compute_refcount_changes(
        self,
        added: rec.Record | None,
        dropped_entries: Collection[RegisterEntry],
        *,
        bare: bool = False,
    ) -> References:
        """Computes the changes to shard file reference counts when a record is added and entries are dropped.

        Raises DriveError(NOT_FOUND) if `added` refers to a missing file, unless it is `bare`.
        """
        if not dropped_entries and (added is None or added.inline or not added.parts):
            return []
        delta: dict[bytes, int] = (
            dict.fromkeys(shard_file_ids(added), 1) if added is not None else {}
        )
        for entry in dropped_entries:
            if entry.payload.shard or not rec.has_shard_files(entry.payload.record):
                continue
            for data_id in shard_file_ids(rec.decode(entry.payload.record)):
                delta[data_id] = delta.get(data_id, 0) - 1
        if not delta:
            return []
        wanted = shard_file_ids(added) if added is not None else frozenset()
        plan: References = []
        for data_id, change in delta.items():
            known = self.get_shard_file_row(data_id)
            staged = self.staged.get(data_id) if data_id in wanted else None
            if known is None and staged is None:
                if data_id not in wanted:
                    continue
                if not bare:
                    raise DriveError(DriveFault.NOT_FOUND, f"shard file {data_id.hex()}")
            size = staged.size if staged is not None else known.size if known is not None else 0
            references = (known.references if known is not None else 0) + change
            row = row_format.ShardFileRow(size, references) if references > 0 else None
            plan.append((data_id, row, staged is not None))
        return plan

    def apply_refcount_changes(self, plan: References) -> None:
        for data_id, data, staged in plan:
            if staged:
                self.drop_staged_file(data_id)
            row = row_format.DATA + data_id
            size = self.shard_file_size(data_id)
            self.file_space.record_reference(data_id, size, None if data is None else data.size)
            if data is not None:
                self.put(row, row_format.encode(row, data))
            else:
                self.delete(row)
                if data_id not in self.staged:
                    self.release_shard_file(data_id, size)

    def release_shard_file(self, data_id: bytes, size: int) -> None:
        """Has an unreferenced file unlinked after this batch is durable, even if the process restarts first."""
        self.file_space.record_release(data_id, size)
        self.unlinks.append(data_id)


def invalid_key_error(key: bytes) -> DriveError:
    return DriveError(DriveFault.BAD_REQUEST, f"invalid key length: {len(key)} bytes")


def shard_file_ids(record: rec.Record) -> frozenset[bytes]:
    if record.inline:
        return frozenset()
    return frozenset(part.data_id for part in record.parts if part.data_id)
