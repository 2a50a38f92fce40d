"""Executes the commit protocol's drive operations by updating each key's state machine (register) in the catalog.

Each handler returns (reply, wait). If `wait` is set, the reply is sent only after a flush that began after this
batch was written. Every step that can fail comes before the first row change.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from node.limits import DRIVE_EMBEDDED_SHARD_BYTES
from node.protocol import drive_ops
from node.protocol import record as rec
from node.protocol import register as reg
from node.protocol.drive_ops import DriveFault
from node.protocol.register import Entry, Register
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import MAX_KEY_BYTES, Catalog, invalid_key_error
from node.storage_engine.catalog.superseded_commits import SupersededEpochs
from node.storage_engine.catalog.usage_counters import usage_of
from node.storage_engine.errors import DriveError
from node.storage_engine.layout import FreeSpace

Answer = tuple[drive_ops.Reply, bool]

_TOMBSTONE = int(rec.Kind.TOMBSTONE)  # enum lookups are slow
_ROW_BYTES = 1088  # approximate size of an inline record's rows, excluding the shard

_KEPT = rec.catalog_key(rec.SYSTEM_BUCKET, rec.VERSION_PREFIX)  # prefix of noncurrent versions


class KeyOps:
    """Handles the per-key operations of one drive."""

    def __init__(
        self, catalog: Catalog, space: FreeSpace, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._catalog = catalog
        self._space = space
        self._superseded = SupersededEpochs(monotonic)

    # ---- reading ---------------------------------------------------------------------------------
    def read(self, op: drive_ops.Read) -> Answer:
        catalog, key = self._catalog, op.key
        register = catalog.load(key)
        if catalog.rebuilding and not register.entries:
            raise _rebuilding_error()
        entries = []
        for entry in register.entries:
            row = entry.payload
            shard = catalog.shard_of(key, entry) if op.inline else b""
            bare = row.shard == row_format.SHARD_LOST
            entries.append(
                drive_ops.StoredEntry(entry.epoch, row.base, entry.decided, row.record, shard, bare)
            )
        highest = reg.reported_epoch(register, catalog.floor)
        waits = catalog.marked > catalog.durable and self._waits(key, register)
        return drive_ops.KeyState(highest, catalog.floor, tuple(entries)), waits

    def fence(self, op: drive_ops.Fence) -> Answer:
        catalog = self._catalog
        register = self._known(op.key)
        fenced = reg.fence(register, op.epoch)
        if fenced is not register:
            catalog.store(op.key, fenced)
            catalog.mark(row_format.REGISTER + op.key)
        return self.read(drive_ops.Read(op.key))

    def _known(self, key: bytes) -> Register:
        """Returns a key's register. Raises REBUILDING if a replacement drive has not recovered it.

        Such a drive must not report the key as absent or vote on it, because its earlier promises are lost.
        """
        register = self._catalog.load(key)
        if self._catalog.rebuilding and not register.entries:
            raise _rebuilding_error()
        return register

    def filled(self, op: drive_ops.FinishRebuild) -> Answer:
        catalog = self._catalog
        if catalog.rebuilding:
            catalog.raise_floor(op.floor)
            catalog.delete(row_format.ROW_REBUILDING)
            catalog.rebuilding = False
            return drive_ops.Done(), True
        return drive_ops.Done(), catalog.anything_unsynced()

    def adopt(self, op: drive_ops.AdoptView) -> Answer:
        catalog = self._catalog
        if op.view > catalog.view:
            catalog.view = op.view
            catalog.put_number(row_format.ROW_VIEW, op.view)
            catalog.mark(row_format.ROW_VIEW)
        found = ((name.decode(), number) for name, number in catalog.generations.items())
        return drive_ops.FenceState(catalog.floor, tuple(found)), catalog.anything_unsynced()

    def promise(self, op: drive_ops.RestoreFence) -> Answer:
        """Restores a promise, but only for a register that this drive has lost."""
        catalog, key = self._catalog, _key(op.key)
        register, lost = self._perhaps_lost(key)
        if lost and op.highest > register.highest:
            self._forget_lost(key)
            catalog.store(key, Register(op.highest))
            catalog.mark(row_format.REGISTER + key)
        return drive_ops.Done(), catalog.unsynced(row_format.REGISTER + key)

    def _perhaps_lost(self, key: bytes) -> tuple[Register, bool]:
        """Returns a key's register and whether the drive may have lost an earlier one."""
        try:
            register = self._catalog.load(key)
        except DriveError as error:
            if error.fault is not DriveFault.CORRUPT:
                raise
            return Register(), True
        return register, self._catalog.rebuilding and not register.entries

    def _forget_lost(self, key: bytes) -> None:
        """Drops the in-doubt entries of a corrupt row and invalidates the usage counters."""
        if self._catalog.get(row_format.REGISTER + key) is not None:
            self._catalog.tallies.doubt()
        for epoch in tuple(self._catalog.in_doubt.get(key, ())):
            self._catalog.drop_in_doubt(key, epoch)

    def _waits(self, key: bytes, register: Register) -> bool:
        """Returns whether a reply about this register, or about the floor if it is empty, must wait for a flush."""
        catalog = self._catalog
        return catalog.unsynced(row_format.REGISTER + key) or (
            not register.entries and catalog.unsynced(row_format.ROW_FLOOR)
        )

    # ---- writing ---------------------------------------------------------------------------------
    def commit(self, op: drive_ops.Commit | drive_ops.CommitCopy) -> Answer:
        catalog, key = self._catalog, op.key
        register = catalog.cached_registers.get(key) or catalog.load(key)
        try:
            record = rec.decode_for_drive(op.record)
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
        if epoch in self._superseded.since or (register.entries and register.find(epoch)):
            highest = reg.reported_epoch(register, catalog.floor)
            return drive_ops.CommitVote(True, highest), self._waits(key, register)
        bucket = key.partition(b"\0")[0]
        if record.bucket_generation <= catalog.generations.get(bucket, -1):
            highest = reg.reported_epoch(register, catalog.floor)
            waits = self._waits(key, register) or catalog.unsynced(row_format.BUCKET + bucket)
            return drive_ops.CommitVote(False, highest, bucket_gone=True), waits
        if isinstance(op, drive_ops.Commit):
            shard = op.shard
        else:
            shard = self._own_shard(*op.source) if record.inline and record.size else b""
        row = row_format.EntryRow(epoch, record.base, op.record, row_format.shard_field(shard))
        after, accepted = reg.commit(register, catalog.floor, record.base, Entry(epoch, False, row))
        if not accepted:
            highest = reg.reported_epoch(register, catalog.floor)
            recalls_ms = 0 if _never_had(register, epoch) else self._superseded.recalls_ms
            vote = drive_ops.CommitVote(False, highest, recalls_ms=recalls_ms)
            return vote, self._waits(key, register)
        if record.inline:
            # A delete in a versioned bucket preserves the previous version. That write may use the reserve, like
            # records without data; otherwise users could not free space on a full drive.
            if not key.startswith(_KEPT):
                self._space.need(len(shard) + _ROW_BYTES)
        elif isinstance(record, rec.Record):
            catalog.apply_references(catalog.plan_references(record, ()))
        catalog.committed(key, after, epoch)
        if row.shard == row_format.SHARD_APART:
            catalog.put_shard(key + epoch, shard)
        if record.kind == _TOMBSTONE:
            catalog.note_tombstone(key, known=_has_tombstone(register.entries))
        if register.entries:
            catalog.cache_register(key, after)  # needed to drop older entries once committed
        else:
            catalog.alone[key] = (epoch, rec.usage_contribution(record))
        return drive_ops.CommitVote(True, after.highest), True

    def _own_shard(self, key: bytes, epoch: bytes) -> drive_ops.Shard:
        register = self._catalog.load(key)
        entry = register.find(epoch)
        shard = b"" if entry is None else self._catalog.shard_of(key, entry)
        if not shard:
            raise DriveError(DriveFault.NOT_FOUND, "the inline shard to copy is missing")
        self._catalog.cache_register(key, register)  # the source is usually overwritten next
        return shard

    def repair(self, op: drive_ops.Repair) -> Answer:
        catalog, key = self._catalog, _key(op.key)
        record = _decoded(op.record)
        # Repair restores a corrupt row in the same way as a key on a replacement drive.
        register, lost = self._perhaps_lost(key)
        if lost:
            if not op.highest or (catalog.rebuilding and not op.refill):
                self._known(key)  # raises the specific error
            register = reg.fence(register, op.highest)
        known = register.find(record.epoch)
        field = (
            row_format.SHARD_LOST if op.bare and record.inline else row_format.shard_field(op.shard)
        )
        if not op.shard and known is not None:
            field = known.payload.shard
        entry = Entry(
            record.epoch, True, row_format.EntryRow(record.epoch, record.base, op.record, field)
        )
        after, gone, verdict = reg.repair(register, catalog.floor, entry)
        if verdict in (reg.RepairTransition.BELOW_FLOOR, reg.RepairTransition.SUPERSEDED):
            waits = self._waits(key, register) or catalog.unsynced(row_format.ROW_FLOOR)
            return drive_ops.RepairDone(verdict), waits
        if op.shard:  # a record without data may use the reserve
            self._space.need(len(op.shard) + _ROW_BYTES)
        if known is not None:
            gone = (*gone, known)  # its references are recounted with the new record's
        plan = catalog.plan_references(record, gone, bare=op.bare)
        catalog.alone.pop(key, None)  # an older version may be added below an in-doubt one
        if lost:
            self._forget_lost(key)
        catalog.tallies.change(key, usage_of(register), usage_of(after))
        self._forget(key, gone, after, keep=record.epoch)
        catalog.store(key, after)
        catalog.drop_in_doubt(key, record.epoch)
        if len(op.shard) > DRIVE_EMBEDDED_SHARD_BYTES:
            catalog.put_shard(key + record.epoch, op.shard)
        if record.kind == rec.Kind.TOMBSTONE:
            catalog.note_tombstone(key, known=catalog.get(row_format.TOMBSTONE + key) is not None)
        catalog.apply_references(plan)
        catalog.mark(row_format.REGISTER + key)
        return drive_ops.RepairDone(verdict), True

    def decided(self, op: drive_ops.MarkCommitted) -> Answer:
        failed: DriveError | None = None
        for mark in (drive_ops.CommitNotice(op.key, op.epoch, op.missed), *op.also):
            try:
                self._mark(mark.key, mark.epoch, mark.missed)
            except DriveError as error:
                if error.condemns:
                    raise
                failed = failed or error
        if failed is not None:
            raise failed
        return drive_ops.Done(), False

    def _mark(self, key: bytes, epoch: bytes, missed: tuple[int, ...]) -> None:
        catalog = self._catalog
        if not 0 < len(key) <= MAX_KEY_BYTES:
            raise invalid_key_error(key)
        if missed:
            catalog.enqueue(key, epoch, missed)
        if epoch not in catalog.in_doubt.get(key, ()):
            return
        alone = catalog.alone.get(key)
        if alone is not None and alone[0] == epoch:  # the common case: no older entries
            catalog.tallies.change(key, rec.NOTHING, alone[1])
            catalog.drop_in_doubt(key, epoch)
            return
        register = catalog.cached_registers.get(key) or catalog.load(key)
        after, gone = reg.decided(register, epoch)
        plan = catalog.plan_references(None, gone) if gone else []
        catalog.tallies.change(key, usage_of(register), usage_of(after))
        catalog.drop_in_doubt(key, epoch)
        if gone:
            self._forget(key, gone, after)
            catalog.store(key, after)
            catalog.apply_references(plan)

    def discard(self, op: drive_ops.Discard) -> Answer:
        catalog, key = self._catalog, _key(op.key)
        register = catalog.load(key)
        found = register.find(op.epoch)
        if found is None:
            return drive_ops.Done(), False
        if found.decided:
            raise DriveError(DriveFault.BAD_REQUEST, "a committed version cannot be discarded")
        after, gone = reg.discard(register, op.epoch)
        plan = catalog.plan_references(None, gone)
        self._forget(key, gone, after)
        catalog.store(key, after)
        catalog.apply_references(plan)
        return drive_ops.Done(), False

    def collect(self, op: drive_ops.CollectTombstones) -> Answer:
        failed: DriveError | None = None
        wait = False
        for key, epoch in ((op.key, op.epoch), *op.also):
            try:
                wait |= self._collect(_key(key), epoch)
            except DriveError as error:
                failed = failed or error
        if failed is not None:
            raise failed
        return drive_ops.Done(), wait

    def _collect(self, key: bytes, epoch: bytes) -> bool:
        """Collects one tombstone and returns whether the reply must wait for a flush."""
        catalog = self._catalog
        register = catalog.load(key)
        found = register.find(epoch)
        if found is not None and _decoded(found.payload.record).kind != rec.Kind.TOMBSTONE:
            raise DriveError(DriveFault.BAD_REQUEST, "only tombstones can be collected")
        after, floor = reg.collect(register, catalog.floor, epoch)
        if after is None:
            catalog.delete(row_format.REGISTER + key)
            catalog.mark(row_format.REGISTER + key)
            catalog.drop_tombstone(key)
            catalog.raise_floor(floor)
            self._superseded.add(epoch)
        return self._waits(key, Register())

    def standing(self, op: drive_ops.CheckTombstones) -> Answer:
        catalog = self._catalog
        if catalog.rebuilding:
            raise _rebuilding_error()
        kinds = bytes(self._tombstone_state(_key(key), epoch) for key, epoch in op.tombstones)
        # Always wait for a flush, so that commit flags and the entries that they dropped are durable.
        return drive_ops.TombstoneStates(kinds), True

    def _tombstone_state(self, key: bytes, epoch: bytes) -> drive_ops.TombstoneState:
        try:
            register = self._catalog.load(key)
        except DriveError:
            return drive_ops.TombstoneState.LACKING  # the row is corrupt and needs repair
        if not register.entries:
            # A promise is not enough: only the floor also rejects repairs.
            gone = epoch <= self._catalog.floor
            return drive_ops.TombstoneState.GONE if gone else drive_ops.TombstoneState.LACKING
        if register.entries[0].epoch > epoch:
            return drive_ops.TombstoneState.NEWER
        only = register.entries[0]
        if len(register.entries) == 1 and only.epoch == epoch and only.decided:
            return drive_ops.TombstoneState.ALONE
        return drive_ops.TombstoneState.LACKING

    def bucket_fence(self, op: drive_ops.BucketFence) -> Answer:
        catalog = self._catalog
        bucket = op.bucket.encode()
        row = row_format.BUCKET + bucket
        if op.generation > catalog.generations.get(bucket, -1):
            catalog.generations[bucket] = op.generation
            catalog.put_number(row, op.generation)
            catalog.mark(row)
        return drive_ops.Done(), catalog.unsynced(row)

    # ---- the repair queue ------------------------------------------------------------------------
    def repaired(self, op: drive_ops.MarkRepaired) -> Answer:
        self._catalog.dequeue(_key(op.key), op.epoch, op.slots)
        return drive_ops.Done(), False

    def enqueue(self, op: drive_ops.EnqueueRepair) -> Answer:
        self._catalog.enqueue(_key(op.key), op.epoch, op.missed)
        return drive_ops.Done(), False

    # ---- shared steps ----
    def _forget(
        self, key: bytes, gone: tuple[Entry, ...], left: Register, *, keep: bytes = b""
    ) -> None:
        """Deletes the in-doubt rows, tombstone hints and separate shards of dropped entries."""
        if _has_tombstone(gone) and not _has_tombstone(left.entries):
            self._catalog.drop_tombstone(key)
        for entry in gone:
            if entry.epoch == keep:
                continue
            if not entry.decided:
                self._catalog.drop_in_doubt(key, entry.epoch)
            if entry.payload.shard == row_format.SHARD_APART:
                self._catalog.delete_shard(key + entry.epoch)
            self._superseded.add(entry.epoch)


def _has_tombstone(entries: tuple[Entry, ...]) -> bool:
    for entry in entries:  # noqa: SIM110 - there is mostly one, and a generator costs more than it
        if rec.is_tombstone(entry.payload.record):
            return True
    return False


def _never_had(register: Register, epoch: bytes) -> bool:
    """Returns whether the entries prove that the absent `epoch` was never accepted and then superseded.

    A version that superseded it would have a base at or above it.
    """
    return bool(register.entries) and register.entries[0].payload.base < epoch


def _key(key: bytes) -> bytes:
    if not 0 < len(key) <= MAX_KEY_BYTES:
        raise invalid_key_error(key)
    return key


def _rebuilding_error() -> DriveError:
    return DriveError(DriveFault.REBUILDING, "this drive was replaced and is being rebuilt")


def _decoded(data: bytes) -> rec.Record:
    try:
        return rec.decode(data)
    except rec.RecordError as error:
        raise DriveError(DriveFault.CORRUPT, str(error)) from error
