"""Executes the commit protocol's drive operations by updating each key's state machine (register) in the catalog.

Each handler returns (reply, wait). If `wait` is set, the reply is sent only after a flush that began after this
batch was written. Every step that can fail comes before the first row change.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from operator import attrgetter

from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol import register as reg
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import KeyRegister, RegisterEntry
from node.base.protocol.stub import STUB_SHARD
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import (
    MAX_KEY_BYTES,
    Catalog,
    References,
    invalid_key_error,
)
from node.storage_engine.catalog.inherited_repairs import find_inherited_repair
from node.storage_engine.catalog.superseded_commits import SupersededEpochs
from node.storage_engine.catalog.usage_counters import usage_of_key_state
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import FreeSpace

OpResult = tuple[drive_ops.Reply, bool]

_TOMBSTONE = int(rec.RecordKind.TOMBSTONE)  # enum lookups are slow
_ADDED = drive_ops.RepairDone(reg.RepairOutcome.ADDED)
_get_inline_shard_field = attrgetter("payload.shard")
ROW_BYTES = 1088  # approximate size of an inline record's rows, excluding the shard

_NONCURRENT_PREFIX = rec.catalog_key(
    rec.SYSTEM_BUCKET, rec.VERSION_PREFIX
)  # prefix of noncurrent versions
_SYSTEM_PREFIX = rec.catalog_key(rec.SYSTEM_BUCKET, "")
_UPLOAD_PREFIX = rec.catalog_key(rec.SYSTEM_BUCKET, rec.UPLOAD_PREFIX)


class KeyOps:
    """Handles the per-key operations of one drive."""

    def __init__(
        self, catalog: Catalog, space: FreeSpace, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._catalog = catalog
        self._space = space
        self._superseded = SupersededEpochs(monotonic)

    # ---- reading ---------------------------------------------------------------------------------
    def read(self, op: drive_ops.Read) -> OpResult:
        catalog, key = self._catalog, op.key
        if op.known and key not in catalog.in_doubt and (s := catalog.summarize_row(key, op.known)):
            entry = drive_ops.StoredEntry(s.epoch, s.base, True, b"")
            waits = catalog.is_unsynced(row_format.REGISTER + key)
            return drive_ops.KeyState(s.highest, catalog.floor, (entry,)), waits
        data = catalog.load_register_row(key)
        if data is not None and len(data.entries) == 1 and key not in catalog.in_doubt:
            row = data.entries[0]
            shard = row_format.decode_inline_shard_field(row.shard)
            if shard or not row.shard:  # the common case: the row has all that the reply needs
                shard = shard if op.inline else b""
                entry = drive_ops.StoredEntry(row.epoch, row.base, True, row.record, shard)
                waits = catalog.marked > catalog.durable and catalog.is_unsynced(
                    row_format.REGISTER + key
                )
                return drive_ops.KeyState(data.highest, catalog.floor, (entry,)), waits
        register = KeyRegister() if data is None else catalog.add_commit_flags(key, data)
        if catalog.rebuilding and not register.entries:
            raise _rebuilding_error()
        return self._report_state(key, register, op.inline, op.max_shard_bytes)

    def _report_state(
        self, key: bytes, register: KeyRegister, inline: bool, max_shard_bytes: int = 0
    ) -> OpResult:
        catalog, entries = self._catalog, []
        for entry in register.entries:
            row = entry.payload
            is_unwanted = max_shard_bytes and _has_shard_above(row, max_shard_bytes)
            shard = catalog.read_inline_shard(key, entry) if inline and not is_unwanted else b""
            bare = row.shard == row_format.SHARD_LOST or (
                bool(catalog.segments.missing) and catalog.is_in_missing_segment(row.shard)
            )
            entries.append(
                drive_ops.StoredEntry(
                    entry.epoch,
                    row.base,
                    entry.decided,
                    row.record,
                    shard or b"",
                    bare,
                    shard is None,
                )
            )
        highest = reg.effective_highest_epoch(register, catalog.floor)
        waits = catalog.marked > catalog.durable and self._must_flush_before_reply(key, register)
        return drive_ops.KeyState(highest, catalog.floor, tuple(entries)), waits

    def fence(self, op: drive_ops.Fence) -> OpResult:
        catalog = self._catalog
        register = self._load_state_or_raise(op.key)
        fenced = reg.apply_fence(register, op.epoch)
        if fenced is not register:
            catalog.store_key_state(op.key, fenced)
            catalog.mark_unsynced(row_format.REGISTER + op.key)
        inline = op.embedded and all(
            row_format.is_embedded(e.payload.shard) for e in fenced.entries
        )
        return self._report_state(op.key, fenced, inline)

    def _load_state_or_raise(self, key: bytes) -> KeyRegister:
        """Returns a key's register. Raises REBUILDING if a replacement drive has not recovered it.

        Such a drive must not report the key as absent or vote on it, because its earlier promises are lost.
        """
        register = self._catalog.load_key_state(key)
        if self._catalog.rebuilding and not register.entries:
            raise _rebuilding_error()
        return register

    def enable_segments(self, _op: drive_ops.EnableSegments) -> OpResult:
        self._catalog.enable_segments()
        return drive_ops.Done(), self._catalog.is_unsynced(row_format.ROW_FORMAT)

    def restore_fence(self, op: drive_ops.RestoreFence) -> OpResult:
        """Restores a promise, but only for a register that this drive has lost."""
        catalog, key = self._catalog, _validate_key(op.key)
        register, lost = self._load_state_and_loss_flag(key)
        if lost and op.highest > register.highest:
            self._clean_up_corrupt_key(key)
            catalog.store_key_state(key, KeyRegister(op.highest))
            catalog.mark_unsynced(row_format.REGISTER + key)
        return drive_ops.Done(), catalog.is_unsynced(row_format.REGISTER + key)

    def _load_state_and_loss_flag(self, key: bytes) -> tuple[KeyRegister, bool]:
        try:
            register = self._catalog.load_key_state(key)
        except DriveError as error:
            if error.fault is not DriveFault.CORRUPT:
                raise
            return KeyRegister(), True
        return register, self._catalog.rebuilding and not register.entries

    def _clean_up_corrupt_key(self, key: bytes) -> None:
        """Drops the in-doubt entries of a corrupt row and invalidates the usage counters."""
        if self._catalog.get(row_format.REGISTER + key) is not None:
            self._catalog.usage.invalidate()
        for epoch in tuple(self._catalog.in_doubt.get(key, ())):
            self._catalog.clear_in_doubt_marker(key, epoch)

    def _must_flush_before_reply(self, key: bytes, register: KeyRegister) -> bool:
        """Returns whether a reply about this register, or about the floor if it is empty, must wait for a flush."""
        catalog = self._catalog
        return catalog.is_unsynced(row_format.REGISTER + key) or (
            not register.entries and catalog.is_unsynced(row_format.ROW_FLOOR)
        )

    # ---- writing ---------------------------------------------------------------------------------
    def commit(self, op: drive_ops.Commit | drive_ops.CommitCopy) -> OpResult:
        catalog, key = self._catalog, op.key
        register = catalog.cached_registers.get(key) or catalog.load_key_state(key)
        try:
            record = rec.decode_head_if_no_shard_files(op.record)
        except rec.RecordError as error:
            raise DriveError(DriveFault.CORRUPT, str(error)) from error
        epoch = record.epoch
        if catalog.rebuilding and not register.entries:
            raise _rebuilding_error()
        if op.view < catalog.view:
            raise DriveError(
                DriveFault.OLD_VIEW,
                "a drive of the erasure set was replaced after this commit was sent",
            )
        if epoch in self._superseded.since or (register.entries and register.find_entry(epoch)):
            highest = reg.effective_highest_epoch(register, catalog.floor)
            return drive_ops.CommitVote(True, highest), self._must_flush_before_reply(key, register)
        bucket = key.partition(b"\0")[0]
        if record.bucket_generation <= (
            catalog.cached_fences.get(bucket) or catalog.load_bucket_fence(bucket)
        ):
            highest = reg.effective_highest_epoch(register, catalog.floor)
            waits = self._must_flush_before_reply(key, register) or catalog.is_unsynced(
                row_format.BUCKET + bucket
            )
            return drive_ops.CommitVote(False, highest, bucket_gone=True), waits
        if isinstance(op, drive_ops.Commit):
            shard = op.shard
        else:
            shard = self._read_copy_source(op, has_shard=record.inline and record.size > 0)
        row = row_format.EntryRow(
            epoch, record.base, op.record, row_format.encode_inline_shard_field(shard)
        )
        after, accepted = reg.apply_commit(
            register, catalog.floor, record.base, RegisterEntry(epoch, False, row)
        )
        if not accepted:
            highest = reg.effective_highest_epoch(register, catalog.floor)
            recalls_ms = (
                0 if _was_never_accepted(register, epoch) else self._superseded.complete_history_ms
            )
            vote = drive_ops.CommitVote(False, highest, recalls_ms=recalls_ms)
            return vote, self._must_flush_before_reply(key, register)
        plan: References = []
        damaged: tuple[int, ...] = ()
        if record.inline:
            # A delete in a versioned bucket preserves the previous version. That write may use the reserve, like
            # records without data; otherwise users could not free space on a full drive.
            if catalog.is_move or not key.startswith(_NONCURRENT_PREFIX):
                try:
                    self._space.reserve_space(len(shard) + ROW_BYTES, catalog.is_move)
                except DriveError:
                    is_empty = shard == STUB_SHARD
                    if catalog.is_move or not (
                        is_empty or _may_use_reserve(key, record.mtime_ns, register)
                    ):
                        raise
                    self._space.use_reserve(len(shard) + ROW_BYTES)
        elif isinstance(record, rec.Record):
            plan = catalog.compute_refcount_changes(record, ())
            if plan and catalog.backlog.repairs:
                damaged = find_inherited_repair(catalog, key, record)
        if row.shard == row_format.SHARD_APART:
            field = catalog.store_inline_shard(key, epoch, shard)
            after = row_format.replace_shard_field(after, epoch, field)
        if plan:
            catalog.apply_refcount_changes(plan)
        if damaged:
            catalog.enqueue_repair(key, epoch, damaged)
        catalog.store_in_doubt_write(key, after, epoch)
        if record.kind == _TOMBSTONE:
            catalog.index_tombstone(key, known=_has_tombstone(register.entries))
        if register.entries:
            catalog.cache_key_state(key, after)  # needed to drop older entries once committed
        else:
            catalog.alone[key] = (epoch, rec.usage_contribution(record))
        return drive_ops.CommitVote(True, after.highest), True

    def _read_copy_source(self, op: drive_ops.CommitCopy, *, has_shard: bool) -> drive_ops.Shard:
        if not (has_shard or op.if_newest):
            return b""
        key, epoch = op.source
        register = self._catalog.load_key_state(key)
        if op.if_newest and register.highest != epoch:
            raise DriveError(DriveFault.NOT_FOUND, "the version to copy is no longer the newest")
        if not has_shard:
            return b""
        entry = register.find_entry(epoch)
        shard = b"" if entry is None else self._catalog.read_inline_shard(key, entry)
        if not shard:
            raise DriveError(DriveFault.NOT_FOUND, "the inline shard to copy is missing")
        self._catalog.cache_key_state(key, register)  # the source is usually overwritten next
        return shard

    def repair(self, op: drive_ops.Repair) -> OpResult:
        catalog, key = self._catalog, _validate_key(op.key)
        record = _decode_record(op.record)
        if op.shard and record.inline and not op.bare and self._add_absent_object(op, record):
            return _ADDED, True
        # Repair restores a corrupt row in the same way as a key on a replacement drive.
        register, lost = self._load_state_and_loss_flag(key)
        if lost:
            if not op.highest or (catalog.rebuilding and not op.refill):
                self._load_state_or_raise(key)  # raises the specific error
            register = reg.apply_fence(register, op.highest)
        known = register.find_entry(record.epoch)
        if op.bare and record.inline:
            field = row_format.SHARD_LOST
        else:
            field = row_format.encode_inline_shard_field(op.shard)
        if not op.shard and known is not None:
            field = known.payload.shard
        row = row_format.EntryRow(record.epoch, record.base, op.record, field)
        entry = RegisterEntry(record.epoch, True, row)
        after, dropped_entries, verdict = reg.apply_repair(register, catalog.floor, entry)
        if verdict in (reg.RepairOutcome.BELOW_FLOOR, reg.RepairOutcome.SUPERSEDED):
            waits = self._must_flush_before_reply(key, register) or catalog.is_unsynced(
                row_format.ROW_FLOOR
            )
            return drive_ops.RepairDone(verdict), waits
        if op.shard:  # a record without data may use the reserve
            self._space.reserve_space(len(op.shard) + ROW_BYTES, catalog.is_move)
        if known is not None:  # its references are recounted with the new record's
            dropped_entries = (*dropped_entries, known)
        plan = catalog.compute_refcount_changes(record, dropped_entries, bare=op.bare)
        if op.shard:
            after = self._store_repaired_shard(op, after, record.epoch, known)
        catalog.alone.pop(key, None)  # an older version may be added below an in-doubt one
        if lost:
            self._clean_up_corrupt_key(key)
        if op.bare and catalog.rebuilding:
            catalog.put_with_checksum(row_format.ROW_INCOMPLETE, b"")
            catalog.lacks_data = True
        catalog.usage.record_change(key, usage_of_key_state(register), usage_of_key_state(after))
        self._delete_dropped_version_rows(key, dropped_entries, after, keep=record.epoch)
        catalog.store_key_state(key, after)
        catalog.clear_in_doubt_marker(key, record.epoch)
        if record.kind == rec.RecordKind.TOMBSTONE:
            catalog.index_tombstone(key, known=catalog.get(row_format.TOMBSTONE + key) is not None)
        catalog.apply_refcount_changes(plan)
        catalog.mark_unsynced(row_format.REGISTER + key)
        return drive_ops.RepairDone(verdict), True

    def _add_absent_object(self, op: drive_ops.Repair, record: rec.Record) -> bool:
        """Stores an inline object if its key has no row, at half the cost of the general case. Returns whether it did.

        Nearly every key of a rebuild takes this path, and one drive process must take them all.
        """
        catalog, key, epoch = self._catalog, op.key, record.epoch
        row = row_format.REGISTER + key
        is_refused = epoch <= catalog.floor or (
            catalog.rebuilding and not (op.refill and op.highest)
        )
        if is_refused or key in catalog.in_doubt or catalog.get(row) is not None:
            return False
        self._space.reserve_space(len(op.shard) + ROW_BYTES, catalog.is_move)
        field = row_format.encode_inline_shard_field(op.shard)
        if field == row_format.SHARD_APART:
            field = catalog.store_inline_shard(key, epoch, op.shard)
        entry = RegisterEntry(
            epoch, True, row_format.EntryRow(epoch, record.base, op.record, field)
        )
        highest = max(epoch, op.highest) if catalog.rebuilding else epoch
        catalog.usage.record_change(key, rec.NOTHING, rec.usage_contribution(record))
        catalog.store_key_state(key, KeyRegister(highest, (entry,)))
        catalog.mark_unsynced(row)
        return True

    def _store_repaired_shard(
        self, op: drive_ops.Repair, register: KeyRegister, epoch: bytes, known: RegisterEntry | None
    ) -> KeyRegister:
        """Stores a repair's shard in place of the `known` entry's, and returns the register that refers to it."""
        catalog = self._catalog
        field = row_format.encode_inline_shard_field(op.shard)
        if known is not None and self._has_same_shard_in_place(op, known):
            # Until it is synced, a new copy is less safe than the acknowledged one that it would replace.
            return row_format.replace_shard_field(register, epoch, known.payload.shard)
        if field == row_format.SHARD_APART:
            field = catalog.store_inline_shard(op.key, epoch, op.shard)
        if known is not None and known.payload.shard != field:
            catalog.release_inline_shard(op.key, epoch, known.payload.shard)
        return row_format.replace_shard_field(register, epoch, field)

    def _has_same_shard_in_place(self, op: drive_ops.Repair, known: RegisterEntry) -> bool:
        catalog = self._catalog
        if not catalog.uses_segments or catalog.is_in_missing_segment(known.payload.shard):
            return False
        return bytes(catalog.read_inline_shard(op.key, known) or b"") == op.shard

    def mark_committed(self, op: drive_ops.MarkCommitted) -> OpResult:
        failed: DriveError | None = None
        for mark in (drive_ops.CommitNotice(op.key, op.epoch, op.missed), *op.also):
            try:
                self._mark_key_committed(mark.key, mark.epoch, mark.missed)
            except DriveError as error:
                if error.condemns:
                    raise
                failed = failed or error
        if failed is not None:
            raise failed
        return drive_ops.Done(), False

    def _mark_key_committed(self, key: bytes, epoch: bytes, missed: tuple[int, ...]) -> None:
        catalog = self._catalog
        if not 0 < len(key) <= MAX_KEY_BYTES:
            raise invalid_key_error(key)
        if missed:
            catalog.enqueue_repair(key, epoch, missed)
        if epoch not in catalog.in_doubt.get(key, ()):
            return
        alone = catalog.alone.get(key)
        if alone is not None and alone[0] == epoch:  # the common case: no older entries
            catalog.usage.record_change(key, rec.NOTHING, alone[1])
            catalog.clear_in_doubt_marker(key, epoch)
            return
        register = catalog.cached_registers.get(key) or catalog.load_key_state(key)
        entries = register.entries
        is_successor = len(entries) == 2 and entries[0].decided and entries[1].epoch == epoch
        if is_successor and row_format.is_embedded(entries[0].payload.shard):
            self._drop_small_object(key, register)
            return
        after, dropped_entries = reg.mark_committed(register, epoch)
        has_no_files = all(map(_get_inline_shard_field, dropped_entries))
        plan = [] if has_no_files else catalog.compute_refcount_changes(None, dropped_entries)
        catalog.usage.record_change(key, usage_of_key_state(register), usage_of_key_state(after))
        catalog.clear_in_doubt_marker(key, epoch)
        if dropped_entries:
            self._delete_dropped_version_rows(key, dropped_entries, after)
            catalog.store_key_state(key, after)
        if plan:
            catalog.apply_refcount_changes(plan)

    def _drop_small_object(self, key: bytes, register: KeyRegister) -> None:
        """Commits the second of two entries. The first has nothing outside the row, as for most deletes of a move."""
        catalog, (old, new), usage = self._catalog, register.entries, rec.decode_usage_contribution
        catalog.usage.record_change(key, usage(old.payload.record), usage(new.payload.record))
        catalog.clear_in_doubt_marker(key, new.epoch)
        catalog.garbage.record_dropped_entries(key, (old,))
        catalog.store_key_state(key, KeyRegister(register.highest, (new,)))
        self._superseded.add(old.epoch)

    def discard_aborted_write(self, op: drive_ops.Discard) -> OpResult:
        catalog, key = self._catalog, _validate_key(op.key)
        register = catalog.load_key_state(key)
        found = register.find_entry(op.epoch)
        if found is None:
            return drive_ops.Done(), False
        if found.decided:
            raise DriveError(DriveFault.BAD_REQUEST, "a committed version cannot be discarded")
        after, dropped_entries = reg.discard_entry(register, op.epoch)
        plan = catalog.compute_refcount_changes(None, dropped_entries)
        self._delete_dropped_version_rows(key, dropped_entries, after)
        catalog.store_key_state(key, after)
        catalog.apply_refcount_changes(plan)
        return drive_ops.Done(), False

    def purge_tombstones(self, tombstones: Iterable[tuple[bytes, bytes]]) -> OpResult:
        """Removes tombstones without remembering them, because no duplicate of their commits can still arrive."""
        failed: DriveError | None = None
        wait = False
        for key, epoch in tombstones:
            try:
                wait |= self._purge_tombstone(_validate_key(key), epoch)
            except DriveError as error:
                failed = failed or error
        if failed is not None:
            raise failed
        return drive_ops.Done(), wait

    def _purge_tombstone(self, key: bytes, epoch: bytes) -> bool:
        """Collects one tombstone and returns whether the reply must wait for a flush."""
        catalog = self._catalog
        register = catalog.load_key_state(key)
        found = register.find_entry(epoch)
        if found is not None and not rec.is_tombstone(found.payload.record):
            raise DriveError(DriveFault.BAD_REQUEST, "only tombstones can be collected")
        after, floor = reg.purge_tombstone(register, catalog.floor, epoch)
        if after is None:
            catalog.delete(row_format.REGISTER + key)
            catalog.summaries.pop(key, None)
            catalog.mark_unsynced(row_format.REGISTER + key)
            catalog.garbage.record_dropped_entries(key, register.entries)
            catalog.unindex_tombstone(key)
            catalog.advance_epoch_floor(floor)
        return self._must_flush_before_reply(key, KeyRegister())

    def report_tombstone_states(self, op: drive_ops.CheckTombstoneAges) -> OpResult:
        catalog = self._catalog
        if catalog.rebuilding:
            raise _rebuilding_error()
        kinds = bytes(
            self._tombstone_state(_validate_key(key), epoch) for key, epoch in op.tombstones
        )
        # Always wait for a flush, so that commit flags and the entries that they dropped are durable.
        return drive_ops.TombstoneStates(kinds), True

    def _tombstone_state(self, key: bytes, epoch: bytes) -> drive_ops.TombstoneState:
        try:
            register = self._catalog.load_key_state(key)
        except DriveError:
            return drive_ops.TombstoneState.LACKING  # the row is corrupt and needs repair
        if not register.entries:
            # A promise is not enough: only the floor also rejects repairs.
            dropped_entries = epoch <= self._catalog.floor
            return (
                drive_ops.TombstoneState.GONE
                if dropped_entries
                else drive_ops.TombstoneState.LACKING
            )
        if register.entries[0].epoch > epoch:
            return drive_ops.TombstoneState.NEWER
        only = register.entries[0]
        if len(register.entries) == 1 and only.epoch == epoch and only.decided:
            return drive_ops.TombstoneState.ALONE
        return drive_ops.TombstoneState.LACKING

    def fence_bucket(self, op: drive_ops.BucketFence) -> OpResult:
        catalog = self._catalog
        bucket = op.bucket.encode()
        catalog.advance_bucket_fence(bucket, op.generation)
        return drive_ops.Done(), catalog.is_unsynced(row_format.BUCKET + bucket)

    # ---- the repair queue ------------------------------------------------------------------------
    def mark_repaired(self, op: drive_ops.MarkRepaired) -> OpResult:
        self._catalog.dequeue_repair(_validate_key(op.key), op.epoch, op.slots)
        return drive_ops.Done(), False

    def mark_all_repaired(self, op: drive_ops.MarkAllRepaired) -> OpResult:
        for key, epoch in op.versions:
            self._catalog.dequeue_repair(_validate_key(key), epoch, op.slots)
        return drive_ops.Done(), False

    def enqueue_repair(self, op: drive_ops.EnqueueRepair) -> OpResult:
        self._catalog.enqueue_repair(_validate_key(op.key), op.epoch, op.missed)
        return drive_ops.Done(), False

    # ---- shared steps ----
    def _delete_dropped_version_rows(
        self,
        key: bytes,
        dropped_entries: tuple[RegisterEntry, ...],
        remaining: KeyRegister,
        *,
        keep: bytes = b"",
    ) -> None:
        """Deletes the in-doubt rows, tombstone hints and separate shards of dropped entries."""
        self._catalog.garbage.record_dropped_entries(key, dropped_entries)
        if _has_tombstone(dropped_entries) and not _has_tombstone(remaining.entries):
            self._catalog.unindex_tombstone(key)
        for entry in dropped_entries:
            if entry.epoch == keep:
                continue
            if not entry.decided:
                self._catalog.clear_in_doubt_marker(key, entry.epoch)
            self._catalog.release_inline_shard(key, entry.epoch, entry.payload.shard)
            self._superseded.add(entry.epoch)


def _may_use_reserve(key: bytes, mtime_ns: int, register: KeyRegister) -> bool:
    """Returns whether an inline record brings no new object data, so that deletes and revocations may need it.

    That is true of identities, bucket settings and the state of jobs, and of a record that is no newer than the one
    that it replaces: an older version that becomes current, or the same one with another ACL.
    """
    if key.startswith(_SYSTEM_PREFIX):
        return not key.startswith(_UPLOAD_PREFIX)
    return any(mtime_ns <= rec.decode_head(e.payload.record).mtime_ns for e in register.entries)


def _has_shard_above(row: row_format.EntryRow, shard_bytes: int) -> bool:
    return bool(row.shard) and rec.has_inline_shards_above(rec.decode_head(row.record), shard_bytes)


def _has_tombstone(entries: tuple[RegisterEntry, ...]) -> bool:
    for entry in entries:  # noqa: SIM110 - there is mostly one, and a generator costs more than it
        if rec.is_tombstone(entry.payload.record):
            return True
    return False


def _was_never_accepted(register: KeyRegister, epoch: bytes) -> bool:
    """Returns whether the entries prove that the absent `epoch` was never accepted and then superseded.

    A version that superseded it would have a base at or above it.
    """
    return bool(register.entries) and register.entries[0].payload.base < epoch


def _validate_key(key: bytes) -> bytes:
    if not 0 < len(key) <= MAX_KEY_BYTES:
        raise invalid_key_error(key)
    return key


def _rebuilding_error() -> DriveError:
    return DriveError(DriveFault.REBUILDING, "this drive was replaced and is being rebuilt")


def _decode_record(data: bytes) -> rec.Record:
    try:
        return rec.decode(data)
    except rec.RecordError as error:
        raise DriveError(DriveFault.CORRUPT, str(error)) from error
